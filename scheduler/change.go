package scheduler

import (
	"slices"

	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// Change describes the changes that may make pending pods schedulable, so that a [Queue] wakes only the pods that can
// benefit. [State.Changed] returns it. The zero value wakes no pod.
type Change struct {
	nodes          []string           // those that were added or updated, or on which resources were freed
	retries        []PodRef           // pods whose nomination or gang calls for another attempt
	startable      []PodRef           // preemptors that can be bound now
	epoch          uint64             // the engine's AntiAffinityEpoch
	counters       engine.CounterMask // those that may have changed
	clusterChanged bool               // see engine.Events
	state          *State             // nil: nothing changed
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

	c := Change{state: s, retries: retries, startable: startable, epoch: s.eng.AntiAffinityEpoch()}
	c.counters, c.clusterChanged = s.events.Counters, s.events.ClusterChanged
	c.nodes = keysInOrder(s.events.ImprovedNodes)
	s.events = engine.Events{} // a cleared map would keep its size, and with it the cost of each later walk
	return c
}

// listImprovedNodes returns those of the change's nodes that exist. Like all methods of Change, it requires
// lockForSimulation.
func (c Change) listImprovedNodes() (nodes []*engine.Node) {
	for _, name := range c.nodes {
		if n := c.state.eng.Node(name); n != nil && n.Known {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// countHelped returns how many pods of a group are worth an attempt after the change. So many were woken earlier, and
// have not been tried yet.
func (c Change) countHelped(g *unschedulableGroup, improved []*engine.Node, wakeups int) int {
	s, d, waiting := c.state, &g.diagnosis, len(g.pods.items)
	switch {
	case s.isStillRefused(d):
		return 0
	case d.state == nil:
		return waiting
	}

	first := g.pods.items[0]
	n := countRoom(d, improved, waiting+wakeups)
	if d.dependsOnPods {
		// Most changes concern only their own nodes, and then need no search of the cluster.
		if n > 0 || c.clusterChanged || c.counters != 0 {
			n = s.countPlaceable(d, first, waiting+wakeups)
		}
		n = max(n-wakeups, 0) // pods woken earlier will use part of the room
	}
	if n < waiting {
		n = max(n, s.countOutranking(d, first, waiting))
	}
	if n >= waiting || d.preemption == "" {
		return n
	}

	// A spread may close all nodes after a few replicas. Each success is a change that wakes more, so their number
	// doubles while they succeed.
	limit := waiting
	if d.preemptsInTurn {
		limit = min(limit, len(s.eng.NominatedPods)+1-wakeups)
	}

	// Once those have taken the free room, one more may be able to preempt on each node.
	return n + s.countPreemptionCandidates(d, improved, g.hasOtherTerms || c.opensOtherNodes(d), limit)
}

// countRoom returns for how many pods like the diagnosed one the nodes have room. It stops counting at limit.
func countRoom(d *Diagnosis, nodes []*engine.Node, limit int) (room int) {
	for i := 0; i < len(nodes) && room < limit; i++ {
		room += int(min(nodes[i].CountFitting(d.template.Spec), int64(limit)))
	}
	return room
}

// opensOtherNodes reports whether the change can let the diagnosed pod preempt on a node that has not changed itself.
func (c Change) opensOtherNodes(d *Diagnosis) bool {
	if c.clusterChanged && (len(d.template.Spec.Volumes) > 0 || d.quotaNamespace != "") {
		return true
	}
	return d.dependsOnPods && c.counters != 0 &&
		c.counters&c.state.eng.CountersOf(c.state.refreshTemplate(d.template)) != 0
}

// isOutdated reports whether a pod that has just failed is worth another attempt, because of the other pods of its plan
// or, with hasChanged, a change during the attempt.
func (d *Diagnosis) isOutdated(e *queuedPod, hasChanged bool) bool {
	s := d.state
	if s == nil {
		return hasChanged
	}

	s.lockForSimulation()
	defer s.endSimulation()
	return (hasChanged || d.dependsOnPods) && s.countPlaceable(d, e, 1) > 0 || s.countOutranking(d, e, 1) > 0 ||
		hasChanged && d.preemption != "" && s.countPreemptionCandidates(d, nil, true, 1) > 0
}

// countOutranking is countPlaceable for pods that may also take the room that is reserved for nominated pods below
// their priority. It returns 0 if there is no such room.
func (s *State) countOutranking(d *Diagnosis, first *queuedPod, limit int) int {
	if s.eng.LowestNominee() >= first.priority {
		return 0
	}

	defer s.rollbackTo(s.savepoint())
	s.clearNominationsBelow(first.priority)
	return s.countPlaceable(d, first, limit)
}

// countPlaceable returns how many more pods like the diagnosed one are worth an attempt, up to limit. first is
// the one that would be tried first.
func (s *State) countPlaceable(d *Diagnosis, first *queuedPod, limit int) (n int) {
	defer s.rollbackTo(s.savepoint())

	// Its own nomination would use up its quota, and tie it to a domain by its affinity to itself.
	if p := s.lookupPod(first.ref); p != nil {
		s.assumeNotNominated(p)
	}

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
// It tries the given nodes, or all with everywhere.
func (s *State) countPreemptionCandidates(d *Diagnosis, nodes []*engine.Node, everywhere bool, limit int) (n int) {
	if limit <= 0 || len(nodes) == 0 && !everywhere {
		return 0
	}

	defer s.rollbackTo(s.savepoint())
	tmpl := s.refreshTemplate(d.template)
	if everywhere {
		nodes = s.eng.Nodes()
		s.clearNominationsBelow(tmpl.Spec.Priority)
		if s.eng.IsSpreadClosed(tmpl) {
			return 0
		}
	}

	for i := 0; i < len(nodes) && n < limit; i++ {
		if s.eng.CanPreemptOn(tmpl, d.preemption == PreemptWithinBudget, nodes[i]) {
			n++
		}
	}
	return n
}
