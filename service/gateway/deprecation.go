package gateway

import (
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
)

// Deprecation tells clients that a route, typically one version of an API, is going away. The route goes on answering
// after Sunset.
type Deprecation struct {
	Since     time.Time // the header Deprecation (RFC 9745); it may be in the future
	Sunset    time.Time // the header Sunset (RFC 8594); not before Since
	Link      string    // URL of a page that explains it
	Successor string    // URL of the next version (RFC 5829)
}

// compileDeprecation returns the headers to add to responses.
func (c *compiler) compileDeprecation(spec *Deprecation) http.Header {
	if spec == nil {
		return nil
	}
	defer c.prefixFaults(len(c.Faults), "Deprecation", noIndex)

	h := http.Header{}
	if !spec.Since.IsZero() {
		h.Set("Deprecation", "@"+strconv.FormatInt(spec.Since.Unix(), 10))
	}

	if !spec.Sunset.IsZero() {
		h.Set("Sunset", spec.Sunset.UTC().Format(http.TimeFormat))
		if spec.Sunset.Before(spec.Since) {
			c.Add("Sunset", "must not be before Since")
		}
	}

	if len(h) == 0 {
		c.Add("", "must have Since or Sunset")
	}

	addLink := func(field, target, relation string) {
		if _, err := url.Parse(target); err != nil || strings.ContainsAny(target, "<> ") || !isHeaderValue(target) {
			c.Add(field, "must be a URL")
		} else if target != "" {
			h.Add("Link", "<"+target+`>; rel="`+relation+`"`)
		}
	}

	addLink("Link", spec.Link, "deprecation")
	addLink("Successor", spec.Successor, "successor-version")
	return h
}
