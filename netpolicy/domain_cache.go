package netpolicy

import (
	"container/heap"
	"net/netip"
	"strings"
	"time"
)

const (
	minNameTTL     = time.Second // a client that gets a TTL of 0 still needs time to connect
	maxDomainAddrs = 50000       // capacity of a domainCache
)

// domainAddr is one address of a domain name.
type domainAddr struct {
	domain string // in lower case, without the trailing dot
	addr   netip.Addr
}

// domainCache holds resolved addresses, each with its own expiry. The caller supplies the time. The zero value is
// empty.
type domainCache struct {
	entries  map[domainAddr]*domainEntry
	byExpiry expiryHeap
}

type domainEntry struct {
	domainAddr
	expires   time.Time
	heapIndex int
}

// isCached reports whether x is in the cache.
func (n *domainCache) isCached(x domainAddr) bool { return n.entries[x] != nil }

// recordAnswer caches a DNS answer, and returns the entries that may have been added or removed.
func (n *domainCache) recordAnswer(
	now time.Time, domain string, addrs []netip.Addr, ttl time.Duration,
) (changed []domainAddr) {
	if n.entries == nil {
		n.entries = map[domainAddr]*domainEntry{}
	}

	changed = n.removeExpired(now)
	until := now.Add(max(ttl, minNameTTL))
	for _, a := range addrs {
		x := domainAddr{domain, canonicalAddr(a)}
		if l := n.entries[x]; l != nil {
			if l.expires.Before(until) { // never shorten it: a client may rely on the earlier answer
				l.expires = until
				heap.Fix(&n.byExpiry, l.heapIndex)
			}
			continue
		}

		if len(n.byExpiry) == maxDomainAddrs {
			changed = append(changed, n.evictEarliest())
		}

		l := &domainEntry{domainAddr: x, expires: until}
		n.entries[x] = l
		heap.Push(&n.byExpiry, l)
		changed = append(changed, x)
	}

	return changed
}

// removeExpired removes and returns the entries that have expired by now.
func (n *domainCache) removeExpired(now time.Time) (gone []domainAddr) {
	for len(n.byExpiry) > 0 && !n.byExpiry[0].expires.After(now) {
		gone = append(gone, n.evictEarliest())
	}
	return gone
}

// evictEarliest removes the entry that expires first.
func (n *domainCache) evictEarliest() domainAddr {
	l := heap.Pop(&n.byExpiry).(*domainEntry)
	delete(n.entries, l.domainAddr)
	return l.domainAddr
}

// earliestExpiry returns when the next entry expires, or the zero time if the cache is empty.
func (n *domainCache) earliestExpiry() time.Time {
	if len(n.byExpiry) == 0 {
		return time.Time{}
	}
	return n.byExpiry[0].expires
}

// expiryHeap is a min-heap of entries by expiry.
type expiryHeap []*domainEntry

func (s expiryHeap) Len() int           { return len(s) }
func (s expiryHeap) Less(i, j int) bool { return s[i].expires.Before(s[j].expires) }
func (s expiryHeap) Swap(i, j int)      { s[i], s[j] = s[j], s[i]; s[i].heapIndex, s[j].heapIndex = i, j }
func (s *expiryHeap) Push(x any)        { l := x.(*domainEntry); l.heapIndex = len(*s); *s = append(*s, l) }
func (s *expiryHeap) Pop() any {
	old := *s
	l := old[len(old)-1]
	old[len(old)-1] = nil
	*s = old[:len(old)-1]
	return l
}

// validateAnswer checks the arguments of Resolved, and returns the name in the form that policies use.
func validateAnswer(domain string, addrs []netip.Addr, ttl time.Duration) (string, error) {
	f := newValidator("domain name " + domain)
	domain = strings.ToLower(strings.TrimSuffix(domain, "."))
	if domain == "" {
		f.addFault("name", "must not be empty")
	}

	requireValidAddrs(f, "addrs", addrs)
	if ttl < 0 {
		f.addFault("ttl", "%v is below 0", ttl)
	}

	return domain, f.Err()
}
