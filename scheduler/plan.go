package scheduler

import (
	"cmp"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// Placement assigns a pod to a node.
type Placement struct {
	Pod    PodRef
	Node   string
	Device int32 // the device for the pod's Share; 0 if it has none
}

// PlanOptions configure one call of [State.Plan].
type PlanOptions struct {
	// Preempt lets unschedulable pods evict pods of lower priority. Default: no preemption.
	Preempt Preemption

	// EvictIncompleteGangs evicts the running members of a gang that is below its minimum, if its pending members are
	// enough but do not fit. Disruption budgets are respected, except with PreemptLower. Default: only with Preempt.
	EvictIncompleteGangs bool

	// Now is the current time, for Config.NominateFor. If it is zero, nominations do not time out.
	Now time.Time
}

// Plan is a proposal for pending pods; it has no effect until [State.Commit]. Only the State that made it, or a State
// related to it by Fork, can commit it. A Plan constructed by the caller cannot be committed.
type Plan struct {
	Version  uint64               // the State's version when the plan was made
	Bind     []Placement          // in the order in which they were chosen
	Evict    []Eviction           // victims; their preemptors stay pending until the victims are gone
	Nominate []Placement          // the nominated nodes of those preemptors
	Release  []Placement          // earlier nominations that cannot be used, also of pods that were not to be planned
	Volumes  []VolumeChoice       // bindings for WaitForFirstConsumer claims
	Unplaced map[PodRef]Diagnosis // why the other pods stay pending

	state *State // the State that made it
	id    uint64
	now   int64
}

// Plan chooses nodes for the given pods, or for all pending pods if pods is nil. Higher priorities go first; pods of
// equal priority keep the given order (for nil, by namespace and name). Pods that are not pending are skipped. The
// plan also releases each earlier plan's nomination that its pod or gang can no longer use. The State does not
// change until [State.Commit].
func (s *State) Plan(pods []PodRef, opts PlanOptions) Plan {
	s.lockForSimulation()
	defer s.mu.Unlock() // not endSimulation: the plan stays applied, for Commit

	clear(s.simulatedEvents.ImprovedNodes)
	s.simulatedEvents.ClusterChanged = false
	s.lastPlanID++
	plan := Plan{Version: s.changeCount, Unplaced: map[PodRef]Diagnosis{}, state: s, id: s.lastPlanID}
	if opts.Preempt != PreemptLower && opts.Preempt != PreemptWithinBudget {
		opts.Preempt = ""
	}
	if !opts.Now.IsZero() {
		plan.now = opts.Now.UnixNano()
	}

	s.planReleases(&plan, opts)

	gangs := map[string]bool{}
	for _, p := range s.pendingPods(pods) {
		if key := gangKeyOf(p); key != "" {
			if !gangs[key] {
				gangs[key] = true
				s.planGang(&plan, key, opts)
			}
			continue
		}

		s.releaseIfUnusable(&plan, p)
		if resource := s.eng.ExceededQuotaFor(p); resource != "" {
			plan.Unplaced[podRefOf(p)] = s.quotaDiagnosis(p, resource)
			continue
		}

		n, device := s.selectNode(p)
		if n == nil {
			why := s.diagnoseTemplate(p.Template)
			if opts.Preempt != "" {
				s.planPreemption(&plan, p, opts.Preempt, &why)
			}
			plan.Unplaced[podRefOf(p)] = why
			continue
		}

		s.planBinding(&plan, p, n, device)
	}

	return plan
}

// planBinding adds a placement to the plan and assumes the pod on the node.
func (s *sharedState) planBinding(plan *Plan, p *engine.Pod, n *engine.Node, device int32) {
	plan.Bind = append(plan.Bind, Placement{podRefOf(p), n.Name, device})
	plan.Volumes = append(plan.Volumes, s.assumePod(p, p.Template, n, device)...)
}

// selectNode returns the best node for a pod, or nil. Resources reserved for nominated pods of lower priority are used
// only as a last resort.
func (s *sharedState) selectNode(p *engine.Pod) (*engine.Node, int32) {
	savepoint := s.savepoint()
	s.clearNominations(p, false)

	n, device := s.eng.SelectNode(p.Template)
	if afterOwn := s.savepoint(); n == nil && len(s.eng.NominatedPods) > 0 {
		s.clearNominations(p, true)
		if s.savepoint() > afterOwn {
			n, device = s.eng.SelectNode(p.Template)
			s.rollbackTo(afterOwn)
		}
	}

	if n == nil {
		s.rollbackTo(savepoint)
	}

	return n, device
}

// clearNominations tentatively clears the pod's nomination and, if lower is set, those of all pods of lower priority.
func (s *sharedState) clearNominations(p *engine.Pod, lower bool) {
	if s.isNominated(p) {
		s.assumeNotNominated(p)
	}
	if lower {
		for _, o := range s.nominatedBelow(p.Spec.Priority) {
			s.assumeNotNominated(o)
		}
	}
}

// nominatedBelow returns the nominated pods below a priority, sorted by namespace and name.
func (s *sharedState) nominatedBelow(below int32) []*engine.Pod {
	list := s.eng.NomineesBelow(below)
	slices.SortFunc(list, func(a, b *engine.Pod) int { return comparePodRefs(podRefOf(a), podRefOf(b)) })
	return list
}

func (s *sharedState) pendingPods(refs []PodRef) []*engine.Pod {
	if refs == nil {
		for p := range s.pods.All() {
			if isPending(p) {
				refs = append(refs, podRefOf(p))
			}
		}
		slices.SortFunc(refs, comparePodRefs)
	}

	seen, pods := make(map[*engine.Pod]struct{}, len(refs)), make([]*engine.Pod, 0, len(refs))
	for _, ref := range refs {
		if p := s.lookupPod(ref); p != nil && isPending(p) {
			if _, twice := seen[p]; !twice {
				seen[p] = struct{}{}
				pods = append(pods, p)
			}
		}
	}

	slices.SortStableFunc(pods, func(a, b *engine.Pod) int { return cmp.Compare(b.Spec.Priority, a.Spec.Priority) })
	return pods
}
