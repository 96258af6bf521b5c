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

	overdrafts engine.Overdrafts // how far Evict exceeds the budgets

	state   *State // the State that made it
	id      uint64
	planned []Placement // a copy of Bind, which the caller may change
	version uint64      // likewise of Version
	now     int64

	reservedVolumes map[PodRef][]VolumeChoice  // what the preemptors held when a pod's volumes were chosen
	startedGangs    map[string]bool            // the gangs with a member in Bind
	leads           map[PodRef]engine.Template // the members that are placed before the partners of their affinity
}

// Plan chooses nodes for the given pods, or for all pending pods if pods is nil. Higher priorities go first; pods of
// equal priority keep the given order (for nil, by namespace and name). Pods that are not pending are skipped. A
// gang's other pending members are planned too, if it needs them and could start. The plan also releases each earlier
// plan's nomination that its pod or gang can no longer use. The State does not change until [State.Commit].
func (s *State) Plan(pods []PodRef, opts PlanOptions) Plan {
	s.lockForSimulation()
	defer s.mu.Unlock() // not endSimulation: the plan stays applied, for Commit

	s.simulatedEvents.ClusterChanged, s.simulatedEvents.Counters = false, 0
	s.lastPlanID++
	plan := Plan{Version: s.changeCount, Unplaced: map[PodRef]Diagnosis{}, state: s, id: s.lastPlanID}
	if s.claimsRequired {
		plan.reservedVolumes = map[PodRef][]VolumeChoice{}
	}
	if len(s.gangMembers) > 0 {
		plan.startedGangs, plan.leads = map[string]bool{}, map[PodRef]engine.Template{}
	}
	if opts.Preempt != PreemptLower && opts.Preempt != PreemptWithinBudget {
		opts.Preempt = ""
	}
	if !opts.Now.IsZero() {
		plan.now = opts.Now.UnixNano()
	}

	s.planReleases(&plan, opts)

	todo, asked := s.pendingPods(pods), map[string][]*engine.Pod{}
	for _, p := range todo {
		if key := gangKeyOf(p); key != "" {
			asked[key] = append(asked[key], p)
		}
	}

	for _, p := range todo {
		if key := gangKeyOf(p); key == "" {
			s.releaseIfUnusable(&plan, p, true)
			s.planPod(&plan, p, p.Template, nil, opts)
		} else if members, isFirst := asked[key]; isFirst {
			delete(asked, key)
			s.planGang(&plan, key, members, opts)
		}
	}

	plan.overdrafts, plan.planned, plan.version = s.listOverdrafts(plan.Evict), slices.Clone(plan.Bind), plan.Version
	return plan
}

// planPod binds a pod to one of the given nodes (nil: any node), or else lets it preempt. If tmpl is not the pod's
// own, but has other constraints, the pod only looks for free room and may fail without a diagnosis.
func (s *sharedState) planPod(plan *Plan, p *engine.Pod, tmpl engine.Template, nodes []*engine.Node, opts PlanOptions) {
	if resource := s.eng.ExceededQuotaFor(p); resource != "" {
		plan.Unplaced[podRefOf(p)] = s.quotaDiagnosis(p, resource)
		return
	}

	volumes, volumeHolder := s.findReservedVolumes(p)
	savepoint := s.savepoint()
	s.assumeVolumes(volumes)
	n, device, domainHolder := s.selectNode(p, tmpl, nodes)
	s.rollbackTo(savepoint)

	if n != nil {
		s.assumeNotNominated(p)
		s.planBinding(plan, p, n, device, volumes)
		return
	}
	if tmpl != p.Template {
		return
	}

	why := s.diagnoseTemplate(p.Template)
	why.gang = gangKeyOf(p)
	if holder := cmp.Or(volumeHolder, domainHolder); holder != nil {
		why.blameReservation(holder)
	}
	if opts.Preempt != "" {
		s.planPreemption(plan, p, opts.Preempt, volumes, &why)
	}
	why.isNominated = s.isNominated(p)
	plan.Unplaced[podRefOf(p)] = why
}

// planBinding adds a placement to the plan and assumes the pod on the node. It gets none of the reserved volumes.
func (s *sharedState) planBinding(plan *Plan, p *engine.Pod, n *engine.Node, device int32, reserved []VolumeChoice) {
	volumes := s.chooseVolumesBeside(p, n, reserved)
	if len(reserved) > 0 && plan.reservedVolumes != nil {
		plan.reservedVolumes[podRefOf(p)] = reserved
	}

	plan.Bind = append(plan.Bind, Placement{podRefOf(p), n.Name, device})
	plan.Volumes = append(plan.Volumes, volumes...)
	s.assumeVolumes(volumes)
	s.assumePod(p, p.Template, n, device)
}

// selectNode returns the best of the given nodes (nil: any node) for a pod. What is reserved for nominated pods of
// lower priority is used only as a last resort. If there is no node, holder may be a preemptor that closes some to the
// pod. The caller rolls back the nominations that selectNode clears.
func (s *sharedState) selectNode(
	p *engine.Pod, tmpl engine.Template, nodes []*engine.Node,
) (n *engine.Node, device int32, holder *engine.Pod) {
	own := s.eng.Node(p.Nominated)
	isMemberWithRoom := s.isNominated(p) && gangKeyOf(p) != "" && (nodes == nil || slices.Contains(nodes, own))
	s.assumeNotNominated(p)

	// Members that wait for the rest of their gang could otherwise trade places in each plan.
	if isMemberWithRoom && own.Known {
		n, _, _ = s.selectUnreservedNode(tmpl, []*engine.Node{own})
		if n != nil && s.eng.FitsPlacement(p, tmpl, n, p.Device) {
			return n, p.Device, nil
		}
	}

	n, device, holder = s.selectUnreservedNode(tmpl, nodes)
	if n != nil || s.eng.LowestNominee() >= p.Spec.Priority {
		return n, device, holder
	}

	s.clearNominationsBelow(p.Spec.Priority)
	return s.selectUnreservedNode(tmpl, nodes)
}

// selectUnreservedNode is selectNode beside all current nominations.
func (s *sharedState) selectUnreservedNode(
	tmpl engine.Template, nodes []*engine.Node,
) (*engine.Node, int32, *engine.Pod) {
	reserved := s.eng.FindReservedDomains(tmpl)
	if nodes == nil {
		n, device := s.eng.SelectNode(tmpl)
		if n == nil || !reserved.Contains(n) {
			return n, device, reserved.Holder
		}
		nodes = s.eng.Nodes()
	}

	if reserved.Holder != nil {
		nodes = slices.DeleteFunc(slices.Clone(nodes), reserved.Contains)
	}
	n, device := s.eng.SelectNodeAmong(tmpl, nodes)
	return n, device, reserved.Holder
}

// clearNominationsBelow tentatively clears the nominations of all pods below a priority.
func (s *sharedState) clearNominationsBelow(priority int32) {
	lower := s.eng.NomineesBelow(priority)
	slices.SortFunc(lower, comparePods)
	for _, p := range lower {
		s.assumeNotNominated(p)
	}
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

	seen, pods := make(map[*engine.Pod]bool, len(refs)), make([]*engine.Pod, 0, len(refs))
	for _, ref := range refs {
		if p := s.lookupPod(ref); p != nil && isPending(p) && !seen[p] {
			seen[p], pods = true, append(pods, p)
		}
	}

	slices.SortStableFunc(pods, func(a, b *engine.Pod) int { return cmp.Compare(b.Spec.Priority, a.Spec.Priority) })
	return pods
}
