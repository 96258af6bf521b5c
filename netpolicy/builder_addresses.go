package netpolicy

import (
	"net/netip"
	"slices"
)

// claimAddress adds p to the pods that claim a, and updates the owner.
func (b *snapshotBuilder) claimAddress(a netip.Addr, p *podInfo) {
	ep, had := b.addrs.Get(ipKey(a))
	if !had || ep.pod == nil || ep.pod.key == p.key && ep.claimants == nil {
		b.setAddressOwner(a, p, nil)
		return
	}

	claimants := ep.claimants
	if claimants == nil {
		claimants = []string{ep.pod.key}
	}

	if i, in := slices.BinarySearch(claimants, p.key); !in {
		claimants = slices.Insert(slices.Clone(claimants), i, p.key)
	}

	b.setAddressOwner(a, b.pickAddressOwner(claimants), claimants)
}

// releaseAddresses withdraws the claims of p, except those in keep.
func (b *snapshotBuilder) releaseAddresses(p *podInfo, keep []netip.Addr) {
	for _, a := range p.claimed {
		if slices.Contains(keep, a) {
			continue
		}

		ep, ok := b.addrs.Get(ipKey(a))
		if !ok {
			continue
		}

		if ep.claimants == nil {
			b.setAddressOwner(a, nil, nil)
			continue
		}

		claimants := slices.DeleteFunc(slices.Clone(ep.claimants), func(k string) bool { return k == p.key })
		w := b.pickAddressOwner(claimants)
		if len(claimants) == 1 {
			claimants = nil
		}

		b.setAddressOwner(a, w, claimants)
	}
}

// pickAddressOwner prefers the pod pinned last, then one that is not terminating, then the first by key. The result
// does not depend on the order in which the pods were put.
func (b *snapshotBuilder) pickAddressOwner(claimants []string) *podInfo {
	var best *podInfo
	for _, k := range claimants {
		if p, ok := b.pods.Get(stringKey(k)); ok && (best == nil || p.pinOrder > best.pinOrder ||
			p.pinOrder == best.pinOrder && best.pod.Terminating && !p.pod.Terminating) {
			best = p
		}
	}
	return best
}

// setAddressOwner makes p, which may be nil, the owner of a, and recomputes the identity of a.
func (b *snapshotBuilder) setAddressOwner(a netip.Addr, p *podInfo, claimants []string) {
	x := &identity{groups: b.hostGroupsOf(a)}
	exists := p != nil || len(x.groups) > 0
	if p != nil {
		x.groups = append(x.groups, p.groups...)
		for _, q := range p.ports {
			if b.isUsedByEgress(q) {
				x.ports = append(x.ports, q)
			}
		}
	}

	x.groups = append(x.groups, b.blocks.identityOf(a).groups...)
	slices.Sort(x.groups)

	old, had := b.addrs.Get(ipKey(a))
	if exists {
		b.addrs.Set(b.edit, ipKey(a), &addressInfo{p, b.internIdentity(x), claimants})
	} else if had {
		b.addrs.Delete(b.edit, ipKey(a))
	}

	if had {
		b.releaseIdentity(old.ident)
	}
}

// internIdentity takes a reference to the identity equal to x, which it registers if necessary.
func (b *snapshotBuilder) internIdentity(x *identity) *identity {
	for n := contentID(x.contentHash()); ; n = max(n+1, 3) {
		c, taken := b.idents.Get(n)
		if taken && !c.v.equal(x) {
			continue
		}

		if !taken {
			x.id = n
			c.v = x
		}

		c.refs++
		b.idents.Set(b.edit, n, c)
		return c.v
	}
}

func (b *snapshotBuilder) releaseIdentity(x *identity) {
	c, _ := b.idents.Get(x.id)
	c.refs--
	if c.refs == 0 {
		b.idents.Delete(b.edit, x.id)
	} else {
		b.idents.Set(b.edit, x.id, c)
	}
}
