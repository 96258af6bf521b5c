package service

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// The annotations of MetalLB that [LoadBalancers] honours, also with their former prefix "metallb.universe.tf/".
const (
	AnnotationLoadBalancerIPs = "metallb.io/loadBalancerIPs" // addresses separated by a comma, at most one per family
	AnnotationAddressPool     = "metallb.io/address-pool"    // a key of LoadBalancers.NamedPools
	AnnotationAllowSharedIP   = "metallb.io/allow-shared-ip" // services with the same value may share an address
)

// lookUpAnnotation returns the value and the field path of one of MetalLB's annotations. The present name has
// precedence.
func lookUpAnnotation(s *clusterparts.Service, key string) (value, path string) {
	if _, has := s.Annotations[key]; !has {
		key = strings.Replace(key, "metallb.io/", "metallb.universe.tf/", 1)
	}
	return s.Annotations[key], "metadata.annotations[" + key + "]"
}

// addrRequest holds the addresses that a service's author asks for.
type addrRequest struct {
	addrs []netip.Addr
	path  string // the field that they are from
}

func parseAddrRequest(s *clusterparts.Service) (r addrRequest, err error) {
	list, path := lookUpAnnotation(s, AnnotationLoadBalancerIPs)
	texts := strings.Split(list, ",")
	switch {
	case list != "" && s.RequestedLoadBalancerIP != "":
		return r, rejectField(s, path, "must not be set together with spec.loadBalancerIP")
	case s.RequestedLoadBalancerIP != "":
		texts, path = []string{s.RequestedLoadBalancerIP}, "spec.loadBalancerIP"
	case list == "":
		return r, nil
	}

	for _, text := range texts {
		a, err := netip.ParseAddr(strings.TrimSpace(text))
		if err != nil || a.Is4In6() || a.Zone() != "" {
			return r, rejectField(s, path, "%q is not an IP address such as 10.9.8.7 or 2001:db8::1", text)
		}
		if firstOfFamily(r.addrs, a.Is6()).IsValid() {
			return r, rejectField(s, path, "must have at most one address per family")
		}
		r.addrs = append(r.addrs, a)
	}

	r.path = path
	return r, nil
}

// firstOfFamily returns the zero Addr if addrs has none of the family.
func firstOfFamily(addrs []netip.Addr, ipv6 bool) netip.Addr {
	if i := slices.IndexFunc(addrs, func(a netip.Addr) bool { return a.Is6() == ipv6 }); i >= 0 {
		return addrs[i]
	}
	return netip.Addr{}
}

// choosePool returns the pool that s names, or else that of its first requested or present address. usable lists the
// pools that s may use, starting with that of its class.
func (b *LoadBalancers) choosePool(s *clusterparts.Service, usable []*Pool, r addrRequest) (*Pool, error) {
	name, path := lookUpAnnotation(s, AnnotationAddressPool)
	if name == "" {
		return poolContaining(usable, slices.Concat(r.addrs, s.LoadBalancerIPs)), nil
	}
	if pool := b.NamedPools[name]; pool != nil {
		return pool, nil
	}
	return nil, rejectField(s, path, "%q is none of the named pools %q", name, sortedKeys(b.NamedPools))
}

// poolContaining returns the pool that contains the first of addrs, or else the first pool.
func poolContaining(pools []*Pool, addrs []netip.Addr) *Pool {
	return pools[max(0, slices.IndexFunc(pools, func(p *Pool) bool {
		return len(addrs) > 0 && p.rangeOf(addrs[0]) != nil
	}))]
}
