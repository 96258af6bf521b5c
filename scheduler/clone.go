package scheduler

import (
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// clone returns a deep copy.
func (p Pod) clone() Pod {
	p.Labels, p.Requests, p.NodeSelector = maps.Clone(p.Labels), maps.Clone(p.Requests), maps.Clone(p.NodeSelector)
	p.Unread, p.Gates, p.Claims = slices.Clone(p.Unread), slices.Clone(p.Gates), slices.Clone(p.Claims)
	p.HostPorts, p.Replaces = slices.Clone(p.HostPorts), slices.Clone(p.Replaces)

	p.Tolerations = cloneEach(p.Tolerations, Toleration.clone)
	p.NodeAffinity = cloneEach(p.NodeAffinity, NodeTerm.clone)
	p.PodAffinity = cloneEach(p.PodAffinity, PodTerm.clone)
	p.PodAntiAffinity = cloneEach(p.PodAntiAffinity, PodTerm.clone)
	p.Spread = cloneEach(p.Spread, Spread.clone)
	p.PreferNodes = cloneEach(p.PreferNodes, PreferredNodes.clone)
	p.PreferPods = cloneEach(p.PreferPods, PreferredPods.clone)
	return p
}

func cloneEach[T any](list []T, clone func(T) T) []T {
	list = slices.Clone(list)
	for i := range list {
		list[i] = clone(list[i])
	}
	return list
}

func (t Toleration) clone() Toleration {
	if t.Seconds != nil {
		t.Seconds = new(*t.Seconds)
	}
	return t
}

func (t NodeTerm) clone() NodeTerm {
	return NodeTerm{Labels: cloneEach(t.Labels, cloneRequirement), Names: cloneEach(t.Names, cloneRequirement)}
}

func (t PodTerm) clone() PodTerm {
	t.Selector, t.NamespaceSelector = cloneSelector(t.Selector), cloneSelector(t.NamespaceSelector)
	t.Namespaces = slices.Clone(t.Namespaces)
	return t
}

func (t Spread) clone() Spread {
	t.Selector = cloneSelector(t.Selector)
	return t
}

func (p PreferredNodes) clone() PreferredNodes { return PreferredNodes{p.Weight, p.Term.clone()} }

func (p PreferredPods) clone() PreferredPods { return PreferredPods{p.Weight, p.Term.clone()} }

func cloneRequirement(r clusterparts.Requirement) clusterparts.Requirement {
	r.Values = slices.Clone(r.Values)
	return r
}

// cloneSelector is shallow: a selector's contents are immutable, but its owner can decode another selector into it.
func cloneSelector(s *clusterparts.Selector) *clusterparts.Selector {
	if s == nil {
		return nil
	}
	return new(*s)
}
