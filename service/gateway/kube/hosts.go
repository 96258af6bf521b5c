package kube

import (
	"iter"
	"slices"
	"strings"
)

// A host pattern is a name, "*." and a name for one or more further labels, or empty for any host. Two patterns have a
// host in common only if one covers the other.

func coversHost(pattern, other hostname) bool {
	return pattern == "" || pattern == other ||
		pattern[0] == '*' && strings.HasSuffix(string(other), string(pattern[1:]))
}

// intersectHosts returns the patterns for the hosts that both a listener and a route take.
func intersectHosts(listener hostname, route []hostname) (both []hostname) {
	if len(route) == 0 || slices.ContainsFunc(route, func(h hostname) bool { return coversHost(h, listener) }) {
		return []hostname{listener}
	}
	for _, host := range route {
		if coversHost(listener, host) {
			both = append(both, host)
		}
	}
	return both
}

// widerPatterns yields all other patterns that cover host.
func widerPatterns(host hostname) iter.Seq[hostname] {
	return func(yield func(hostname) bool) {
		for i := range len(host) {
			if host[i] == '.' && host[:i] != "*" && !yield("*"+host[i:]) {
				return
			}
		}
		if host != "" {
			yield("")
		}
	}
}

// hostSet finds overlapping patterns in a time that does not depend on how many it holds. The zero value is empty.
type hostSet struct{ members, wider map[hostname]bool }

func (s *hostSet) addHost(host hostname) {
	if s.members == nil {
		s.members, s.wider = map[hostname]bool{}, map[hostname]bool{}
	}
	s.members[host] = true
	for pattern := range widerPatterns(host) {
		s.wider[pattern] = true
	}
}

func (s *hostSet) overlaps(host hostname) bool { return s.members[host] || s.overlapsOthers(host) }

// overlapsOthers does not count a member that equals host.
func (s *hostSet) overlapsOthers(host hostname) bool {
	for pattern := range widerPatterns(host) {
		if s.members[pattern] {
			return true
		}
	}
	return s.wider[host]
}

func toStrings[S ~string](values []S) []string {
	if len(values) == 0 {
		return nil
	}
	texts := make([]string, len(values))
	for i, v := range values {
		texts[i] = string(v)
	}
	return texts
}
