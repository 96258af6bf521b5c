package service

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// LoadBalancerOwner returns the owner of the claims to a service's load-balancer addresses, as [Pool.Repair] needs it:
// the service's key, or "shared:" followed by the value of its [AnnotationAllowSharedIP].
func LoadBalancerOwner(s clusterparts.Service) string {
	if key, _ := lookUpAnnotation(&s, AnnotationAllowSharedIP); key != "" {
		return "shared:" + key
	}
	return s.Key()
}

// sharedPool is a pool with the users of its shared addresses. A new address is claimed under the service's key, and
// passes to the shared owner in commitAddrs, so that a failed assignment leaves the other users' claims alone.
type sharedPool struct {
	*Pool
	users  map[netip.Addr]map[string]*clusterparts.Service // by service key
	shared map[string][]netip.Addr                         // the inverse of users
}

// addrsOf lists the addresses that a service owns or shares.
func (p *sharedPool) addrsOf(key string) []netip.Addr {
	addrs := slices.Clone(p.shared[key])
	for _, c := range p.Held(key) {
		addrs = append(addrs, c.Addr)
	}
	return addrs
}

// takeOrShareAddr claims an address for s, or checks that s may use it beside its other users.
func (p *sharedPool) takeOrShareAddr(s *clusterparts.Service, a netip.Addr) error {
	err := p.TakeAddr(s.Key(), a)
	users := p.users[a]
	if err == nil || len(users) == 1 && users[s.Key()] != nil { // the only user may change its sharing key
		return nil
	}

	if owner, _ := p.Owner(Claim{Addr: a}); owner != LoadBalancerOwner(*s) {
		return err
	}

	for _, key := range sortedKeys(users) {
		if why := sharingConflict(s, users[key]); why != "" && key != s.Key() {
			return fmt.Errorf("%w, and cannot be shared with %s: %s", err, key, why)
		}
	}

	return nil
}

// takeOrShareFamily prefers an address that s has, then one that it may share, to a new one.
func (p *sharedPool) takeOrShareFamily(s *clusterparts.Service, ipv6 bool) (netip.Addr, error) {
	for _, a := range slices.Concat(p.addrsOf(s.Key()), p.addrsOf(LoadBalancerOwner(*s))) {
		if a.Is6() == ipv6 && p.takeOrShareAddr(s, a) == nil {
			return a, nil
		}
	}
	return p.TakeFamily(s.Key(), ipv6)
}

// sharingConflict says why two services cannot share an address, or returns "".
func sharingConflict(a, b *clusterparts.Service) string {
	for _, p := range a.Ports {
		if slices.ContainsFunc(b.Ports, func(q clusterparts.ServicePort) bool {
			return q.Port == p.Port && protocolOf(q) == protocolOf(p)
		}) {
			return fmt.Sprintf("both use %s port %d", protocolOf(p), p.Port)
		}
	}

	// One node receives all traffic to the address, and must be able to serve both.
	local := a.ExternalPolicy == clusterparts.PolicyLocal
	samePods := a.Namespace == b.Namespace && maps.Equal(a.Selector, b.Selector)
	if local != (b.ExternalPolicy == clusterparts.PolicyLocal) || local && !samePods {
		return "both need externalTrafficPolicy Cluster, or Local with the same pods"
	}

	return ""
}

func protocolOf(p clusterparts.ServicePort) clusterparts.Protocol {
	return cmp.Or(p.Protocol, clusterparts.TCP)
}

// commitAddrs makes addrs, which takeOrShareAddr has allowed, the only addresses of s.
func (p *sharedPool) commitAddrs(s *clusterparts.Service, addrs []netip.Addr) {
	key, owner := s.Key(), LoadBalancerOwner(*s)
	p.leaveAddrs(key, addrs)
	for _, a := range addrs {
		p.transferAddr(a, owner)
		if owner == key {
			continue
		}
		if p.users[a] == nil {
			p.users[a] = map[string]*clusterparts.Service{}
		}
		p.users[a][key] = new(cloneService(*s))
		p.shared[key] = append(p.shared[key], a)
	}
}

// leaveAddrs removes a service from the users, and releases the addresses that only it used, except those in keep.
func (p *sharedPool) leaveAddrs(key string, keep []netip.Addr) {
	for _, a := range p.shared[key] {
		owner := LoadBalancerOwner(*p.users[a][key])
		delete(p.users[a], key)
		if len(p.users[a]) > 0 {
			continue
		}
		delete(p.users, a)
		if !slices.Contains(keep, a) {
			p.FreeClaim(Claim{Owner: owner, Addr: a})
		}
	}

	delete(p.shared, key)
	p.releaseAddrsExcept(key, keep)
}

// transferAddr gives an allocated address to another owner.
func (p *Pool) transferAddr(a netip.Addr, owner string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := Claim{Owner: owner, Addr: a}
	if h, ok := p.allocationOf(c); ok && h.owner.name != owner {
		p.releaseClaim(c)
		p.recordClaim(c, false)
	}
}
