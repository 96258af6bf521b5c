package loadbalancer

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service"
)

type planInput struct {
	services   []clusterparts.Service // of the pools' class
	stored     map[string]Status
	announcers []string                             // the nodes that may announce
	servers    []string                             // those of them that know all services
	nodesOf    func(service string) map[string]bool // see localEndpoints
}

// plan returns the status of each service. A service keeps its addresses, and these keep their node, for as long as
// they can.
func plan(pools *service.LoadBalancers, in planInput) []Status {
	statuses := assignAddresses(pools, in)
	load, nodeOf := map[string]int{}, map[netip.Addr]string{} // services that share an address share its node
	place := func(s *Status, node string) {
		s.Node = node
		for _, addr := range s.Addrs {
			if nodeOf[addr] == "" {
				nodeOf[addr] = node
				load[node]++
			}
		}
	}

	for _, isKeeping := range []bool{true, false} {
		for i := range statuses {
			s := &statuses[i]
			if len(s.Addrs) == 0 || s.Node != "" {
				continue
			}

			able, before := in.ableNodes(&in.services[i]), in.stored[s.Service]
			shared := slices.IndexFunc(s.Addrs, func(addr netip.Addr) bool { return nodeOf[addr] != "" })
			switch {
			case shared >= 0:
				place(s, nodeOf[s.Addrs[shared]])
			case isKeeping && slices.Contains(able, before.Node) && slices.Equal(before.Addrs, s.Addrs):
				place(s, before.Node)
			case isKeeping:
			case len(able) > 0:
				place(s, slices.MinFunc(able, func(a, b string) int { return load[a] - load[b] }))
			case len(in.announcers) > 0 && in.services[i].ExternalPolicy == clusterparts.PolicyLocal:
				s.Problem = cmp.Or(s.Problem,
					"its ExternalPolicy is Local, and no node that can announce it has one of its endpoints")
			default:
				s.Problem = cmp.Or(s.Problem, "no node can announce it")
			}
		}
	}

	return statuses
}

// ableNodes returns those that would not drop the service's traffic. Endpoints that are ready go before those that are
// stopping.
func (in *planInput) ableNodes(s *clusterparts.Service) []string {
	if s.ExternalPolicy != clusterparts.PolicyLocal && len(in.servers) > 0 {
		return in.servers
	}
	if s.ExternalPolicy != clusterparts.PolicyLocal {
		return in.announcers // a worker fetches the service before it announces
	}

	var ready, stopping []string
	nodes := in.nodesOf(s.Key())
	for _, node := range in.announcers {
		if isReady, serves := nodes[node]; isReady {
			ready = append(ready, node)
		} else if serves {
			stopping = append(stopping, node)
		}
	}

	if len(ready) > 0 {
		return ready
	}

	return stopping
}

func assignAddresses(pools *service.LoadBalancers, in planInput) []Status {
	hold := func(s clusterparts.Service, addrs []netip.Addr) {
		s = withoutRequests(s)
		if len(addrs) > 0 {
			s.LoadBalancerIPs = addrs
			_, _ = pools.Assign(s) // what is taken, or no longer in a pool, is replaced below
		}
	}

	for _, s := range in.services { // first what is in use, so that no request takes it away
		hold(s, in.stored[s.Key()].Addrs)
	}

	for _, s := range in.services { // then what was set by hand before the cluster had this addon
		if _, known := in.stored[s.Key()]; !known {
			hold(s, s.LoadBalancerIPs)
		}
	}

	statuses := make([]Status, len(in.services))
	for i, s := range in.services {
		if before, known := in.stored[s.Key()]; known { // the row's own may come from the manifest of another cluster
			s.LoadBalancerIPs = before.Addrs
		}

		got, err := pools.Assign(s)
		if err != nil && len(got.LoadBalancerIPs) == 0 && len(s.LoadBalancerIPs) > 0 {
			got, err = pools.Assign(got)
		}

		statuses[i].Service = s.Key()
		if len(got.LoadBalancerIPs) > 0 {
			statuses[i].Addrs = got.LoadBalancerIPs
		}
		if err != nil {
			statuses[i].Problem = err.Error()
		}
	}

	return statuses
}

// withoutRequests returns a service that asks for no address and no pool, and may still share its address.
func withoutRequests(s clusterparts.Service) clusterparts.Service {
	s.RequestedLoadBalancerIP, s.Annotations = "", maps.Clone(s.Annotations)
	maps.DeleteFunc(s.Annotations, func(key, _ string) bool { return !strings.HasSuffix(key, "/allow-shared-ip") })
	return s
}
