package scheduler

import (
	"slices"

	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// Change describes the changes that may make pending pods schedulable, so that a [Queue] wakes only the pods that can
// benefit. [State.Changed] returns it. The zero value wakes no pod.
type Change struct {
	nodes          []improvedNode
	retries        []PodRef           // pods whose nomination or gang calls for another attempt
	startable      []PodRef           // preemptors that can be bound now
	nominees       int                // the number of nominated pods
	lowestNominee  int32              // the lowest priority of a nominated pod; math.MaxInt32 if there is none
	epoch          uint64             // the engine's AntiAffinityEpoch
	counters       engine.CounterMask // those that may have changed
	clusterChanged bool               // see engine.Events
	state          *State             // consulted for pods that depend on other pods; nil: nothing changed
}

// improvedNode is a node that was added or updated, or on which resources were freed.
type improvedNode struct {
	engine.NodeSnapshot
	seq uint64 // assigned by the Queue
}

// countFitting returns how many pods like the diagnosed one fit after the change, up to limit.
func (c Change) countFitting(d *Diagnosis, limit int) int {
	if !d.dependsOnPods {
		return c.countRoom(d, limit)
	}

	// Most changes concern only their own nodes, and then need no search of the cluster.
	if !c.clusterChanged && c.counters == 0 && c.countRoom(d, 1) == 0 {
		return 0
	}
	return c.state.countPlaceable(d, limit)
}

// countRoom returns for how many pods like the diagnosed one the improved nodes have room, up to limit.
func (c Change) countRoom(d *Diagnosis, limit int) int {
	n := int64(0)
	for i := range c.nodes {
		n += c.nodes[i].CountFitting(d.template.Spec)
		if n >= int64(limit) {
			return limit
		}
	}

	return int(n)
}

// opensOtherNodes reports whether the change can let the diagnosed pod preempt on a node that has not changed itself.
func (c Change) opensOtherNodes(d *Diagnosis) bool {
	if !d.dependsOnPods || d.preemption == "" {
		return false
	}
	if c.clusterChanged && (len(d.template.Spec.Volumes) > 0 || d.quotaNamespace != "") {
		return true
	}
	if c.counters == 0 {
		return false
	}

	c.state.lockForSimulation()
	defer c.state.endSimulation()
	return c.counters&c.state.eng.CountersOf(c.state.refreshTemplate(d.template)) != 0
}

// Changed returns what has changed since the last call, for [Queue.Event]. Call it after Commit too: a new binding can
// satisfy another pod's affinity.
func (s *State) Changed() Change {
	s.lockForSimulation()
	defer s.endSimulation()

	retries := s.takeRetries()
	startable, others := s.listReadyNominees()
	retries = slices.Concat(retries, startable, others)
	if len(retries)+len(s.events.ImprovedNodes) == 0 && !s.events.ClusterChanged {
		return Change{}
	}

	c := Change{state: s, retries: retries, epoch: s.eng.AntiAffinityEpoch(), lowestNominee: s.eng.LowestNominee()}
	c.startable, c.nominees = startable, len(s.eng.NominatedPods)
	c.counters, c.clusterChanged = s.events.Counters, s.events.ClusterChanged
	for _, name := range keysInOrder(s.events.ImprovedNodes) {
		if n := s.eng.Node(name); n != nil && n.Known {
			c.nodes = append(c.nodes, improvedNode{NodeSnapshot: n.Snapshot()})
		}
	}

	clear(s.events.ImprovedNodes)
	s.events.ClusterChanged, s.events.Counters = false, 0
	return c
}

// countPlaceable returns how many more pods like the diagnosed one fit in the cluster, up to limit.
func (s *State) countPlaceable(d *Diagnosis, limit int) int {
	s.lockForSimulation()
	defer s.endSimulation()

	return s.assumeCopies(d, limit)
}

// countOutranking is countPlaceable for pods that may also take the room that is reserved for nominated pods below
// their priority. It returns 0 if there is no such room.
func (s *State) countOutranking(d *Diagnosis, priority int32, limit int) int {
	s.lockForSimulation()
	defer s.endSimulation()

	outranked := s.nominatedBelow(priority)
	if len(outranked) == 0 {
		return 0
	}

	for _, p := range outranked {
		s.assumeNotNominated(p)
	}
	return s.assumeCopies(d, limit)
}

// assumeCopies tentatively places up to limit pods like the diagnosed one, and returns how many are worth an attempt.
func (s *State) assumeCopies(d *Diagnosis, limit int) (n int) {
	for tmpl := s.refreshTemplate(d.template); n < limit && s.eng.ExceededQuota(tmpl) == ""; n++ {
		// Most waiting pods still fit nowhere. To find that out, SelectNode may need a class for each.
		if n == 0 && d.quotaNamespace == "" && !s.eng.FitsSomewhere(tmpl) {
			break
		}

		to, device := s.eng.SelectNode(tmpl)

		// A pod that now passes its quota may preempt, even if no node has room. If it waits again, it wakes the next.
		if to == nil && d.quotaNamespace != "" {
			return n + 1
		}
		if to == nil {
			break
		}
		s.assumePod(nil, tmpl, to, device)
	}

	return n
}

// countPreemptionCandidates returns on how many nodes the diagnosed pod could preempt after a change, up to limit.
// It tries the improved nodes, or all with everywhere.
func (s *State) countPreemptionCandidates(d *Diagnosis, improved []improvedNode, everywhere bool, limit int) (n int) {
	if d.preemption == "" || limit <= 0 || len(improved) == 0 && !everywhere {
		return 0
	}

	s.lockForSimulation()
	defer s.endSimulation()

	tmpl := s.refreshTemplate(d.template)
	var nodes []*engine.Node
	if everywhere {
		nodes = s.eng.Nodes()
		s.clearNominations(&engine.Pod{Template: tmpl}, true)
		if s.eng.IsSpreadClosed(tmpl) {
			return 0
		}
	} else {
		for i := range improved {
			nodes = append(nodes, s.eng.Node(improved[i].Name))
		}
	}

	for _, at := range nodes {
		if at != nil && at.Known && s.eng.CanPreemptOn(tmpl, d.preemption == PreemptWithinBudget, at) {
			n++
		}
		if n == limit {
			break
		}
	}

	return n
}
