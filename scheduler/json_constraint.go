package scheduler

import (
	"slices"

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler/internal/kube"
)

// decodeConstraints reads a pod's scheduling constraints with the API server's defaulting: matchLabelKeys are merged
// into selectors, and the ports of a hostNetwork pod become host ports.
func decodeConstraints(s *kube.PodSpec, p *Pod, l *[]manifest.Fault) {
	for _, g := range s.SchedulingGates {
		p.Gates = append(p.Gates, g.Name)
	}

	if a := s.Affinity; a != nil {
		decodeAffinity(a, p, l)
	}

	for i, c := range s.TopologySpreadConstraints {
		path := elementPath(pathSpread, i)
		t := Spread{
			MaxSkew:     c.MaxSkew,
			TopologyKey: c.TopologyKey,
			Selector:    kube.MergeLabelKeys(c.LabelSelector, p.Labels, c.MatchLabelKeys, nil),
		}

		t.Soft = kube.ParseEither(path+".whenUnsatisfiable", c.WhenUnsatisfiable, "ScheduleAnyway", "DoNotSchedule", l)
		t.IgnoreAffinity = c.NodeAffinityPolicy != "" &&
			kube.ParseEither(path+".nodeAffinityPolicy", c.NodeAffinityPolicy, "Ignore", "Honor", l)
		t.HonorTaints = c.NodeTaintsPolicy != "" &&
			kube.ParseEither(path+".nodeTaintsPolicy", c.NodeTaintsPolicy, "Honor", "Ignore", l)
		if c.MinDomains != nil {
			t.MinDomains = *c.MinDomains
			if t.MinDomains == 0 {
				t.MinDomains = -1 // so that Validate rejects it
			}
		}

		p.Spread = append(p.Spread, t)
	}

	for _, h := range s.HostPorts(l) {
		if port := HostPort(h).withDefaults(); !slices.Contains(p.HostPorts, port) {
			p.HostPorts = append(p.HostPorts, port)
		}
	}
}

func decodeAffinity(a *kube.Affinity, p *Pod, l *[]manifest.Fault) {
	if n := a.NodeAffinity; n != nil {
		if n.Required != nil {
			if len(n.Required.NodeSelectorTerms) == 0 {
				*l = append(*l, manifest.Fault{Path: pathNodeAffinity, Reason: "required"})
			}
			for _, t := range n.Required.NodeSelectorTerms {
				p.NodeAffinity = append(p.NodeAffinity, NodeTerm(t))
			}
		}

		for _, t := range n.Preferred {
			p.PreferNodes = append(p.PreferNodes, PreferredNodes{t.Weight, NodeTerm(t.Preference)})
		}
	}

	term := func(t kube.PodTerm) PodTerm {
		return PodTerm{
			kube.MergeLabelKeys(t.LabelSelector, p.Labels, t.MatchLabelKeys, t.MismatchLabelKeys),
			t.Namespaces,
			t.NamespaceSelector,
			t.TopologyKey,
		}
	}

	if n := a.PodAffinity; n != nil {
		for _, t := range n.Required {
			p.PodAffinity = append(p.PodAffinity, term(t))
		}
		for _, t := range n.Preferred {
			p.PreferPods = append(p.PreferPods, PreferredPods{t.Weight, term(t.PodAffinityTerm)})
		}
	}

	if n := a.PodAntiAffinity; n != nil {
		for _, t := range n.Required {
			p.PodAntiAffinity = append(p.PodAntiAffinity, term(t))
		}
		for _, t := range n.Preferred {
			p.PreferPods = append(p.PreferPods, PreferredPods{-t.Weight, term(t.PodAffinityTerm)})
		}
	}
}

// encodeConstraints is the inverse of decodeConstraints.
func encodeConstraints(s *kube.PodSpec, p *Pod) {
	for _, g := range p.Gates {
		s.SchedulingGates = append(s.SchedulingGates, kube.SchedulingGate{Name: g})
	}

	for _, h := range p.HostPorts {
		port := kube.ContainerPort{Port: h.Port, HostPort: h.Port, Protocol: string(h.Protocol)}
		if h.IP.IsValid() {
			port.HostIP = h.IP.String()
		}
		s.Containers[0].Ports = append(s.Containers[0].Ports, port)
	}

	for _, t := range p.Spread {
		s.TopologySpreadConstraints = append(s.TopologySpreadConstraints, encodeSpread(t))
	}

	a := kube.Affinity{NodeAffinity: encodeNodeAffinity(p)}
	a.PodAffinity, a.PodAntiAffinity = encodePodAffinity(p)
	if a != (kube.Affinity{}) {
		s.Affinity = &a
	}
}

func encodeSpread(t Spread) kube.Spread {
	c := kube.Spread{
		MaxSkew:           t.MaxSkew,
		TopologyKey:       t.TopologyKey,
		WhenUnsatisfiable: "DoNotSchedule",
		LabelSelector:     t.Selector,
	}

	if t.Soft {
		c.WhenUnsatisfiable = "ScheduleAnyway"
	}
	if t.MinDomains > 0 {
		c.MinDomains = &t.MinDomains
	}
	if t.IgnoreAffinity {
		c.NodeAffinityPolicy = "Ignore"
	}
	if t.HonorTaints {
		c.NodeTaintsPolicy = "Honor"
	}

	return c
}

// encodeNodeAffinity returns nil if the pod has no node affinity.
func encodeNodeAffinity(p *Pod) *kube.NodeAffinity {
	if len(p.NodeAffinity) == 0 && len(p.PreferNodes) == 0 {
		return nil
	}

	var node kube.NodeAffinity
	for _, t := range p.NodeAffinity {
		if node.Required == nil {
			node.Required = &kube.NodeTerms{}
		}
		node.Required.NodeSelectorTerms = append(node.Required.NodeSelectorTerms, kube.NodeTerm(t))
	}

	for _, t := range p.PreferNodes {
		preferred := kube.PreferredNodes{Weight: t.Weight, Preference: kube.NodeTerm(t.Term)}
		node.Preferred = append(node.Preferred, preferred)
	}

	return &node
}

// encodePodAffinity returns the pod's affinity and anti-affinity, each nil if it has no terms.
func encodePodAffinity(p *Pod) (affinity, antiAffinity *kube.PodAffinity) {
	term := func(t PodTerm) kube.PodTerm {
		return kube.PodTerm{
			LabelSelector:     t.Selector,
			Namespaces:        t.Namespaces,
			TopologyKey:       t.TopologyKey,
			NamespaceSelector: t.NamespaceSelector,
		}
	}

	var near, apart kube.PodAffinity
	for _, t := range p.PodAffinity {
		near.Required = append(near.Required, term(t))
	}
	for _, t := range p.PodAntiAffinity {
		apart.Required = append(apart.Required, term(t))
	}

	// The sign of a preference's weight tells affinity from anti-affinity.
	for _, t := range p.PreferPods {
		if t.Weight > 0 {
			near.Preferred = append(near.Preferred, kube.PreferredPods{Weight: t.Weight, PodAffinityTerm: term(t.Term)})
		} else {
			apart.Preferred = append(apart.Preferred, kube.PreferredPods{
				Weight:          -t.Weight,
				PodAffinityTerm: term(t.Term),
			})
		}
	}

	if near.Required != nil || near.Preferred != nil {
		affinity = &near
	}
	if apart.Required != nil || apart.Preferred != nil {
		antiAffinity = &apart
	}

	return affinity, antiAffinity
}
