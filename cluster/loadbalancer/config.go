package loadbalancer

import (
	"context"
	"maps"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/errortext"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/service"
)

// Config configures the addon. Give the same Config to all nodes that have the addon, except for Interfaces and
// Announce. Pool, OnNodes or Provider is required, except on a worker with Workers: a worker announces the addresses
// that its servers give it.
type Config struct {
	// Pool has unused addresses of the nodes' own network, in either family. A service may ask for a particular address
	// by RequestedLoadBalancerIP, and for more by the annotations that service.LoadBalancers reads. Pool must not
	// overlap the ranges of pods and services.
	Pool []netip.Prefix
	// NamedPools are used only for services that ask for them, by name or by an address. NamedPools need Pool. Default:
	// none.
	NamedPools map[string][]netip.Prefix
	// PoolRanges add addresses to Pool that form no prefix, such as 192.168.0.100-192.168.0.250. What is said of Pool
	// applies to both fields together, so Pool may be empty. Default: none.
	PoolRanges []service.AddrRange
	// NamedPoolRanges are to NamedPools what PoolRanges are to Pool. Default: none.
	NamedPoolRanges map[string][]service.AddrRange
	// Class is the LoadBalancerClass of the services that get addresses from the pools or from OnNodes. Default: the
	// services without a class.
	Class string
	// Interfaces names the network interfaces that answer for the addresses. Default: the interface in the subnet of
	// each address.
	Interfaces []string
	// Announce takes the place of ARP and Neighbor Discovery, for instance to speak BGP or to move a cloud's floating
	// address. Announce gets all addresses that this node is to attract from now on, and no addresses when the node has
	// lost touch with the cluster or stops. So with Announce, no node attracts an address without a majority. After an
	// error Announce is called again. Calls are sequential. Default: package service/announce, which needs Linux and
	// CAP_NET_RAW.
	Announce func(ctx context.Context, addrs []netip.Addr) error

	// OnNodes gives each service the addresses of the live servers, and of the live workers that Workers selects. So it
	// needs no free addresses, and a port can belong to only one service. The service takes its ports from any program
	// that listens there, except the nodes' own ports, the range of node ports, and what CheckPort refuses. A worker
	// serves the namespaces that it has, as for node ports. OnNodes excludes Pool.
	OnNodes bool
	// CheckPort returns why OnNodes must not give a port to a service, or nil. CheckPort is not asked about the ports
	// that a service has got already, and is asked again at least every 10 s after a refusal. Calls are sequential.
	// Default: no further port is refused.
	CheckPort func(ctx context.Context, protocol clusterparts.Protocol, port uint16) error

	// Provider serves the services of its own class. Default: none.
	Provider *Provider

	// Workers selects the workers that take traffic from outside, by NodeInfo.Labels and their host name; the labels
	// that a worker gives itself do not count. A selected worker may announce a service with the ExternalPolicy Local
	// while the worker has an endpoint of the service, and any other service while no server can. A selected worker is
	// given to the Provider while the worker has an endpoint. Both the worker's value and its servers' must select the
	// worker, so an empty selector on a worker leaves the choice to the servers. With Workers, all servers need the
	// addon. Default: no workers; the addon is idle on workers, and the servers pass traffic on to them.
	Workers *clusterparts.Selector
}

// Provider is a load balancer outside the cluster. Only one node at a time calls the functions, and never twice at once
// for a service. After an error or a panic, which shows in the service's [Status], a call is repeated with backoff. A
// call whose outcome was lost with its node is repeated too, so both functions must be idempotent. Each call may take 5
// minutes.
type Provider struct {
	// Class is the LoadBalancerClass of the Provider's services, and must differ from Config.Class with Pool or
	// OnNodes. Default: the services without a class.
	Class string
	// Ensure creates or updates the balancer of a service, which sends traffic to the service's node ports on the given
	// nodes. Ensure is called when the service or the nodes have changed, and must not modify its arguments. Required.
	Ensure func(ctx context.Context, s clusterparts.Service, nodes []clusterparts.Node) (Provided, error)
	// Release removes the balancer of the service namespace/name, which is gone or has another type. Release follows
	// each Ensure, also an Ensure that has failed, and also if no node was running when the service was deleted.
	// Required.
	Release func(ctx context.Context, key string) error
}

// Provided is where clients reach a provider's balancer.
type Provided struct {
	Addrs    []netip.Addr
	Hostname string
	// Direct means that packets arrive at the nodes with Addrs as their destination. Addrs then become the service's
	// LoadBalancerIPs, which the nodes' proxies serve, also for pods. Otherwise Addrs appear only in the service's
	// [Status].
	Direct bool
}

// LabelExclude keeps a node from announcing addresses, and out of the nodes of Config.OnNodes and of a Provider. The
// label may have any value.
const LabelExclude = "node.kubernetes.io/exclude-from-external-load-balancers"

func (c *Config) hasPool() bool { return len(c.Pool)+len(c.PoolRanges) > 0 }

// namedPools returns the settings of each named pool.
func (c *Config) namedPools() map[string]service.PoolConfig {
	pools := map[string]service.PoolConfig{}
	for name, prefixes := range c.NamedPools {
		pools[name] = service.PoolConfig{Prefixes: prefixes}
	}
	for name, ranges := range c.NamedPoolRanges {
		pools[name] = service.PoolConfig{Prefixes: c.NamedPools[name], Ranges: ranges}
	}
	return pools
}

// clone copies what the addon reads while it runs.
func (c Config) clone() Config {
	c.Pool, c.PoolRanges, c.Interfaces = slices.Clone(c.Pool), slices.Clone(c.PoolRanges), slices.Clone(c.Interfaces)
	c.NamedPools, c.NamedPoolRanges = cloneLists(c.NamedPools), cloneLists(c.NamedPoolRanges)
	if c.Provider != nil {
		c.Provider = new(*c.Provider)
	}
	if c.Workers != nil {
		c.Workers = new(*c.Workers)
	}
	return c
}

func cloneLists[T any](lists map[string][]T) map[string][]T {
	lists = maps.Clone(lists)
	for name, list := range lists {
		lists[name] = slices.Clone(list)
	}
	return lists
}

// usesPools is also true for a worker that leaves the pools to its servers. The Config must be valid.
func (c *Config) usesPools() bool { return c.hasPool() || c.Provider == nil && !c.OnNodes }

// assigns reports whether the addon itself chooses the addresses of Class.
func (c *Config) assigns() bool { return c.hasPool() || c.OnNodes }

func (c *Config) validate(network cluster.PodNetwork, isWorker bool) error {
	errs := validation.FieldErrors{Object: "loadbalancer.Config"}
	followsServers := isWorker && c.Workers != nil
	named := c.namedPools()
	if !c.hasPool() && (c.Provider == nil && !c.OnNodes && !followsServers || len(named) > 0) {
		errs.Add("Pool", "is required without a Provider or OnNodes, and with NamedPools")
	}
	if c.OnNodes && c.hasPool() {
		errs.Add("OnNodes", "excludes Pool")
	}

	if p := c.Provider; p != nil {
		if p.Ensure == nil || p.Release == nil {
			errs.Add("Provider", "must have Ensure and Release")
		}
		if c.assigns() && p.Class == c.Class {
			errs.Add("Provider.Class", "must differ from Class")
		}
	}

	taken := slices.Concat(network.Pods, network.Services)
	checkPool := func(path string, cfg service.PoolConfig) {
		prefixes := cfg.Prefixes
		if pool, err := service.NewPool(cfg); err != nil {
			errs.Add(path, errortext.Render(err, withoutField))
		} else if len(cfg.Ranges) > 0 {
			prefixes = nil
			for _, r := range pool.Ranges(path) {
				prefixes = append(prefixes, r.Prefix)
			}
		}

		for _, p := range prefixes {
			if i := slices.IndexFunc(taken, p.Overlaps); i >= 0 {
				errs.Addf(path, "has %v, which overlaps %v of the pods, the services or another pool", p, taken[i])
			} else if p.IsValid() && !p.Addr().IsGlobalUnicast() {
				errs.Addf(path, "has %v; must be unicast, and neither loopback nor link-local", p)
			}
		}

		taken = append(taken, prefixes...)
	}

	if len(c.Pool) > 0 {
		checkPool("Pool", service.PoolConfig{Prefixes: c.Pool})
	}
	if len(c.PoolRanges) > 0 {
		checkPool("PoolRanges", service.PoolConfig{Ranges: c.PoolRanges})
	}

	for _, name := range slices.Sorted(maps.Keys(named)) {
		checkPool("NamedPools["+name+"]", named[name])
	}

	return errs.Err()
}

// newPools returns the pools of a valid Config, without any address in use.
func (c *Config) newPools() *service.LoadBalancers {
	newPool := func(cfg service.PoolConfig) *service.Pool {
		pool, _ := service.NewPool(cfg)
		return pool
	}

	byDefault := newPool(service.PoolConfig{Prefixes: c.Pool, Ranges: c.PoolRanges})
	pools := &service.LoadBalancers{
		Pools:      map[string]*service.Pool{c.Class: byDefault},
		NamedPools: map[string]*service.Pool{},
	}
	for name, cfg := range c.namedPools() {
		pools.NamedPools[name] = newPool(cfg)
	}

	return pools
}

func isOfClass(s *clusterparts.Service, class string) bool {
	return s.EffectiveType() == clusterparts.TypeLoadBalancer && s.LoadBalancerClass == class
}

// withoutField words a fault of a pool without the name that the pool has for its prefixes.
func withoutField(err error, text string) string {
	if fault, isField := err.(*clusterparts.FieldError); isField { //nolint:errorlint // Render walks the tree
		return fault.Reason
	}
	return text
}
