package gateway

import (
	"iter"
	"maps"
	"net/http"
	"slices"
	"strings"
)

// HeaderChanges edits the headers of a request or response: first Remove, then Set, then Add. Values are literal. Host
// is changed by [Rewrite], and the headers that frame a message cannot be changed.
type HeaderChanges struct {
	Set    map[string]string // replaces all values
	Add    map[string]string // after the values that are there
	Remove []string
}

// headerChanges is a compiled HeaderChanges, with canonical names. Nil changes nothing.
type headerChanges struct {
	set, add http.Header
	remove   []string
}

func (c *compiler) compileHeaderChanges(field string, spec *HeaderChanges) *headerChanges {
	if spec == nil {
		return nil
	}
	defer c.prefixFaults(len(c.Faults), field, noIndex)
	h := &headerChanges{set: c.compileHeaderValues("Set", spec.Set), add: c.compileHeaderValues("Add", spec.Add)}
	for i, name := range spec.Remove {
		h.remove = append(h.remove, c.checkChangeableHeader(element("Remove", i), name))
	}
	return h
}

func (c *compiler) compileHeaderValues(field string, values map[string]string) http.Header {
	h := make(http.Header, len(values))
	for _, name := range slices.Sorted(maps.Keys(values)) {
		path := field + "[" + name + "]"
		canonical := c.checkChangeableHeader(path, name)
		if !isHeaderValue(values[name]) {
			c.Add(path, "the value must not contain control characters")
		}
		if h[canonical] != nil {
			c.Add(path, "is there twice, in different case")
		}
		h[canonical] = []string{values[name]}
	}

	return h
}

// checkChangeableHeader returns the canonical form of a header's name.
func (c *compiler) checkChangeableHeader(path, name string) string {
	name = c.checkHeaderName(path, name)
	if name == "Host" || isFramingHeader(name) {
		c.Addf(path, "the header %s cannot be changed", name)
	}
	return name
}

// checkHeaderName returns the canonical form of a header's name.
func (c *compiler) checkHeaderName(path, name string) string {
	if !isToken(name) {
		c.Addf(path, "%q is not the name of a header", name)
	}
	return http.CanonicalHeaderKey(name)
}

func (c *headerChanges) applyTo(h http.Header) {
	if c == nil {
		return
	}

	for _, name := range c.remove {
		delete(h, name)
	}

	for name, values := range c.set {
		h[name] = []string{values[0]} // a copy, since handlers of the application may write to it
	}

	for name, values := range c.add {
		h[name] = append(slices.Clip(h[name]), values[0])
	}
}

// isToken reports whether s can be the name of a header, cookie or method (RFC 9110 section 5.6.2).
func isToken(s string) bool {
	isOdd := byte(0)
	for i := range len(s) {
		isOdd |= oddInToken[s[i]]
	}
	return s != "" && isOdd == 0
}

var oddInToken = markBytesExcept("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789!#$%&'*+-.^_`|~")

func isHeaderValue(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' && r != '\t' || r == 0x7f })
}

// headerElements yields the elements of a header that is a comma-separated list.
func headerElements(values []string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for _, value := range values {
			for item := range strings.SplitSeq(value, ",") {
				item = strings.TrimSpace(item)
				if item != "" && !yield(item) {
					return
				}
			}
		}
	}
}

func hasHeaderElement(values []string, want string) bool {
	for item := range headerElements(values) {
		if strings.EqualFold(item, want) {
			return true
		}
	}
	return false
}

// firstValue is Header.Get for a name that is canonical already.
func firstValue(h http.Header, name string) string {
	if values := h[name]; len(values) > 0 {
		return values[0]
	}
	return ""
}

// appendHeaders keeps the values that h has, such as those from middleware around Gateway.ServeHTTP.
func appendHeaders(h, more http.Header) {
	for name, values := range more {
		if earlier := h[name]; len(earlier) > 0 {
			values = slices.Concat(earlier, values)
		}
		h[name] = values
	}
}

// addVary tells caches that a response depends on a header of the request.
func addVary(h http.Header, name string) {
	if !hasHeaderElement(h["Vary"], name) {
		h["Vary"] = append(slices.Clip(h["Vary"]), name)
	}
}

// isHopByHopHeader reports whether a header concerns only one connection (RFC 9110 section 7.6.1).
func isHopByHopHeader(name string) bool {
	switch name {
	case "Connection", "Keep-Alive", "Proxy-Connection", "Proxy-Authenticate", "Proxy-Authorization", "Te", "Trailer",
		"Transfer-Encoding", "Upgrade", "Http2-Settings":
		return true
	}
	return false
}

func isFramingHeader(name string) bool { return name == "Content-Length" || isHopByHopHeader(name) }

// dropHeaders deletes the headers that Connection names, and those for which isDropped is true.
func dropHeaders(h http.Header, isDropped func(name string) bool) {
	for name := range headerElements(h["Connection"]) {
		if name != "keep-alive" && name != "close" {
			h.Del(name)
		}
	}

	for name := range h {
		if isDropped(name) {
			delete(h, name)
		}
	}
}
