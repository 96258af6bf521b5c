package rpc

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
)

// hostResolver is a Network that can list the addresses of a name.
type hostResolver interface {
	LookupHost(ctx context.Context, host string) ([]string, error)
}

// resolverFor returns nil if seed is an IP address with a port, or if the network cannot look up names.
func resolverFor(network clusterparts.Network, seed string) hostResolver {
	if _, err := netip.ParseAddrPort(seed); err == nil {
		return nil
	}
	if _, system := network.(clusterparts.SystemNetwork); system {
		return net.DefaultResolver
	}

	resolver, _ := network.(hostResolver)
	return resolver
}

// resolvedSeed is the last answer for a name. Endpoint.mu guards it.
type resolvedSeed struct {
	addrs   []string
	expires time.Time
}

// ExpandSeed returns all addresses that a host:port stands for, or seed itself while they are unknown. Dialing the name
// would reach only one of them, perhaps this node, and keep that connection when the answer changes. It does not block:
// the name is looked up in the background, at most once per seedTTL. Callers must not modify the result.
func (e *Endpoint) ExpandSeed(seed string) []string {
	resolver := resolverFor(e.cfg.Network, seed)
	if resolver == nil {
		return []string{seed}
	}

	e.mu.Lock()
	defer e.mu.Unlock()

	s := e.seeds[seed]
	if s == nil {
		s = &resolvedSeed{addrs: []string{seed}}
		e.seeds[seed] = s
	}

	if now := time.Now(); now.After(s.expires) && !e.disconnected {
		s.expires = now.Add(lookupTimeout)
		e.wg.Go(func() { e.lookUpSeed(resolver, seed, s) })
	}

	return s.addrs
}

// LastSeedAddresses is ExpandSeed without a new lookup.
func (e *Endpoint) LastSeedAddresses(seed string) []string {
	e.mu.Lock()
	defer e.mu.Unlock()

	if s := e.seeds[seed]; s != nil {
		return s.addrs
	}
	return []string{seed}
}

// KeepSeeds drops what is known of all other seeds.
func (e *Endpoint) KeepSeeds(seeds []string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	maps.DeleteFunc(e.seeds, func(seed string, _ *resolvedSeed) bool { return !slices.Contains(seeds, seed) })
}

// seedTTL lets each round of Tell look a name up again: a founder at a new address listens only briefly.
const seedTTL = 250 * time.Millisecond

// lookupTimeout leaves a resolver the time to try its second and third server.
const lookupTimeout = 15 * time.Second

// lookUpSeed refreshes s. On failure the last answer stays.
func (e *Endpoint) lookUpSeed(resolver hostResolver, seed string, s *resolvedSeed) {
	ctx, cancel := context.WithTimeout(e.ctx, lookupTimeout)
	defer cancel()

	name, port, _ := net.SplitHostPort(seed)
	hosts, err := resolver.LookupHost(ctx, name)
	e.recordConnOutcome("to "+seed, err)
	e.mu.Lock()
	defer e.mu.Unlock()

	s.expires = time.Now().Add(seedTTL)
	if len(hosts) == 0 {
		return
	}

	s.addrs = nil
	for _, host := range hosts {
		s.addrs = append(s.addrs, net.JoinHostPort(host, port))
	}
}
