package doctor

import (
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/hints"
)

// tunnel returns the tunnel that the node has, or takes from its servers. It returns "" if that is unknown.
func (e exam) tunnel() hints.Tunnel {
	own := hints.TunnelOf(e.Tunnel, e.network.VXLAN)
	if own != hints.NoTunnel || !e.Worker {
		return own
	}
	return e.serversTunnel()
}

func (f *facts) serversTunnel() hints.Tunnel {
	for _, s := range f.servers {
		if s.hints.Tunnel != "" {
			return s.hints.Tunnel
		}
	}
	return ""
}

// checkTunnel returns only the first fault, since the cures of two faults could contradict each other.
func (e exam) checkTunnel() []Finding {
	for _, check := range []func(server) []Finding{e.compareTunnel, e.checkNAT, e.checkRouter} {
		for _, s := range e.servers {
			if findings := check(s); len(findings) > 0 {
				return findings
			}
		}
	}

	return e.checkFamilies()
}

// compareTunnel is for a new node. Later it may as well be the server that is wrong.
func (e exam) compareTunnel(s server) []Finding {
	own, theirs := e.tunnel(), s.hints.Tunnel
	if e.hasJoined || theirs == "" || theirs == own {
		return nil
	}

	// On one link, nodes with and without VXLAN reach each other.
	finding := newFinding(Warning, "The tunnel of the server %s is %s, and this node's is %s.", s.name, theirs, own)
	if own == hints.WireGuard || theirs == hints.WireGuard {
		finding.Severity = Problem
	}

	return []Finding{finding.withAdvice(
		"Give this node the server's setting for WireGuard, and its cluster.Config.PodNetwork.VXLAN.")}
}

func (e exam) checkNAT(s server) []Finding {
	seen := s.hints.Client
	if !seen.IsValid() || seen == s.source.WithZone("") || seen == e.nodeAddr() || e.tunnel() == hints.WireGuard {
		return nil
	}

	return []Finding{newFinding(Warning,
		"The server %s sees this machine as %v. Behind NAT, only WireGuard carries the packets of pods.", s.name, seen).
		withAdvice("The servers need WireGuard, and no node may have cluster.Config.PodNetwork.VXLAN. " +
			"Change nothing if that address is a proxy in front of the server.")}
}

func (e exam) checkRouter(s server) []Finding {
	hasTunnel := e.tunnel() == hints.VXLAN || e.tunnel() == hints.WireGuard
	if hasTunnel || !s.source.IsValid() || e.isNeighbour(s.addr.Addr()) {
		return nil
	}

	finding := newFinding(Warning,
		"The server %s is behind a router, and there is no tunnel for the packets of pods.", s.name)
	const unlessRouted = "unless your network routes each node's range of pods"

	switch {
	case s.hints.Tunnel == "":
		finding = newFinding(Warning, "The server %s is behind a router, and has not told its tunnel.", s.name).
			withAdvice("The servers need a tunnel, %s. Behind NAT it must be WireGuard.", unlessRouted)
	case s.hints.Tunnel != hints.NoTunnel:
		finding = finding.withAdvice("Give this node the server's tunnel, which is %s.", s.hints.Tunnel)
	case e.Worker: // a setting of its own would keep it from following its servers
		finding = finding.withAdvice(
			"Set cluster.Config.PodNetwork.VXLAN.Mode to CrossSubnet on the servers, %s.", unlessRouted)
	default:
		finding = finding.withChange("PodNetwork.VXLAN.Mode", "CrossSubnet").
			withAdvice("Make that change on all servers, %s.", unlessRouted)
	}

	return []Finding{finding}
}

// checkFamilies only warns, since a node that stays alone needs no route.
func (e exam) checkFamilies() (findings []Finding) {
	own, isOwn := e.findLink(e.nodeAddr())
	areRangesAssumed := e.Worker && len(e.Node.PodNetwork.Pods) == 0
	if !isOwn || !own.leadsOut || areRangesAssumed || e.tunnel() != hints.NoTunnel {
		return nil
	}

	for _, pods := range e.network.Pods {
		canRoute := func(p netip.Prefix) bool {
			return p.Addr().IsGlobalUnicast() && p.Addr().Is6() == pods.Addr().Is6()
		}
		if !slices.ContainsFunc(own.addrs, canRoute) {
			findings = append(findings, newFinding(Warning,
				"The pods have %v, and %s has no address of that family, so other nodes have no route to them.",
				pods, own.name).withAdvice("Give the machines such addresses, or give the cluster a tunnel."))
		}
	}

	return findings
}
