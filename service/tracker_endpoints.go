package service

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// labelHeadless marks the slices of a service without VIP, as Kubernetes does.
const labelHeadless = "service.kubernetes.io/headless"

// desiredEndpoint returns the endpoint of pod p in one family, with its resolved ports; ok is false if there is none.
// As in Kubernetes' reconciler, every unfinished pod with an address is included, even a terminating one. Consumers
// choose by the conditions.
func (v *service) desiredEndpoint(t *Tracker, p *pod, ipv6 bool) (e clusterparts.Endpoint, ports portSet, ok bool) {
	a := p.addrs[boolToInt(ipv6)]
	if !v.hasSelector || p.finished || !a.IsValid() || !(v.anyFamily || v.family[boolToInt(ipv6)]) || !v.selectsPod(p) {
		return e, ports, false
	}
	if v.anyFamily && v.FamilyPolicy == clusterparts.SingleStack && ipv6 != p.ipv6First {
		return e, ports, false
	}

	known := p.node != nil && p.node.known
	if t.cfg.NeedNode && !known && !v.PublishNotReady {
		return e, ports, false
	}

	ports = v.ports
	if v.hasNamedPorts {
		ports = resolvePorts(v.Ports, p)
	}

	return v.endpointOf(p, ipv6), ports, true
}

// endpointOf is for a pod that desiredEndpoint accepts.
func (v *service) endpointOf(p *pod, ipv6 bool) clusterparts.Endpoint {
	e := clusterparts.Endpoint{
		Addr:        p.addrs[boolToInt(ipv6)],
		Node:        p.nodeName(),
		Pod:         p.name,
		Serving:     p.ready,
		Terminating: p.terminating,
		// A terminating pod is never ready, unless the service publishes pods that are not ready.
		Ready: v.PublishNotReady || p.ready && !p.terminating,
	}
	if n := p.names; n != nil && n.subdomain == v.Name {
		e.Hostname = n.hostname
	}

	if p.node != nil {
		e.Zone = p.node.zone
	}

	if v.topologyMode {
		if e.Ready && v.zonePlans != nil {
			e.ForZones = v.zonePlans[boolToInt(ipv6)].hintFor(p)
		}
	} else if e.Ready && p.node != nil { // only ready endpoints get hints (KEP-3015)
		switch v.Distribution {
		case clusterparts.PreferSameNode:
			e.ForNodes, e.ForZones = p.node.nodeHint, p.node.zoneHint
		case clusterparts.PreferSameZone:
			e.ForZones = p.node.zoneHint
		}
	}

	return e
}

// familiesOf returns the families in which a service has endpoints: those that it names, or else those of its VIPs. If
// it has neither, any is true and the pods' addresses decide.
func familiesOf(s *clusterparts.Service) (family [2]bool, any bool) {
	for _, f := range s.Families {
		family[boolToInt(f == clusterparts.IPv6)] = true
	}
	if len(s.Families) == 0 {
		for _, a := range s.VIPs {
			family[boolToInt(a.Is6())] = true
		}
	}
	return family, !family[0] && !family[1]
}

func sameEndpoint(a, b *clusterparts.Endpoint) bool {
	return a.Addr == b.Addr && a.Hostname == b.Hostname && a.Node == b.Node && a.Zone == b.Zone && a.Pod == b.Pod &&
		a.Ready == b.Ready && a.Serving == b.Serving && a.Terminating == b.Terminating && a.Weight == b.Weight &&
		slices.Equal(a.ForNodes, b.ForNodes) && slices.Equal(a.ForZones, b.ForZones)
}

// isUnchanged reports whether new equals p in all fields that the tracker uses.
func (p *pod) isUnchanged(new *clusterparts.Pod) bool {
	addrs, ipv6First := addrsByFamily(new.Addrs)
	return p.names.areThoseOf(new) && p.nodeName() == new.Node && p.ready == new.Ready &&
		p.terminating == new.Terminating && p.finished == new.Finished &&
		p.addrs == addrs && p.ipv6First == ipv6First && p.hasExactLabels(new.Labels)
}

// copyFields copies everything except the labels and the node.
func (p *pod) copyFields(new *clusterparts.Pod) {
	p.addrs, p.ipv6First = addrsByFamily(new.Addrs)
	p.ready, p.terminating, p.finished = new.Ready, new.Terminating, new.Finished
	switch last := &p.namespace.lastNames; {
	case p.names.areThoseOf(new):
	case (*last).areThoseOf(new):
		p.names = *last
	default:
		p.names = (&podNames{new.Hostname, new.Subdomain, slices.Clone(new.Ports)})
		if p.names.isEmpty() {
			p.names = nil
		}
		*last = p.names
	}
}

// areThoseOf takes nil for empty.
func (n *podNames) areThoseOf(p *clusterparts.Pod) bool {
	if n == nil {
		n = &podNames{}
	}
	return n.hostname == p.Hostname && n.subdomain == p.Subdomain && slices.Equal(n.ports, p.Ports)
}

func (n *podNames) isEmpty() bool { return n.hostname == "" && n.subdomain == "" && len(n.ports) == 0 }

func (p *pod) containerPorts() []clusterparts.PodPort {
	if p.names == nil {
		return nil
	}
	return p.names.ports
}

func (p *pod) nodeName() string {
	if p.node == nil {
		return ""
	}
	return p.node.name
}

// hasExactLabels reports whether p has these labels and no others.
func (p *pod) hasExactLabels(all clusterparts.Labels) bool {
	for _, l := range p.labels {
		if v, has := all[l.key]; !has || v != l.value {
			return false
		}
	}
	return len(p.labels) == len(all)
}

// addrsByFamily indexes addresses, at most one of each family, by family.
func addrsByFamily(addrs []netip.Addr) (of [2]netip.Addr, ipv6First bool) {
	for _, a := range addrs {
		of[boolToInt(a.Is6())] = a
	}
	return of, len(addrs) > 0 && addrs[0].Is6()
}

func cloneService(s clusterparts.Service) clusterparts.Service {
	s.Labels, s.Annotations, s.Selector = maps.Clone(s.Labels), maps.Clone(s.Annotations), maps.Clone(s.Selector)
	s.VIPs, s.ExternalIPs, s.LoadBalancerIPs =
		slices.Clone(s.VIPs), slices.Clone(s.ExternalIPs), slices.Clone(s.LoadBalancerIPs)
	s.SourceRanges, s.Ports, s.Families = slices.Clone(s.SourceRanges), slices.Clone(s.Ports), slices.Clone(s.Families)
	s.Slices = nil
	return s
}

func cloneSlice(s clusterparts.EndpointSlice) *clusterparts.EndpointSlice {
	s.Labels, s.Ports, s.Endpoints = maps.Clone(s.Labels), slices.Clone(s.Ports), slices.Clone(s.Endpoints)
	for i := range s.Endpoints {
		e := &s.Endpoints[i]
		e.ForNodes, e.ForZones = slices.Clone(e.ForNodes), slices.Clone(e.ForZones)
	}
	return &s
}
