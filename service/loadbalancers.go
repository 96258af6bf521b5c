package service

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts"
)

// LoadBalancers assigns addresses to services of type LoadBalancer, each from the pool of its class. LoadBalancers
// records the addresses as claims of [LoadBalancerOwner], so the pools should not be used for anything else. The
// methods are safe for concurrent use.
type LoadBalancers struct {
	// Pools has a pool for each Service.LoadBalancerClass that is managed here; "" is the default class. The map must
	// not change while in use. Required.
	Pools map[string]*Pool

	// NamedPools are used only for services that ask for them, by [AnnotationAddressPool] or by one of their addresses.
	// A pool may be in both maps. The map must not change while in use. Default: none.
	NamedPools map[string]*Pool

	mu      sync.Mutex
	sharing map[*Pool]*sharedPool
}

// Assign returns s with its LoadBalancerIPs set: one address for each family of the service or, with PreferDualStack,
// for each family that the pool can still supply.
//
// Addresses that s already has are treated as a request. Assignments are therefore stable, also across a restart if
// services that have addresses are assigned first, and a different address replaces the old address. A service whose
// type or class has changed releases its addresses. A service of a class that is not in Pools is returned unchanged.
//
// RequestedLoadBalancerIP or [AnnotationLoadBalancerIPs] takes precedence over the addresses that s has. Services with
// the same [AnnotationAllowSharedIP] share an address if their ports differ, and their ExternalPolicy is Cluster, or is
// Local with the same selector and namespace. The last of these services releases the address, so after a restart
// assign all services before deleting any.
//
// Assign returns the errors of [Pool.TakeAddr] and [Pool.TakeFamily]. If a requested address or pool is the cause, the
// error also has a *clusterparts.FieldError that names the field. After an error the service keeps the addresses that
// it had from this class.
func (b *LoadBalancers) Assign(s clusterparts.Service) (clusterparts.Service, error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	var usable []*Pool
	if !isLoadBalancer(&s) {
		s.LoadBalancerIPs = nil
	} else if pool := b.Pools[s.LoadBalancerClass]; pool != nil {
		usable = []*Pool{pool}
		for _, name := range sortedKeys(b.NamedPools) {
			usable = append(usable, b.NamedPools[name])
		}
	}

	b.leavePoolsExcept(s.Key(), usable...)
	if usable == nil {
		return s, nil
	}

	got, err := b.assignRequested(&s, usable)
	if err != nil {
		got = b.keepPresentAddrs(&s, usable)
		err = fmt.Errorf("service: load-balancer addresses of class %q for %s: %w", s.LoadBalancerClass, s.Key(), err)
	}

	s.LoadBalancerIPs = got
	return s, err
}

// Delete releases the addresses of a service. A service without addresses is not an error.
func (b *LoadBalancers) Delete(key string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.leavePoolsExcept(key)
	return nil
}

func isLoadBalancer(s *clusterparts.Service) bool {
	return s.EffectiveType() == clusterparts.TypeLoadBalancer
}

func (b *LoadBalancers) allPools() []*Pool {
	return slices.AppendSeq(slices.Collect(maps.Values(b.Pools)), maps.Values(b.NamedPools))
}

func (b *LoadBalancers) withSharing(p *Pool) *sharedPool {
	if b.sharing == nil {
		b.sharing = map[*Pool]*sharedPool{}
	}
	if b.sharing[p] == nil {
		b.sharing[p] = &sharedPool{p, map[netip.Addr]map[string]*clusterparts.Service{}, map[string][]netip.Addr{}}
	}
	return b.sharing[p]
}

func (b *LoadBalancers) leavePoolsExcept(key string, keep ...*Pool) {
	for _, p := range b.allPools() {
		if !slices.Contains(keep, p) {
			b.withSharing(p).leaveAddrs(key, nil)
		}
	}
}

// assignRequested gives s the addresses that it asks for. After an error nothing has changed.
func (b *LoadBalancers) assignRequested(s *clusterparts.Service, usable []*Pool) ([]netip.Addr, error) {
	request, err := parseAddrRequest(s)
	if err != nil {
		return nil, err
	}

	chosen, err := b.choosePool(s, usable, request)
	if err != nil {
		return nil, err
	}

	pool := b.withSharing(chosen)
	had := pool.addrsOf(s.Key())
	got, err := b.allocateAddrs(pool, s, request)
	if err != nil {
		pool.releaseAddrsExcept(s.Key(), had)
		return nil, err
	}

	pool.commitAddrs(s, got)
	b.leavePoolsExcept(s.Key(), chosen)
	return got, nil
}

// keepPresentAddrs returns the addresses that s keeps after a failed request. If the pools know none, as after a
// restart, it claims those in LoadBalancerIPs, which clients are using.
func (b *LoadBalancers) keepPresentAddrs(s *clusterparts.Service, usable []*Pool) (kept []netip.Addr) {
	for _, p := range usable {
		if had := b.withSharing(p).addrsOf(s.Key()); len(had) > 0 {
			return had
		}
	}

	pool := b.withSharing(poolContaining(usable, s.LoadBalancerIPs))
	for _, a := range s.LoadBalancerIPs {
		if !firstOfFamily(kept, a.Is6()).IsValid() && pool.takeOrShareAddr(s, a) == nil {
			kept = append(kept, a)
		}
	}

	pool.commitAddrs(s, kept)
	return kept
}

func (b *LoadBalancers) allocateAddrs(
	pool *sharedPool, s *clusterparts.Service, request addrRequest,
) (got []netip.Addr, err error) {
	want, required := pool.familiesFor(s, request.addrs)
	for _, a := range request.addrs {
		if !slices.Contains(want, a.Is6()) {
			return nil, rejectField(s, request.path, "%v is not of a family of the service", a)
		}
	}

	present := slices.DeleteFunc(slices.Clone(s.LoadBalancerIPs), func(a netip.Addr) bool {
		return b.belongsToOtherPool(pool.Pool, a)
	})

	for i, ipv6 := range want {
		a := firstOfFamily(slices.Concat(request.addrs, present), ipv6)
		asked := a.IsValid()
		if asked {
			err = pool.takeOrShareAddr(s, a)
		} else {
			a, err = pool.takeOrShareFamily(s, ipv6)
		}

		switch {
		case err == nil:
			got = append(got, a)
		case slices.Contains(request.addrs, a):
			return nil, blameField(s, request.path, err)
		case i < required || !errors.Is(err, ErrExhausted) && (asked || !errors.Is(err, ErrOutside)):
			return nil, err
		}
	}

	return got, nil
}

// belongsToOtherPool reports whether an address is from another pool, as happens when a service changes its class or
// pool.
func (b *LoadBalancers) belongsToOtherPool(pool *Pool, a netip.Addr) bool {
	return pool.rangeOf(a) == nil && slices.ContainsFunc(b.allPools(), func(p *Pool) bool {
		return p.rangeOf(a) != nil
	})
}

// familiesFor returns the families that a service wants addresses of (true is IPv6), and how many of them it requires.
func (p *Pool) familiesFor(s *clusterparts.Service, requested []netip.Addr) (want []bool, required int) {
	add := func(ipv6 bool) {
		if !slices.Contains(want, ipv6) {
			want = append(want, ipv6)
		}
	}

	for _, f := range s.Families {
		add(f == clusterparts.IPv6)
	}

	if len(want) == 0 {
		for _, a := range s.VIPs {
			add(a.Is6())
		}
	}

	if len(want) == 0 {
		for i, a := range requested {
			if i == 0 || s.FamilyPolicy != clusterparts.SingleStack {
				add(a.Is6())
			}
		}
	}
	if len(want) == 0 {
		add(p.firstRangeIsIPv6())
	}

	switch s.FamilyPolicy {
	case clusterparts.PreferDualStack:
		add(false)
		add(true)
		return want, 1
	case clusterparts.RequireDualStack:
		add(false)
		add(true)
	}

	return want, len(want)
}

// releaseAddrsExcept releases the addresses of owner that are not in addrs.
func (p *Pool) releaseAddrsExcept(owner string, addrs []netip.Addr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.claimsOf(owner) {
		if c.Addr.IsValid() && !slices.Contains(addrs, c.Addr) {
			p.releaseClaim(c)
		}
	}
}
