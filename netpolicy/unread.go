package netpolicy

import (
	"errors"
	"slices"
	"strings"
)

// A running pod counts with those fields of its manifest that could be read. No selector sees a label that was left
// out, so such pods are reported.

// unreadError joins the Unread fields of an object. It is nil if there are none.
func unreadError(unread []string) error {
	if len(unread) == 0 {
		return nil
	}
	return errors.New(strings.Join(unread, "; "))
}

// countUnreadLabels counts p in or out if labels may be missing. Any fault in its metadata counts: "labels" may be
// misspelt.
func (c *coverage) countUnreadLabels(p *podInfo, by int) {
	if by < 0 {
		delete(c.unreadLabels, p)
	} else if slices.ContainsFunc(p.pod.Unread, func(field string) bool {
		return strings.HasPrefix(field, "metadata.")
	}) {
		if c.unreadLabels == nil {
			c.unreadLabels = map[*podInfo]struct{}{}
		}
		c.unreadLabels[p] = struct{}{}
	}
}

// logUnreadLabels logs each of pods once. The caller holds the table's lock.
func (e *Enforcer) logUnreadLabels(pods map[*podInfo]struct{}) {
	current := map[string]bool{}
	for p := range pods {
		object := "Pod " + p.key
		current[object] = true
		_ = e.unreadLogged.Record(object, unreadError(p.pod.Unread))
	}
	e.unreadLogged.Retain(func(object string) bool { return current[object] })
}
