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
}

// SpreadConstraint is a topology spread constraint, without its topology key.
type SpreadConstraint struct {
	MaxSkew, MinDomains         int32
	Selector                    *clusterparts.Selector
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
	requiredAntiAffinity
	existingAntiAffinity // a term of another pod that matches this one
	softSpread
	preferredAffinity
)

func (sp *Spec) usedCounters() []*podCounter {
	l := slices.Clone(sp.ownerCounters)
	for _, b := range sp.constraints {
		if b.counter != nil {
			l = append(l, b.counter)
		}
	}
	return l
}

// AddSpread adds a topology spread constraint over the pods of a namespace to sp.
func (e *Engine) AddSpread(sp *Spec, namespace, topology string, t *SpreadConstraint) {
	b := podConstraint{kind: hardSpread, spread: t}
	if t.Soft {
		b.kind = softSpread
	}
	if !t.Selector.Empty() { // an empty selector counts only the incoming pod, as in kube-scheduler 1.37
		b.counter = e.internCounter(podCounter{
			skipTerminating: true,
			matchers:        []PodMatcher{{t.Selector, []string{namespace}, nil}},
		})
	}

	e.addConstraint(sp, b, topology)
}

// AddAffinity adds required pod affinity to sp: for each topology, the node's domain must have a pod that satisfies all
// matchers.
func (e *Engine) AddAffinity(sp *Spec, match []PodMatcher, topologies []string) {
	all := e.internCounter(podCounter{matchers: match})
	for _, t := range topologies {
		e.addConstraint(sp, podConstraint{kind: requiredAffinity, counter: all}, t)
	}
}

// AddAntiAffinity adds required pod anti-affinity to sp. It applies in both directions.
func (e *Engine) AddAntiAffinity(sp *Spec, m PodMatcher, topology string) {
	e.addConstraint(sp, podConstraint{
		kind:    requiredAntiAffinity,
		counter: e.internCounter(podCounter{matchers: []PodMatcher{m}}),
	}, topology)
	sp.ownerCounters = append(sp.ownerCounters, e.internCounter(podCounter{
		matchers:     []PodMatcher{m},
		countsOwners: true,
		topology:     e.topologyID(topology),
		topologyKey:  topology,
	}))
}

// AddPreferredAffinity penalizes, by weight, the domains that have no matching pod. A negative weight penalizes the
// others, once for each such pod.
func (e *Engine) AddPreferredAffinity(sp *Spec, m PodMatcher, topology string, weight int32) {
	e.addConstraint(sp, podConstraint{
		kind:    preferredAffinity,
		weight:  int64(weight),
		counter: e.internCounter(podCounter{matchers: []PodMatcher{m}}),
	}, topology)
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
