package kube

import (
	"iter"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/routespec"
)

// A host pattern is a name, "*." and a name for one or more further labels, or empty for any host. Two patterns have a
// host in common only if one covers the other.

func coversHost(pattern, other routespec.Hostname) bool {
	return pattern == "" || pattern == other ||
		pattern[0] == '*' && strings.HasSuffix(string(other), string(pattern[1:]))
}

// intersectHosts returns the patterns for the hosts that both a listener and a route take.
func intersectHosts(listener routespec.Hostname, route []routespec.Hostname) (both []routespec.Hostname) {
	if len(route) == 0 || slices.ContainsFunc(route, func(h routespec.Hostname) bool {
		return coversHost(h, listener)
	}) {
		return []routespec.Hostname{listener}
	}

	for _, host := range route {
		if coversHost(listener, host) {
			both = append(both, host)
		}
	}

	return both
}

// isWide reports whether a pattern stands for more than one host.
func isWide(pattern string) bool { return pattern == "" || isWildcard(pattern) }

// widerPatterns yields all other patterns that cover host.
func widerPatterns(host routespec.Hostname) iter.Seq[routespec.Hostname] {
	return func(yield func(routespec.Hostname) bool) {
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
type hostSet struct{ members, wider map[routespec.Hostname]bool }

func (s *hostSet) addHost(host routespec.Hostname) {
	if s.members == nil {
		s.members, s.wider = map[routespec.Hostname]bool{}, map[routespec.Hostname]bool{}
	}
	s.members[host] = true
	for pattern := range widerPatterns(host) {
		s.wider[pattern] = true
	}
}

func (s *hostSet) overlaps(host routespec.Hostname) bool {
	return s.members[host] || s.overlapsOthers(host)
}

// overlapsOthers does not count a member that equals host.
func (s *hostSet) overlapsOthers(host routespec.Hostname) bool {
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
