package service

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

// validateObservedPod is Validate, but removes the invalid fields of a running pod and lists them in Unread. Rejecting
// the pod would freeze its readiness.
func validateObservedPod(p *clusterparts.Pod) error {
	err := p.Validate()
	if err == nil || p.Node == "" && len(p.Addrs) == 0 {
		return err
	}

	valid, ok := withoutInvalidFields(*p)
	if !ok || len(valid.Addrs) == 0 && len(p.Addrs) > 0 {
		return err
	}

	valid.Unread = appendFaults(p.Unread, err)
	*p = valid
	return nil
}

// validatePod is validateObservedPod, but does not check again what a replica has in common with others.
func (t *Tracker) validatePod(p *clusterparts.Pod) error {
	sp := t.namespaces[p.Namespace]
	if sp != nil && sp.lastNames.areThoseOf(p) && (sp.areLastLabels(p.Labels) || sp.havePodsWith(p.Labels)) {
		if isPlainReplica(p) {
			return nil
		}
		own := *p
		own.Labels, own.Ports = nil, nil
		if own.Validate() == nil {
			return nil
		}
	}

	return validateObservedPod(p)
}

// isPlainReplica accepts the usual valid names and address, without the allocations of Validate.
func isPlainReplica(p *clusterparts.Pod) bool {
	return len(p.Addrs) == 1 && p.Addrs[0].Is4() && !p.Addrs[0].IsUnspecified() && !p.Addrs[0].IsMulticast() &&
		manifest.DNSLabel(p.Namespace) == "" && manifest.DNSSubdomain(p.Name) == "" &&
		manifest.DNSSubdomain(p.Node) == ""
}

// havePodsWith reports whether each of the labels is that of some pod.
func (sp *namespace) havePodsWith(labels clusterparts.Labels) bool {
	for key, value := range labels {
		if l := sp.labels[labelPair{key, value}]; l == nil || len(l.pods) == 0 {
			return false
		}
	}
	return true
}

// validateObservedNode is validateObservedPod for a node.
func validateObservedNode(n *clusterparts.Node) error {
	err := n.Validate()
	if err == nil {
		return nil
	}

	valid, ok := withoutInvalidFields(*n)
	if !ok {
		return err
	}

	valid.Unread = appendFaults(n.Unread, err)
	*n = valid
	return nil
}

// withoutInvalidFields goes through the manifest, so that the decoder alone defines what is left out.
func withoutInvalidFields[T clusterparts.Keyed](v T) (valid T, ok bool) {
	manifest, err := json.Marshal(v)
	ok = err == nil && json.Unmarshal(manifest, &valid) == nil && valid.Key() == v.Key()
	return valid, ok
}

// appendFaults sorts the faults, because a different order would be logged again.
func appendFaults(unread []string, err error) []string {
	return slices.Concat(unread, slices.Sorted(strings.SplitSeq(err.Error(), "\n")))
}

// recordUnread logs the unread fields of an object when they change.
func (t *Tracker) recordUnread(kind, key string, unread []string) {
	if len(unread) > 0 {
		_ = t.unread.Record(kind+key, errors.New(strings.Join(unread, "; ")))
	} else if t.unread.Len() > 0 {
		t.unread.Forget(kind + key)
	}
}
