package gateway

import (
	"iter"
	"net/netip"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// hostIndex maps host patterns to values. A pattern is a name, "*." and a name, or empty for any host. The zero value
// is empty.
type hostIndex[T any] struct {
	exact         textMap[T]
	wildcards     textMap[T] // by what follows the asterisk
	longestSuffix int        // among wildcards; it bounds the work for a host with very many labels
	anyHost       T
	hasAny        bool
}

func (x *hostIndex[T]) put(pattern string, v T) {
	switch {
	case pattern == "":
		x.anyHost, x.hasAny = v, true
	case pattern[0] == '*':
		x.wildcards.put(pattern[1:], v)
		x.longestSuffix = max(x.longestSuffix, len(pattern)-1)
	default:
		x.exact.put(pattern, v)
	}
}

// get returns what was put under exactly this pattern.
func (x *hostIndex[T]) get(pattern string) (v T, ok bool) {
	switch {
	case pattern == "":
		return x.anyHost, x.hasAny
	case pattern[0] == '*':
		return x.wildcards.get(pattern[1:])
	}
	return x.exact.get(pattern)
}

// lookUp yields the values whose patterns cover a normalized host, from the most specific. With each it tells whether
// an asterisk stands for several labels.
func (x *hostIndex[T]) lookUp(host string) iter.Seq2[T, bool] {
	return func(yield func(T, bool) bool) {
		if v, ok := x.exact.get(host); ok && !yield(v, false) {
			return
		}

		for i := max(1, len(host)-x.longestSuffix); i < len(host); i++ {
			if host[i] != '.' {
				continue
			}
			if v, ok := x.wildcards.get(host[i:]); ok && !yield(v, strings.IndexByte(host, '.') < i) {
				return
			}
		}

		if x.hasAny {
			yield(x.anyHost, false)
		}
	}
}

// normalizeHost returns a Host header or server name in lower case, without port, brackets and final dots. It ends a
// name at the first colon, as servers do, so that "a:1:2" cannot pass the routes of host a by.
func normalizeHost(host string) string {
	if isNormalHost(host) {
		return host
	}

	end := byte(':')
	if strings.HasPrefix(host, "[") {
		host, end = host[1:], ']'
	}

	if i := strings.IndexByte(host, end); i >= 0 {
		host = host[:i]
	}

	return strings.ToLower(strings.TrimRight(host, "."))
}

// isNormalHost is true for most hosts that are normal, and quicker than the steps that make them so.
func isNormalHost(host string) bool {
	isOdd := byte(0)
	for i := range len(host) {
		isOdd |= oddInHost[host[i]]
	}
	return isOdd == 0 && !strings.HasSuffix(host, ".")
}

var oddInHost = markBytesExcept("abcdefghijklmnopqrstuvwxyz0123456789-.")

// markBytesExcept returns 0 for the usual bytes, and 1 for all others.
func markBytesExcept(usual string) (marks [256]byte) {
	for b := range marks {
		if strings.IndexByte(usual, byte(b)) < 0 {
			marks[b] = 1
		}
	}
	return marks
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

// hostList finds the number that a pattern has in Routes.hostPatterns.
type hostList struct {
	numbers textMap[int32] // by pattern
	last    int32
}

// numberHost checks a route's pattern when it first occurs.
func (c *compiler) numberHost(index int, pattern string) int32 {
	all, rs := &c.hosts, c.routes
	if pattern == rs.hostPatterns[all.last] && all.last != 0 { // the routes of a host mostly stand together
		return all.last
	}

	number, known := all.numbers.get(pattern)
	if !known {
		faults := len(c.Faults)
		normal := c.checkHostPattern("Hosts", index, pattern)
		if len(c.Faults) > faults {
			return 0
		}

		number, known = all.numbers.get(normal)
		if !known {
			number, rs.hostPatterns = int32(len(rs.hostPatterns)), append(rs.hostPatterns, normal)
			all.numbers.put(normal, number)
		}
	}

	all.last = number
	return number
}

// isHostName reports whether s is a domain name in lower case or an IP address.
func isHostName(s string) bool {
	if manifest.DNSSubdomain(s) == "" {
		return true
	}
	ip, err := netip.ParseAddr(s)
	return err == nil && ip.Zone() == ""
}
