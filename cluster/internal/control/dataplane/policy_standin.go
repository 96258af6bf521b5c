package dataplane

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// standIn is a server of the node that policies name like a pod, because Kubernetes has a pod in its place.
//
// The tracker of policies does not get it as a pod. Its addresses are the machine's, so a rule that allows all ports of
// all pods would open every server of the machine. Instead, a rule that would select the pod is extended by the
// stand-in's addresses, for the stand-in's ports alone.
type standIn struct {
	namespace clusterparts.Namespace
	labels    clusterparts.Labels
	ports     []clusterparts.PodPort
	networks  []netip.Prefix // one for each address
}

var resolverPorts = []clusterparts.PodPort{
	{Name: "dns", Protocol: clusterparts.UDP, Port: 53},
	{Name: "dns-tcp", Protocol: clusterparts.TCP, Port: 53},
}

// resolverStandIn is the node's DNS server, with the labels and the ports of the DNS pods of Kubernetes.
func resolverStandIn(addrs []netip.Addr) standIn {
	s := standIn{
		namespace: implicitNamespace(schema.SystemNamespace),
		labels:    clusterparts.Labels{"k8s-app": "kube-dns"},
		ports:     resolverPorts,
	}

	for _, addr := range addrs {
		network := netip.PrefixFrom(addr, addr.BitLen())
		if !slices.Contains(s.networks, network) {
			s.networks = append(s.networks, network)
		}
	}

	return s
}

// extendPolicy returns p with egress to the stand-in allowed wherever egress to its pod would be. It leaves p as it is.
func (s standIn) extendPolicy(p netpolicy.NetworkPolicy) netpolicy.NetworkPolicy {
	selects := func(peer netpolicy.Peer) bool {
		inNamespace := p.Namespace == s.namespace.Name
		if peer.Namespaces != nil {
			inNamespace = peer.Namespaces.Matches(s.namespace.Labels)
		}
		return peer.Block == nil && inNamespace && s.hasLabels(peer.Pods)
	}

	var blocks []netpolicy.Peer
	for _, network := range s.networks {
		blocks = append(blocks, netpolicy.Peer{Block: &netpolicy.Block{CIDR: network}})
	}

	written := p.Egress
	p.Egress = slices.Clone(written)
	for i, rule := range written {
		ports := s.portsAmong(rule.Ports, clusterparts.TCP)
		switch {
		case len(blocks) == 0 || len(ports) == 0 || !slices.ContainsFunc(rule.Peers, selects):
		case s.hasAllPorts(rule.Ports): // as is usual; explanations then name the rule that was written
			p.Egress[i].Peers = slices.Concat(rule.Peers, blocks)
		default:
			p.Egress = append(p.Egress, netpolicy.Rule{Peers: blocks, Ports: ports, Limit: rule.Limit})
		}
	}

	return p
}

// maxClusterItems is the most peers of a netpolicy.ClusterRule, and the most egress rules of a ClusterPolicy.
const maxClusterItems = 25

// extendClusterPolicy is extendPolicy for the rules that accept. A rule that denies or passes pods does not match the
// stand-in: stored policies keep namespaces apart with such rules, and accept DNS by its address further down.
func (s standIn) extendClusterPolicy(p netpolicy.ClusterPolicy) netpolicy.ClusterPolicy {
	if len(s.networks) == 0 || p.Validate() != nil { // an invalid rule accepts nothing
		return p
	}

	selects := func(peer netpolicy.ClusterPeer) bool {
		return peer.Namespaces != nil && peer.Namespaces.Matches(s.namespace.Labels) && s.hasLabels(peer.Pods)
	}
	networks := []netpolicy.ClusterPeer{{Networks: s.networks}}

	var extended []netpolicy.ClusterRule
	room := maxClusterItems - len(p.Egress) // more rules would make the policy invalid
	for _, rule := range p.Egress {
		ports := s.portsAmong(rule.Ports, "")
		switch {
		case rule.Action != netpolicy.Accept || len(ports) == 0 || !slices.ContainsFunc(rule.Peers, selects):
		case s.hasAllPorts(rule.Ports) && len(rule.Peers) < maxClusterItems:
			rule.Peers = slices.Concat(rule.Peers, networks)
		case room > 0: // the first rule that matches decides, so the new one takes the same place
			room--
			extended = append(extended, rule)
			rule.Peers = networks
			rule.Ports = ports
		}

		extended = append(extended, rule)
	}

	p.Egress = extended
	return p
}

func (s standIn) hasLabels(pods *clusterparts.Selector) bool {
	return pods == nil || pods.Matches(s.labels)
}

// portsAmong returns those of the stand-in's ports that a rule's ports match, by number. ofNames is the protocol of a
// named port that states none; "" is any.
func (s standIn) portsAmong(ports []netpolicy.Port, ofNames clusterparts.Protocol) (matched []netpolicy.Port) {
	for _, own := range s.ports {
		matches := func(q netpolicy.Port) bool {
			if q.Name != "" {
				return q.Name == own.Name && cmp.Or(q.Protocol, ofNames, own.Protocol) == own.Protocol
			}
			inRange := q.Port == 0 || q.Port <= own.Port && own.Port <= max(q.Port, q.EndPort)
			return inRange && cmp.Or(q.Protocol, clusterparts.TCP) == own.Protocol
		}

		if len(ports) == 0 || slices.ContainsFunc(ports, matches) {
			matched = append(matched, netpolicy.Port{Protocol: own.Protocol, Port: own.Port})
		}
	}

	return matched
}

// hasAllPorts reports whether a rule names only ports of the stand-in, each by its number.
func (s standIn) hasAllPorts(ports []netpolicy.Port) bool {
	for _, q := range ports {
		isOwn := func(own clusterparts.PodPort) bool {
			return q.Port == own.Port && q.EndPort <= q.Port && cmp.Or(q.Protocol, clusterparts.TCP) == own.Protocol
		}
		if !slices.ContainsFunc(s.ports, isOwn) {
			return false
		}
	}

	return len(ports) > 0
}
