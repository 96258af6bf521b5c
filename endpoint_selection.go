package clusterparts

import (
	"net/netip"
	"slices"
)

// Origin describes how traffic reaches a service.
type Origin uint8

// The origins.
const (
	ToVIP       Origin = iota // to a cluster IP: InternalPolicy applies
	FromOutside               // from outside to a node port, external or load-balancer address: ExternalPolicy applies
	FromInside                // to the same addresses from a pod or the node itself: policy Cluster applies
)

// Verdict tells a data plane how to treat the traffic for a service port.
type Verdict uint8

// The verdicts.
const (
	Serve  Verdict = iota // there are endpoints
	Drop                  // only other nodes have endpoints: drop silently
	Reject                // no node has endpoints: reject immediately
)

// String returns the name of the verdict.
func (v Verdict) String() string {
	switch v {
	case Serve:
		return "Serve"
	case Drop:
		return "Drop"
	case Reject:
		return "Reject"
	default:
		return "unknown Verdict"
	}
}

// Target is an endpoint with the port that the traffic of one service port goes to.
type Target struct {
	Endpoint
	Port uint16
}

// For selects the targets of the service port named port, in one address family, for a data plane that runs on node in
// zone. For is a pure function, and every data plane selects endpoints with it. The rules are those of kube-proxy in
// Kubernetes 1.37 (pkg/proxy/topology.go; KEP-1669, KEP-2086 and KEP-3015).
//
// Under policy Cluster, traffic goes to the ready endpoints. If all of them have node hints and at least one hint names
// this node, only the endpoints hinted for this node are used. Otherwise the same rule is tried with zone hints, and
// otherwise all ready endpoints are used. If no endpoint is ready, the endpoints that are terminating but still serving
// are used, regardless of hints.
//
// Under policy Local, the same two steps (ready, then terminating) apply to the endpoints on this node, without hints.
// If there is no such endpoint, the verdict is Drop when another node could serve the traffic, and Reject otherwise.
// Ready and terminating endpoints are never mixed.
//
// An address shared by several endpoints counts once: an endpoint that is not terminating is preferred, then one that
// is ready.
func (s Service) For(port string, ipv6 bool, node, zone string, from Origin) (targets []Target, verdict Verdict) {
	all := s.portTargets(port, ipv6)
	policy := PolicyCluster
	switch from {
	case ToVIP:
		policy = s.InternalPolicy
	case FromOutside:
		policy = s.ExternalPolicy
	}

	if policy != PolicyLocal {
		targets = usableTargets(all, topologyFilter(all, node, zone))
		if len(targets) == 0 {
			return nil, Reject
		}
		return targets, Serve
	}

	elsewhere := slices.ContainsFunc(all, func(t Target) bool { return t.Ready || t.isFallback() })
	targets = usableTargets(all, func(e *Endpoint) bool { return node != "" && e.Node == node })
	switch {
	case len(targets) > 0:
		return targets, Serve
	case elsewhere:
		return nil, Drop
	}

	return nil, Reject
}

// isFallback reports whether the endpoint may be used when no endpoint is ready.
func (e *Endpoint) isFallback() bool { return !e.Ready && e.Serving && e.Terminating }

// usableTargets returns the ready targets that fit or, if there are none, the fallback targets that fit. It filters all
// in place.
func usableTargets(all []Target, fits func(*Endpoint) bool) []Target {
	ready := false
	for i := range all {
		ready = ready || all[i].Ready && fits(&all[i].Endpoint)
	}

	n := 0
	for i := range all {
		if e := &all[i].Endpoint; fits(e) && (ready && e.Ready || !ready && e.isFallback()) {
			all[n] = all[i]
			n++
		}
	}

	return all[:n]
}

// topologyFilter returns the filter that the topology hints of the ready endpoints imply for this node.
func topologyFilter(all []Target, node, zone string) func(*Endpoint) bool {
	anyReady, allNode, allZone, forNode, forZone := false, true, true, false, false
	for i := range all {
		e := &all[i].Endpoint
		if !e.Ready {
			continue
		}
		anyReady = true
		allNode = allNode && len(e.ForNodes) > 0
		allZone = allZone && len(e.ForZones) > 0
		forNode = forNode || slices.Contains(e.ForNodes, node)
		forZone = forZone || slices.Contains(e.ForZones, zone)
	}

	switch {
	case anyReady && allNode && forNode:
		return func(e *Endpoint) bool { return slices.Contains(e.ForNodes, node) }
	case anyReady && allZone && forZone:
		return func(e *Endpoint) bool { return slices.Contains(e.ForZones, zone) }
	}

	return func(*Endpoint) bool { return true }
}

// portTargets returns the targets that the slices have for a service port, without duplicates of address and port.
func (s *Service) portTargets(port string, ipv6 bool) []Target {
	i := slices.IndexFunc(s.Ports, func(p ServicePort) bool { return p.Name == port })
	if i < 0 {
		return nil
	}

	var from []*EndpointSlice
	var ports []uint16
	total := 0
	for _, sl := range s.Slices {
		if sl == nil || sl.IPv6 != ipv6 || len(sl.Endpoints) == 0 {
			continue
		}
		p := slices.IndexFunc(sl.Ports, func(p EndpointPort) bool {
			return p.Name == port && p.Protocol.orTCP() == s.Ports[i].Protocol.orTCP()
		})
		if p >= 0 && sl.Ports[p].Port != 0 {
			from, ports, total = append(from, sl), append(ports, sl.Ports[p].Port), total+len(sl.Endpoints)
		}
	}

	all := make([]Target, 0, total)
	first := make(map[netip.AddrPort]int, total) // index in all
	for n, sl := range from {
		for _, e := range sl.Endpoints {
			at := netip.AddrPortFrom(e.Addr, ports[n])
			if i, twice := first[at]; !twice {
				first[at] = len(all)
				all = append(all, Target{e, ports[n]})
			} else if old := &all[i]; old.Terminating && !e.Terminating ||
				old.Terminating == e.Terminating && !old.Ready && e.Ready {
				old.Endpoint = e
			}
		}
	}

	return all
}
