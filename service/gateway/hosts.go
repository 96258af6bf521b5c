package gateway

import (
	"iter"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// hostIndex maps host patterns to values. A pattern is a name, "*." and a name, or empty for any host. The zero value is empty.
type hostIndex[T any] struct {
	exact         map[string]T
	wildcards     map[string]T // by what follows the asterisk
	longestSuffix int          // among wildcards; it bounds the work for a host with very many labels
	anyHost       T
	hasAny        bool
}

func (x *hostIndex[T]) put(pattern string, v T) {
	switch {
	case pattern == "":
		x.anyHost, x.hasAny = v, true
	case pattern[0] == '*':
		if x.wildcards == nil {
			x.wildcards = map[string]T{}
		}
		x.wildcards[pattern[1:]], x.longestSuffix = v, max(x.longestSuffix, len(pattern)-1)
	default:
		if x.exact == nil {
			x.exact = map[string]T{}
		}
		x.exact[pattern] = v
	}
}

// get returns what was put under exactly this pattern.
func (x *hostIndex[T]) get(pattern string) (v T, ok bool) {
	switch {
	case pattern == "":
		return x.anyHost, x.hasAny
	case pattern[0] == '*':
		v, ok = x.wildcards[pattern[1:]]
	default:
		v, ok = x.exact[pattern]
	}
	return v, ok
}

// lookUp yields the values whose patterns cover a normalized host, from the most specific. With each it tells whether an asterisk
// stands for several labels.
func (x *hostIndex[T]) lookUp(host string) iter.Seq2[T, bool] {
	return func(yield func(T, bool) bool) {
		if v, ok := x.exact[host]; ok && !yield(v, false) {
			return
		}
		for i := max(1, len(host)-x.longestSuffix); i < len(host); i++ {
			if host[i] != '.' {
				continue
			}
			if v, ok := x.wildcards[host[i:]]; ok && !yield(v, strings.IndexByte(host, '.') < i) {
				return
			}
		}
		if x.hasAny {
			yield(x.anyHost, false)
		}
	}
}

func (x *hostIndex[T]) allValues() iter.Seq[T] {
	all := slices.AppendSeq(slices.Collect(maps.Values(x.exact)), maps.Values(x.wildcards))
	if x.hasAny {
		all = append(all, x.anyHost)
	}
	return slices.Values(all)
}

// normalizeHost returns a Host header or server name in lower case, without port, brackets and final dots. It ends a name at the
// first colon, as servers do, so that "a:1:2" cannot pass the routes of host a by.
func normalizeHost(host string) string {
	end := byte(':')
	if strings.HasPrefix(host, "[") {
		host, end = host[1:], ']'
	}
	if i := strings.IndexByte(host, end); i >= 0 {
		host = host[:i]
	}
	return strings.ToLower(strings.TrimRight(host, "."))
}

// checkHostPattern returns the normal form of a host or wildcard.
func (c *compiler) checkHostPattern(field string, index int, pattern string) string {
	defer c.prefixFaults(len(c.Faults), field, index)
	pattern = strings.ToLower(pattern)
	if !isHostName(strings.TrimPrefix(pattern, "*.")) {
		c.Addf("", `%q must be a host name without a port, which may begin with "*."`, pattern)
	}
	return pattern
}

// isHostName reports whether s is a domain name in lower case or an IP address.
func isHostName(s string) bool {
	if manifest.DNSSubdomain(s) == "" {
		return true
	}
	ip, err := netip.ParseAddr(s)
	return err == nil && ip.Zone() == ""
}
