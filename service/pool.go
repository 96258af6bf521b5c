package service

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts"
)

// PoolStats counts what a pool holds.
type PoolStats struct {
	Addrs, Prefixes, Ports int    // allocated
	Proposed               int    // allocated here, but not yet seen as committed
	Lost                   uint64 // proposals that a committed claim of another owner has replaced
	Refused                uint64 // committed claims that were rejected
}

// Pool allocates addresses, prefixes and ports to owners. An owner is any name, and may hold several claims. All
// methods are safe for concurrent use.
//
// Without a store, the result of a Take method is final. If several pools share a store, the result is a proposal: the
// caller commits it with a write that succeeds only if the key is absent. Every pool follows the store through SetClaim
// and DeleteClaim, and a committed claim replaces a conflicting proposal. A caller that deletes a claim from the store
// must also call FreeClaim: a watch may skip a short-lived claim, and the pool would then keep the proposal forever.
// For a raftstore, use the Pool of package cluster/glue, which needs none of these steps.
type Pool struct {
	mu         sync.Mutex
	rng        *rand.Rand
	ranges     []*addrRange
	ports      *portRange
	prefixBits int                       // length of the prefixes that it allocates; 0 for addresses
	addrs      map[netip.Addr]allocation // prefixes too, by their first address
	owners     map[string]*owner
	leaks      map[string]int // how many consecutive Repairs have found a claim unused, by key and owner
	stats      PoolStats
}

type owner struct {
	name  string
	addrs []netip.Addr
	ports []uint16
}

type allocation struct {
	owner     *owner
	committed bool
}

// Take allocates an address in the family of the pool's first range. If owner already holds such an address, Take
// returns that address.
func (p *Pool) Take(owner string) (netip.Addr, error) {
	return p.TakeFamily(owner, p.firstRangeIsIPv6())
}

// TakeFamily is Take for a given family. The error is ErrOutside if the pool has no range of that family.
func (p *Pool) TakeFamily(owner string, ipv6 bool) (netip.Addr, error) {
	if p.prefixBits != 0 {
		return netip.Addr{}, fmt.Errorf("service: taking an address for %s: the pool gives only %s: %w",
			owner, p.describeKind(), ErrOutside)
	}
	return p.allocateNext(owner, ipv6)
}

func (p *Pool) firstRangeIsIPv6() bool { return len(p.ranges) > 0 && p.ranges[0].First.Is6() }

// allocateNext allocates an address, or a prefix, whose first address it then returns.
func (p *Pool) allocateNext(owner string, ipv6 bool) (netip.Addr, error) {
	if err := checkOwner(owner); err != nil {
		return netip.Addr{}, err
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	if o := p.owners[owner]; o != nil {
		for _, a := range o.addrs {
			if a.Is6() == ipv6 {
				return a, nil
			}
		}
	}

	return p.proposeFreeAddr(owner, ipv6)
}

func (p *Pool) proposeFreeAddr(owner string, ipv6 bool) (netip.Addr, error) {
	hasFamily := false
	for _, r := range p.ranges {
		if r.First.Is6() != ipv6 {
			continue
		}
		hasFamily = hasFamily || !r.retired
		if a, ok := r.findFreeUnit(p); ok {
			p.recordClaim(p.claimAt(owner, a), false)
			return a, nil
		}
	}

	if !hasFamily {
		return netip.Addr{}, fmt.Errorf("service: taking an address for %s: the pool has no IPv%d range: %w",
			owner, 4+2*boolToInt(ipv6), ErrOutside)
	}

	return netip.Addr{}, fmt.Errorf("service: taking an address for %s: %w", owner, ErrExhausted)
}

// TakeAddr allocates a specific address. The call succeeds if owner already holds the address. The errors are
// *TakenError and ErrOutside.
func (p *Pool) TakeAddr(owner string, addr netip.Addr) error {
	return p.TakeClaim(Claim{Owner: owner, Addr: addr})
}

// TakePrefix allocates a prefix of length PoolConfig.PrefixBits. If owner already holds a prefix, TakePrefix returns
// that prefix.
func (p *Pool) TakePrefix(owner string) (netip.Prefix, error) {
	if p.prefixBits == 0 {
		return netip.Prefix{}, fmt.Errorf("service: taking a prefix for %s: the pool gives only %s: %w",
			owner, p.describeKind(), ErrOutside)
	}
	a, err := p.allocateNext(owner, p.firstRangeIsIPv6())
	if err != nil {
		return netip.Prefix{}, err
	}
	return netip.PrefixFrom(a, p.prefixBits), nil
}

// TakePort allocates a port. If owner already holds a port, TakePort returns that port.
func (p *Pool) TakePort(owner string) (uint16, error) {
	if err := checkOwner(owner); err != nil {
		return 0, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if o := p.owners[owner]; o != nil && len(o.ports) > 0 {
		return o.ports[0], nil
	}
	return p.proposeFreePort(owner)
}

func (p *Pool) proposeFreePort(owner string) (uint16, error) {
	r := p.ports
	if r == nil {
		return 0, fmt.Errorf("service: taking a port for %s: the pool gives none: %w", owner, ErrOutside)
	}

	if i, ok := findFreeIndex(p.rng, r.used.nextFree, 0, r.static, r.size); ok {
		port := r.first + uint16(i)
		p.recordClaim(Claim{Owner: owner, Port: port}, false)
		return port, nil
	}

	return 0, fmt.Errorf("service: taking a port for %s: %w", owner, ErrExhausted)
}

// TakeClaim allocates the address, prefix or port of c. The call succeeds if c.Owner already holds the value. The
// errors are *TakenError and ErrOutside.
func (p *Pool) TakeClaim(c Claim) error {
	if err := c.checkFields(); err != nil {
		return err
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	if err := p.checkAllocatable(c); err != nil {
		return err
	}
	if h, ok := p.allocationOf(c); ok {
		return c.conflictWith(h)
	}

	p.recordClaim(c, false)
	return nil
}

// FreeClaim releases the address, prefix or port of c, if c.Owner holds it. With a store, call FreeClaim when the store
// has rejected a proposal, and after deleting a claim there.
func (p *Pool) FreeClaim(c Claim) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if h, ok := p.allocationOf(c); ok && h.owner.name == c.Owner {
		p.releaseClaim(c)
	}
}

// Free releases all claims of owner.
func (p *Pool) Free(owner string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.claimsOf(owner) {
		p.releaseClaim(c)
	}
}

// SetClaim records a claim that the store has committed, replacing any proposal of the same value. SetClaim rejects a
// claim outside the pool with a *clusterparts.FieldError.
func (p *Pool) SetClaim(c Claim) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	if err := c.checkFields(); err != nil {
		p.stats.Refused++
		return err
	}

	if err := p.checkAllocatable(c); err != nil {
		p.stats.Refused++
		return &clusterparts.FieldError{Object: "Claim " + c.Key(), Reason: err.Error()}
	}

	if h, ok := p.allocationOf(c); ok {
		if !h.committed && h.owner.name != c.Owner {
			p.stats.Lost++
		}
		p.releaseClaim(c)
	}

	p.recordClaim(c, true)
	return nil
}

// DeleteClaim removes the committed claim with this Key. DeleteClaim does nothing if there is no such claim, or only a
// proposal.
func (p *Pool) DeleteClaim(key string) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	c, ok := parseClaimKey(key)
	if !ok {
		return nil
	}

	if h, ok := p.allocationOf(c); ok && h.committed {
		c.Owner = h.owner.name
		p.releaseClaim(c)
	}

	return nil
}

// Owner returns the owner of the address, prefix or port of c. Owner ignores c.Owner.
func (p *Pool) Owner(c Claim) (string, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	h, ok := p.allocationOf(c)
	if !ok {
		return "", false
	}
	return h.owner.name, true
}

// Held lists the claims of owner.
func (p *Pool) Held(owner string) []Claim {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.claimsOf(owner)
}

// Snapshot lists all claims, in order of owner.
func (p *Pool) Snapshot() []Claim {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := make([]Claim, 0, len(p.addrs))
	for _, name := range sortedKeys(p.owners) {
		l = append(l, p.claimsOf(name)...)
	}
	return l
}

// Restore replaces the contents of the pool with the given claims, which count as committed. If any claim is invalid,
// nothing changes and the error joins all problems.
func (p *Pool) Restore(claims []Claim) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	before := map[string]bool{} // whether each existing claim was committed, by key
	var old []Claim
	for name := range p.owners {
		for _, c := range p.claimsOf(name) {
			h, _ := p.allocationOf(c)
			old, before[c.Key()] = append(old, c), h.committed
		}
	}

	for _, c := range old {
		p.releaseClaim(c)
	}

	var errs []error
	var done []Claim
	for _, c := range claims {
		err := c.checkFields()
		if err == nil {
			err = p.checkAllocatable(c)
		}

		if err == nil {
			if h, ok := p.allocationOf(c); ok {
				if err = c.conflictWith(h); err == nil {
					continue
				}
			}
		}

		if err != nil {
			errs = append(errs, err)
			continue
		}

		p.recordClaim(c, true)
		done = append(done, c)
	}

	if len(errs) == 0 {
		return nil
	}

	for _, c := range done {
		p.releaseClaim(c)
	}

	for _, c := range old {
		p.recordClaim(c, before[c.Key()])
	}

	return errors.Join(errs...)
}

// Stats returns a copy of the counters.
func (p *Pool) Stats() PoolStats {
	p.mu.Lock()
	defer p.mu.Unlock()

	s := p.stats
	s.Addrs = len(p.addrs)
	if p.prefixBits != 0 {
		s.Addrs, s.Prefixes = 0, s.Addrs
	}
	if p.ports != nil {
		s.Ports = len(p.ports.held)
	}

	return s
}

// claimAt returns the claim to an address, or to the prefix that starts there.
func (p *Pool) claimAt(owner string, a netip.Addr) Claim {
	if p.prefixBits != 0 {
		return Claim{Owner: owner, Prefix: netip.PrefixFrom(a, p.prefixBits)}
	}
	return Claim{Owner: owner, Addr: a}
}

func (p *Pool) claimsOf(name string) []Claim {
	o := p.owners[name]
	if o == nil {
		return nil
	}

	l := make([]Claim, 0, len(o.addrs)+len(o.ports))
	for _, a := range o.addrs {
		l = append(l, p.claimAt(name, a))
	}

	for _, n := range o.ports {
		l = append(l, Claim{Owner: name, Port: n})
	}

	return l
}

func (p *Pool) allocationOf(c Claim) (h allocation, ok bool) {
	switch {
	case c.Port == 0 && p.allocatesKindOf(c):
		h, ok = p.addrs[c.firstAddr()]
	case c.Port != 0 && p.ports != nil:
		h, ok = p.ports.held[c.Port]
	}
	return h, ok
}

// allocatesKindOf reports whether c, an address or a prefix, is of the kind that the pool allocates.
func (p *Pool) allocatesKindOf(c Claim) bool {
	return c.Prefix.IsValid() == (p.prefixBits != 0) && (p.prefixBits == 0 || c.Prefix.Bits() == p.prefixBits)
}

// checkAllocatable returns an ErrOutside if the pool can never allocate c.
func (p *Pool) checkAllocatable(c Claim) error {
	if c.Port != 0 {
		if p.ports != nil && c.Port >= p.ports.first && uint64(c.Port-p.ports.first) < p.ports.size {
			return nil
		}
	} else if r := p.rangeOf(c.firstAddr()); r != nil {
		if !p.allocatesKindOf(c) {
			return fmt.Errorf("service: %s: the pool gives only %s: %w", c.Key(), p.describeKind(), ErrOutside)
		}
		return r.checkUsable(c.firstAddr())
	}

	return &outsideError{c, p.describeRanges(c)}
}

// describeRanges names the pool's ports if c is a port, and otherwise its addresses.
func (p *Pool) describeRanges(c Claim) string {
	var ranges []string
	if c.Port == 0 {
		for _, r := range p.ranges {
			ranges = append(ranges, r.String())
		}
	} else if p.ports != nil {
		ranges = append(ranges, fmt.Sprintf("%d-%d", p.ports.first, uint64(p.ports.first)+p.ports.size-1))
	}

	if len(ranges) == 0 {
		return "none"
	}

	return strings.Join(ranges, ", ")
}

func (p *Pool) describeKind() string {
	if p.prefixBits != 0 {
		return fmt.Sprintf("prefixes of /%d", p.prefixBits)
	}
	return "addresses"
}

func (p *Pool) rangeOf(a netip.Addr) *addrRange {
	for _, r := range p.ranges {
		if r.contains(a) {
			return r
		}
	}
	return nil
}

func (p *Pool) recordClaim(c Claim, committed bool) {
	o := p.owners[c.Owner]
	if o == nil {
		o = &owner{name: c.Owner}
		p.owners[c.Owner] = o
	}

	if !committed {
		p.stats.Proposed++
	}

	h := allocation{o, committed}
	switch c.Port {
	case 0:
		a := c.firstAddr()
		p.addrs[a] = h
		p.rangeOf(a).markUsed(a)
		o.addrs = append(o.addrs, a)
	default:
		p.ports.held[c.Port] = h
		p.ports.used.markUsed(uint64(c.Port - p.ports.first))
		o.ports = append(o.ports, c.Port)
	}
}

func (p *Pool) releaseClaim(c Claim) {
	h, _ := p.allocationOf(c)
	o := h.owner
	if !h.committed {
		p.stats.Proposed--
	}

	switch c.Port {
	case 0:
		a := c.firstAddr()
		delete(p.addrs, a)
		p.rangeOf(a).markFree(a)
		o.addrs = deleteValue(o.addrs, a)
	default:
		delete(p.ports.held, c.Port)
		p.ports.used.markFree(uint64(c.Port - p.ports.first))
		o.ports = deleteValue(o.ports, c.Port)
	}

	if len(o.addrs)+len(o.ports) == 0 {
		delete(p.owners, o.name)
	}
}

func deleteValue[T comparable](l []T, v T) []T {
	return slices.DeleteFunc(l, func(w T) bool { return w == v })
}
