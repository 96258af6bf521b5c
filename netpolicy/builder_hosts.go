package netpolicy

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// putNode stores a node, and reports whether that changed anything.
func (b *snapshotBuilder) putNode(node clusterparts.Node, further ...netip.Addr) bool {
	n := nodeInfo{node, slices.Clone(further)}
	n.Labels = maps.Clone(validation.DefaultHostname(n.Name, n.Labels))
	n.Addrs, n.Unread = slices.Clone(n.Addrs), slices.Clone(n.Unread)
	for i, a := range n.Addrs {
		n.Addrs[i] = canonicalAddr(a)
	}
	for i, a := range n.further {
		n.further[i] = canonicalAddr(a)
	}

	old, had := b.nodes.Get(stringKey(n.Name))
	if had && slices.Equal(old.Addrs, n.Addrs) && slices.Equal(old.further, n.further) &&
		maps.Equal(old.Labels, n.Labels) {
		return false
	}

	b.deleteNode(n.Name)
	b.nodes.Set(b.edit, stringKey(n.Name), n)
	for _, a := range n.allAddrs() {
		b.setAddressName(&b.nodesByAddr, a, n.Name, true)
	}

	b.pending.markAddresses(n.allAddrs()...)
	return true
}

// deleteNode removes a node, and reports whether it existed.
func (b *snapshotBuilder) deleteNode(key string) bool {
	old, ok := b.nodes.Get(stringKey(key))
	if !ok {
		return false
	}

	b.nodes.Delete(b.edit, stringKey(key))
	for _, a := range old.allAddrs() {
		b.setAddressName(&b.nodesByAddr, a, key, false)
	}

	b.pending.markAddresses(old.allAddrs()...)
	return true
}

// setDomainAddr adds or removes an address of a domain name, given in lower case without the trailing dot.
func (b *snapshotBuilder) setDomainAddr(domain string, a netip.Addr, is bool) {
	b.setAddressName(&b.domainsByAddr, canonicalAddr(a), domain, is)
	b.pending.markAddresses(canonicalAddr(a))
}

// rebaseDomains carries the domain names of s over to another base, in time proportional to the difference between the
// bases. The snapshot s must derive from the base from by setDomainAddr alone. It returns false if the difference
// affects the addresses of domain names; the caller then adds all names again.
func (s snapshot) rebaseDomains(from, to snapshot) (snapshot, bool) {
	switch {
	case from.hostGroups != to.hostGroups || from.blocks != to.blocks || from.nodesByAddr != to.nodesByAddr ||
		from.domainsByAddr != to.domainsByAddr:
		return s, false
	case s == from:
		return to, true
	}

	e, good, next := new(editToken), true, to
	next.domainsByAddr, next.addrs, next.idents = s.domainsByAddr, s.addrs, s.idents
	from.addrs.Diff(&to.addrs, func(a ipKey, was *addressInfo, _ bool, now *addressInfo, has bool) {
		if have, _ := s.addrs.Get(a); have != was { // a domain name has changed this address
			good = false
		} else if has {
			next.addrs.Set(e, a, now)
		} else {
			next.addrs.Delete(e, a)
		}
	})

	from.idents.Diff(&to.idents,
		func(n contentID, was refCounted[*identity], had bool, now refCounted[*identity], has bool) {
			have, exists := s.idents.Get(n)
			if had && has && !was.v.equal(now.v) || has && exists && !have.v.equal(now.v) { // hash collision
				good = false
			}
			if has {
				have.v = now.v
			}

			have.refs += now.refs - was.refs
			if have.refs > 0 {
				next.idents.Set(e, n, have)
			} else {
				next.idents.Delete(e, n)
			}
		})

	return next, good
}

// setAddressName adds a node or domain name to the sorted list of an address, or removes it.
func (b *snapshotBuilder) setAddressName(m *persistentMap[ipKey, []string], a netip.Addr, tag string, on bool) {
	list, _ := m.Get(ipKey(a))
	i, has := slices.BinarySearch(list, tag)
	switch {
	case on == has:
	case on:
		m.Set(b.edit, ipKey(a), slices.Insert(slices.Clone(list), i, tag))
	case len(list) == 1:
		m.Delete(b.edit, ipKey(a))
	default:
		m.Set(b.edit, ipKey(a), slices.Delete(slices.Clone(list), i, i+1))
	}
}

// recomputeAddress updates the identity of a after its nodes or domain names have changed.
func (b *snapshotBuilder) recomputeAddress(a netip.Addr) {
	ep, ok := b.addrs.Get(ipKey(a))
	if !ok {
		ep = &addressInfo{}
	}
	b.setAddressOwner(a, ep.pod, ep.claimants)
}

// hostGroupsOf returns the node and domain groups that contain a.
func (s *snapshot) hostGroupsOf(a netip.Addr) (groups []contentID) {
	if s.hostGroups.Len() == 0 {
		return nil
	}

	nodes, _ := s.nodesByAddr.Get(ipKey(a))
	names, _ := s.domainsByAddr.Get(ipKey(a))
	if len(nodes)+len(names) == 0 {
		return nil
	}

	for n, g := range s.hostGroups.All() {
		if g.nodes != nil && slices.ContainsFunc(nodes, func(node string) bool {
			n, _ := s.nodes.Get(stringKey(node))
			return g.nodes.Matches(n.Labels) && (g.wholeNodes || slices.Contains(n.Addrs, a))
		}) || g.domain != "" && slices.ContainsFunc(names, func(domain string) bool {
			return domainMatches(g.domain, domain)
		}) {
			groups = append(groups, n)
		}
	}

	return groups
}

// domainMatches reports whether pattern, a name or *.name, matches domain.
func domainMatches(pattern, domain string) bool {
	if rest, all := strings.CutPrefix(pattern, "*"); all {
		return len(domain) > len(rest) && strings.HasSuffix(domain, rest)
	}
	return pattern == domain
}
