package engine

import (
	"maps"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts"
)

// podCounter counts pods on each node: either the pods that satisfy all matchers or, with countsOwners, the pods that
// declare the matcher as an anti-affinity term, or the running members of a gang.
type podCounter struct {
	id              int32 // never reused
	refs            int   // specs with pods that use it; at 0 it may be dropped
	matchers        []PodMatcher
	gang            string
	countsOwners    bool
	skipTerminating bool               // terminating pods are not counted
	topology        int                // with countsOwners: the ID of the term's topology
	nodes           []*Node            // those on which it is not 0
	reservedNodes   map[*Node]struct{} // at least those with a nominated pod that it would count
}

// concernedNodes yields all nodes with pods that c counts or would count, some of them twice.
func (c *podCounter) concernedNodes(yield func(*Node) bool) {
	for _, n := range c.nodes {
		if !yield(n) {
			return
		}
	}

	for n := range c.reservedNodes {
		if len(n.nominated) == 0 {
			delete(c.reservedNodes, n)
		} else if !yield(n) {
			return
		}
	}
}

// noteNomination adds a pod's nominated node to the reservedNodes of the counters that would count the pod.
func (e *Engine) noteNomination(p *Pod) {
	for _, counters := range [][]*podCounter{p.Labels.counters, p.Spec.ownerCounters} {
		for _, c := range counters {
			if c.reservedNodes == nil {
				c.reservedNodes = map[*Node]struct{}{}
			}

			// Nobody may ever read this counter's nodes, and those that were deleted must not stay in memory.
			if len(c.reservedNodes) > 2*len(e.NominatedPods) {
				maps.DeleteFunc(c.reservedNodes, func(n *Node, _ struct{}) bool { return len(n.nominated) == 0 })
			}
			c.reservedNodes[e.nodes[p.Nominated]] = struct{}{}
		}
	}
}

// noteAllNominations must be called when counters begin to match existing label sets.
func (e *Engine) noteAllNominations() {
	for p := range e.NominatedPods {
		e.noteNomination(p)
	}
}

// internCounter returns the shared counter that equals c. A new counter starts with the existing pods counted.
func (e *Engine) internCounter(c podCounter) *podCounter {
	var b KeyBuilder
	b.AddInts(BoolToInt(c.countsOwners), BoolToInt(c.skipTerminating), int64(c.topology), int64(len(c.matchers)))
	b.AddStrings(c.gang)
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
	if c.gang == "" {  // a gang's counter is older than its first pod, and reads no labels
		u := e.usersOf(e.rarestLabel(&c))
		u.counters = append(u.counters, &c)
		e.countExistingPods(&c, u.sets)
	}
	return &c
}

// countExistingPods initializes a new counter, which can match only these label sets.
func (e *Engine) countExistingPods(c *podCounter, sets []*LabelSet) {
	some := false
	for _, ls := range sets {
		if !ls.released && e.countsLabelSet(c, ls) {
			ls.counters = append(ls.counters, c)
			some = true
		}
	}

	if !some {
		return
	}

	e.noteAllNominations()
	for _, n := range e.nodes {
		for _, p := range n.Pods {
			if l := p.Labels.counters; len(l) > 0 && l[len(l)-1] == c && !(c.skipTerminating && p.Terminating) {
				n.addPodCount(c, 1)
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
		if idle(c) {
			gone[c.id], c.nodes = true, nil
		}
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

// CounterMask is a Bloom filter of counter IDs, with one bit for each.
type CounterMask uint64

// AllCounters stands for a change that may concern any counter.
const AllCounters = ^CounterMask(0)

func maskOfCounter(id int32) CounterMask { return 1 << (id & 63) }

// CountersOf returns the counters that can decide whether a pod of the template fits: those of its constraints, of the
// anti-affinity terms that it has or matches, and of the preemptors' constraints that count it.
func (e *Engine) CountersOf(tmpl Template) (mask CounterMask) {
	for _, constraints := range [][]podConstraint{tmpl.Spec.constraints, e.matchingAntiAffinity(tmpl.Labels)} {
		for _, b := range constraints {
			if b.counter != nil {
				mask |= maskOfCounter(b.counter.id)
			}
		}
	}

	for _, counters := range [][]*podCounter{tmpl.Labels.counters, tmpl.Spec.ownerCounters} {
		for _, c := range counters {
			mask |= maskOfCounter(c.id)
		}
	}
	return mask
}

// podCount is the value of one podCounter on one node.
type podCount struct {
	counter, n int32
	index      int32 // of the node in the counter's nodes
}

func (n *Node) podCountOf(c int32) int32 {
	if i, ok := n.findPodCount(c); ok {
		return n.podCounts[i].n
	}
	return 0
}

func (n *Node) findPodCount(c int32) (int, bool) {
	return slices.BinarySearchFunc(n.podCounts, c, func(t podCount, c int32) int { return int(t.counter - c) })
}

func (n *Node) addPodCount(c *podCounter, delta int32) {
	n.changedCounters |= maskOfCounter(c.id)
	i, ok := n.findPodCount(c.id)
	if !ok {
		n.podCounts = slices.Insert(n.podCounts, i, podCount{counter: c.id, index: int32(len(c.nodes))})
		c.nodes = append(c.nodes, n)
	}

	n.podCounts[i].n += delta
	if n.podCounts[i].n == 0 {
		c.removeNode(n.podCounts[i].index)
		n.podCounts = slices.Delete(n.podCounts, i, i+1)
	}
}

// removeNode moves the last of c.nodes into the place of another.
func (c *podCounter) removeNode(index int32) {
	last := len(c.nodes) - 1
	moved := c.nodes[last]
	i, _ := moved.findPodCount(c.id)
	moved.podCounts[i].index, c.nodes[index] = index, moved
	c.nodes = slices.Delete(c.nodes, last, last+1)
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
						n.addPodCount(c, delta)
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
	e.noteAllNominations()
	e.layoutGeneration++
	e.antiAffinityEpoch++
	e.Events.ClusterChanged, e.Events.Counters = true, AllCounters
	return old
}

// NamespaceLabels returns a namespace's labels, or nil if they were not set.
func (e *Engine) NamespaceLabels(name string) clusterparts.Labels { return e.namespaces[name] }
