package scheduler

import (
	"slices"

	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
	"github.com/clusterparts/clusterparts/scheduler/internal/kube"
)

// taintUnschedulable is what a pod must tolerate to go onto a cordoned node, as in Kubernetes.
var taintUnschedulable = Taint{Key: "node.kubernetes.io/unschedulable", Effect: NoSchedule}

// staticFilter implements [engine.StaticFilter]: the filters and scores that do not depend on a node's pods.
type staticFilter struct {
	*Node
	custom func(*Pod, *Node) string // Config.Filter
}

// untoleratedTaint returns the first taint that rules out the node for p, or nil.
func (n staticFilter) untoleratedTaint(p *Pod) *Taint {
	for i := range n.Taints {
		if t := &n.Taints[i]; t.Effect != PreferNoSchedule && !toleratesTaint(p.Tolerations, *t) {
			return t
		}
	}
	return nil
}

func (n staticFilter) matchesSelectorAndAffinity(sp *compiledSpec) bool {
	for k, v := range sp.pod.NodeSelector {
		if got, has := n.Labels[k]; !has || got != v {
			return false
		}
	}
	return n.matchesNodeAffinity(sp)
}

func (n staticFilter) matchesNodeAffinity(sp *compiledSpec) bool {
	return len(sp.required) == 0 || slices.ContainsFunc(sp.required, func(t kube.NodeMatcher) bool {
		return t.Matches(n.Name, n.Labels)
	})
}

// StaticPenalty adds 100 for each untolerated PreferNoSchedule taint, and the weight of each preferred term that
// the node does not match.
func (n staticFilter) StaticPenalty(spec *engine.Spec) (cost int32) {
	sp := compiledSpecOf(spec)
	for _, t := range n.Taints {
		if t.Effect == PreferNoSchedule && !toleratesTaint(sp.pod.Tolerations, t) {
			cost += 100
		}
	}

	for i := range sp.preferred {
		if !sp.preferred[i].Matches(n.Name, n.Labels) {
			cost += sp.pod.PreferNodes[i].Weight
		}
	}

	return cost
}

func (n staticFilter) CheckStatic(sp *engine.Spec) engine.StaticResult {
	return n.checkCompiled(compiledSpecOf(sp))
}

func (n staticFilter) checkCompiled(t *compiledSpec) (s engine.StaticResult) {
	if n.matchesSelectorAndAffinity(t) {
		s |= engine.MatchesAffinity
	}
	if n.untoleratedTaint(&t.pod) == nil {
		s |= engine.ToleratesTaints
	}

	if s == engine.MatchesAffinity|engine.ToleratesTaints &&
		(!n.Unschedulable || toleratesTaint(t.pod.Tolerations, taintUnschedulable)) &&
		(n.custom == nil || n.custom(&t.pod, n.Node) == "") {
		s |= engine.PassesStatic
	}

	return s
}

func (n staticFilter) CheckVolumes(sp *engine.Spec) engine.Refusal {
	return compiledSpecOf(sp).volumes.checkNodeAccess(n)
}

func (n staticFilter) StaticRefusals(sp *engine.Spec) (all []engine.Refusal) {
	t := compiledSpecOf(sp)
	p := &t.pod
	add := func(f Filter, detail string) { all = append(all, engine.Refusal{Filter: string(f), Detail: detail}) }

	other := t.pinned && !slices.ContainsFunc(t.required, func(t kube.NodeMatcher) bool {
		return t.AllowsNodeName(n.Name)
	})

	if other { // kube-scheduler drops such nodes in PreFilter, before any other filter
		add(FilterSelector, "")
	}
	if n.Unschedulable && !toleratesTaint(p.Tolerations, taintUnschedulable) {
		add(FilterCordon, "")
	}

	for _, taint := range n.Taints {
		if taint.Effect != PreferNoSchedule && !toleratesTaint(p.Tolerations, taint) {
			add(FilterTaint, taint.String())
		}
	}

	for _, k := range keysInOrder(p.NodeSelector) {
		if v, has := n.Labels[k]; !has || v != p.NodeSelector[k] {
			add(FilterSelector, k+"="+p.NodeSelector[k])
		}
	}

	if !other && !n.matchesNodeAffinity(t) {
		add(FilterSelector, "")
	}
	if n.custom != nil {
		if why := n.custom(p, n.Node); why != "" {
			add(FilterCustom, why)
		}
	}

	return all
}
