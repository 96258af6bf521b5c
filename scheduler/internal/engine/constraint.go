package engine

import (
	"slices"

	"github.com/clusterparts/clusterparts"
)

// Inter-pod constraints (affinity, anti-affinity, topology spread) depend on how many matching pods each node has. A
// podCounter maintains these numbers, and is shared by all specs with the same terms. domainCounts adds them up by
// topology domain.

// PodMatcher selects pods by labels and namespace.
type PodMatcher struct {
	Selector          *clusterparts.Selector // nil matches no pod
	Namespaces        []string               // the pod must be in one of these namespaces,
	NamespaceSelector *clusterparts.Selector // or in a namespace whose labels match
	TopologyKey       string                 // of the constraint; it has no part in the matching
}

// SpreadConstraint is a topology spread constraint.
type SpreadConstraint struct {
	MaxSkew                     int32
	TopologyKey                 string
	Selector                    *clusterparts.Selector
	MinDomains                  int32
	Soft                        bool // ScheduleAnyway
	IgnoreAffinity, HonorTaints bool
}

// podConstraint is one constraint that depends on other pods.
type podConstraint struct {
	kind        constraintKind
	topology    int // index into Engine.topologies
	topologyKey string
	counter     *podCounter // nil: no pod is counted
	spread      *SpreadConstraint
	weight      int64 // for preferredAffinity; negative for anti-affinity
}

type constraintKind uint8

const (
	hardSpread constraintKind = iota
	requiredAffinity
	requiredAntiAffinity // of the pod itself, or of another pod that matches it
	nearGang             // see NearGang
	softSpread
	preferredAffinity
)

func (sp *Spec) usedCounters() []*podCounter {
	l := append(slices.Clone(sp.ownerCounters), sp.members)
	for _, b := range sp.constraints {
		l = append(l, b.counter)
	}
	return slices.DeleteFunc(l, func(c *podCounter) bool { return c == nil })
}

// AddSpread adds a topology spread constraint over the pods of a namespace to sp.
func (e *Engine) AddSpread(sp *Spec, namespace string, t SpreadConstraint) {
	b := podConstraint{kind: hardSpread, spread: &t}
	if t.Soft {
		b.kind = softSpread
	}
	if !t.Selector.Empty() { // an empty selector counts only the incoming pod, as in kube-scheduler 1.37
		b.counter = e.internCounter(podCounter{
			skipTerminating: true,
			matchers:        []PodMatcher{{Selector: t.Selector, Namespaces: []string{namespace}}},
		})
	}

	e.addConstraint(sp, b, t.TopologyKey)
}

// AddAffinity adds required pod affinity to sp: for each topology, the node's domain must have a pod that satisfies all
// matchers.
func (e *Engine) AddAffinity(sp *Spec, match []PodMatcher) {
	for _, m := range match {
		all := e.internCounter(podCounter{matchers: match})
		e.addConstraint(sp, podConstraint{kind: requiredAffinity, counter: all}, m.TopologyKey)
	}
}

// AddAntiAffinity adds required pod anti-affinity to sp. It applies in both directions.
func (e *Engine) AddAntiAffinity(sp *Spec, m PodMatcher) {
	e.addConstraint(sp, podConstraint{
		kind:    requiredAntiAffinity,
		counter: e.internCounter(podCounter{matchers: []PodMatcher{m}}),
	}, m.TopologyKey)
	sp.ownerCounters = append(sp.ownerCounters, e.internCounter(podCounter{
		matchers:     []PodMatcher{m},
		countsOwners: true,
		topology:     e.topologyID(m.TopologyKey),
	}))
}

// AddPreferredAffinity penalizes, by weight, the domains that have no matching pod. A negative weight penalizes the
// others, once for each such pod.
func (e *Engine) AddPreferredAffinity(sp *Spec, m PodMatcher, weight int32) {
	e.addConstraint(sp, podConstraint{
		kind:    preferredAffinity,
		weight:  int64(weight),
		counter: e.internCounter(podCounter{matchers: []PodMatcher{m}}),
	}, m.TopologyKey)
}

func (e *Engine) addConstraint(sp *Spec, b podConstraint, key string) {
	b.topology, b.topologyKey = e.topologyID(key), key
	sp.constraints = append(sp.constraints, b)
	sp.HasPreferences = sp.HasPreferences || b.kind == preferredAffinity || b.kind == softSpread
	sp.CountsOnOthers = sp.CountsOnOthers || b.countsOnOthers()
}

// countsOnOthers reports whether further pods can help to meet a required constraint.
func (b *podConstraint) countsOnOthers() bool {
	return b.kind == hardSpread || b.kind == requiredAffinity
}

// DependsOnOtherPods reports whether inter-pod constraints may apply to a template.
func (e *Engine) DependsOnOtherPods(tmpl Template) bool {
	return len(tmpl.Spec.constraints) > 0 || e.antiAffinityTerms > 0
}
