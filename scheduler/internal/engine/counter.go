package engine

import (
	"maps"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts"
)

// podCounter counts pods on each node: either the pods that satisfy all matchers or, with countsOwners, the pods that
// declare the matcher as an anti-affinity term.
type podCounter struct {
	id              int32 // never reused
	refs            int   // specs with pods that use it; at 0 it may be dropped
	matchers        []PodMatcher
	countsOwners    bool
	skipTerminating bool // terminating pods are not counted
	topology        int  // with countsOwners: the ID of the term's topology
	topologyKey     string
}

// internCounter returns the shared counter that equals c. A new counter starts with the existing pods counted.
func (e *Engine) internCounter(c podCounter) *podCounter {
	var b KeyBuilder
	b.AddInts(BoolToInt(c.countsOwners), BoolToInt(c.skipTerminating), int64(c.topology), int64(len(c.matchers)))
	for _, m := range c.matchers {
		b.AddStrings(m.Selector.String(), m.NamespaceSelector.String(), strconv.Itoa(len(m.Namespaces)))
		b.AddStrings(m.Namespaces...)
	}

	if o := e.counters[string(b)]; o != nil {
		return o
	}

	e.lastCounterID++
	c.id = e.lastCounterID
	e.counters[string(b)] = &c
	e.unusedCounters++ // until RetainTemplate
	if !c.countsOwners {
		e.countExistingPods(&c)
	}

	return &c
}

// countExistingPods initializes a new counter.
func (e *Engine) countExistingPods(c *podCounter) {
	some, u := false, e.usersOf(e.rarestLabel(c))
	u.counters = append(u.counters, c)
	for _, ls := range u.sets {
		if !ls.released && e.countsLabelSet(c, ls) {
			ls.counters = append(ls.counters, c)
			some = true
		}
	}

	if !some {
		return
	}

	for _, n := range e.nodes {
		for _, p := range n.Pods {
			if l := p.Labels.counters; len(l) > 0 && l[len(l)-1] == c && !(c.skipTerminating && p.Terminating) {
				n.addPodCount(c.id, 1)
			}
		}
	}
}

// countsLabelSet reports whether c counts pods with these labels.
func (e *Engine) countsLabelSet(c *podCounter, ls *LabelSet) bool {
	return !c.countsOwners && e.matchesAllTerms(c, ls)
}

func (e *Engine) matchesAllTerms(c *podCounter, ls *LabelSet) bool {
	for i := range c.matchers {
		if !e.matchesTerm(&c.matchers[i], ls) {
			return false
		}
	}
	return true
}

func (e *Engine) matchesTerm(m *PodMatcher, ls *LabelSet) bool {
	in := slices.Contains(m.Namespaces, ls.Namespace) ||
		m.NamespaceSelector != nil && m.NamespaceSelector.Matches(e.effectiveNamespaceLabels(ls.Namespace))
	return in && m.Selector.Matches(ls.Labels)
}

// effectiveNamespaceLabels returns a namespace's labels. A namespace that was never set has only its name label.
func (e *Engine) effectiveNamespaceLabels(name string) clusterparts.Labels {
	if l, ok := e.namespaces[name]; ok {
		return l
	}
	return clusterparts.Labels{clusterparts.LabelNamespaceName: name}
}

// dropUnusedCounters removes the counters that no spec refers to.
func (e *Engine) dropUnusedCounters() {
	idle := func(c *podCounter) bool { return c.refs == 0 }
	gone := map[int32]bool{}
	maps.DeleteFunc(e.counters, func(_ string, c *podCounter) bool {
		gone[c.id] = idle(c)
		return idle(c)
	})

	for _, ls := range e.labelSets {
		ls.counters = slices.DeleteFunc(ls.counters, idle)
	}

	for label, u := range e.byLabel {
		u.counters = slices.DeleteFunc(u.counters, idle)
		e.dropUnusedLabel(label, u)
	}

	for _, n := range e.nodes {
		n.podCounts = slices.DeleteFunc(n.podCounts, func(t podCount) bool { return gone[t.counter] })
	}

	e.unusedCounters = 0
}

// counterMask is a Bloom filter of counter IDs, with one bit for each.
type counterMask uint64

const allCounters = ^counterMask(0)

func maskOfCounter(id int32) counterMask { return 1 << (id & 63) }

// podCount is the value of one podCounter on one node.
type podCount struct{ counter, n int32 }

func (n *Node) podCountOf(c int32) int32 {
	if i, ok := n.findPodCount(c); ok {
		return n.podCounts[i].n
	}
	return 0
}

func (n *Node) findPodCount(c int32) (int, bool) {
	return slices.BinarySearchFunc(n.podCounts, c, func(t podCount, c int32) int { return int(t.counter - c) })
}

func (n *Node) addPodCount(c, delta int32) {
	n.changedCounters |= maskOfCounter(c)
	i, ok := n.findPodCount(c)
	if !ok {
		n.podCounts = slices.Insert(n.podCounts, i, podCount{c, 0})
	}
	n.podCounts[i].n += delta
	if n.podCounts[i].n == 0 {
		n.podCounts = slices.Delete(n.podCounts, i, i+1)
	}
}

// SetNamespaceLabels sets a namespace's labels, or removes them if labels is nil, and recounts its pods. It returns the
// old labels.
func (e *Engine) SetNamespaceLabels(name string, labels clusterparts.Labels) (old clusterparts.Labels) {
	old = e.namespaces[name]
	recount := func(delta int32) {
		for _, n := range e.nodes {
			for _, p := range n.Pods {
				if p.Labels.Namespace != name {
					continue
				}
				for _, c := range p.Labels.counters {
					if !c.skipTerminating || !p.Terminating {
						n.addPodCount(c.id, delta)
					}
				}
			}
		}
	}

	recount(-1)
	if labels == nil {
		delete(e.namespaces, name)
	} else {
		e.namespaces[name] = labels
	}

	for _, ls := range e.labelSets {
		if ls.Namespace == name {
			e.assignCounters(ls)
		}
	}

	recount(1)
	e.layoutGeneration++
	e.antiAffinityEpoch++
	e.Events.ClusterChanged = true
	return old
}

// NamespaceLabels returns a namespace's labels, or nil if they were not set.
func (e *Engine) NamespaceLabels(name string) clusterparts.Labels { return e.namespaces[name] }
