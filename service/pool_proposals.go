package service

import "net/netip"

// An Allocation must be able to roll back exactly what it took. So unlike the exported Take methods, these never return
// a claim that the owner already holds.

func (p *Pool) takeAnotherAddr(owner string, ipv6 bool) (netip.Addr, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.proposeFreeAddr(owner, ipv6)
}

func (p *Pool) takeAnotherPort(owner string) (uint16, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.proposeFreePort(owner)
}

func (p *Pool) takeUnallocated(c Claim) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	if err := p.checkAllocatable(c); err != nil {
		return err
	}
	if h, ok := p.allocationOf(c); ok {
		return c.takenBy(h)
	}

	p.recordClaim(c, false)
	return nil
}

// freeProposal is FreeClaim, but keeps a committed claim: another allocator may have stored it for the same service.
func (p *Pool) freeProposal(c Claim) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if h, ok := p.allocationOf(c); ok && h.owner.name == c.Owner && !h.committed {
		p.releaseClaim(c)
	}
}
