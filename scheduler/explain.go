package scheduler

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// Filter names a check that can rule out a node.
type Filter string

// The filters, in the order in which they run, which is kube-scheduler's.
const (
	FilterCordon    Filter = "cordon"        // the node is unschedulable
	FilterTaint     Filter = "taint"         // the pod does not tolerate a taint
	FilterSelector  Filter = "selector"      // the node selector or node affinity does not match
	FilterCustom    Filter = "own"           // Config.Filter refuses the node
	FilterPorts     Filter = "ports"         // a host port is in use
	FilterCapacity  Filter = "capacity"      // a request exceeds the node's allocatable amount
	FilterResources Filter = "resources"     // a request exceeds the node's free amount
	FilterInUse     Filter = "in-use"        // another pod uses a ReadWriteOncePod claim
	FilterAttach    Filter = "attach-limit"  // the node's volume attach limit is reached
	FilterClaim     Filter = "claim"         // a claim does not exist
	FilterVolume    Filter = "volume"        // a volume is missing or unreachable, or a claim cannot be bound
	FilterZone      Filter = "volume-zone"   // a volume is in another zone
	FilterSpread    Filter = "spread"        // a topology spread would exceed its MaxSkew, or the node lacks its label
	FilterAffinity  Filter = "affinity"      // required pod affinity is not met
	FilterAnti      Filter = "anti-affinity" // anti-affinity, of this pod or an existing one, is violated
	FilterQuota     Filter = "quota"         // the namespace's quota is exhausted
	FilterGang      Filter = "gang"          // the pod's gang cannot be placed
	FilterBudget    Filter = "budget"        // a disruption budget or MoveOptions forbids the move

	// FilterReserved replaces FilterResources, FilterPorts and FilterQuota in a [Diagnosis] if the room is free, but
	// nominated pods have reserved it. The Detail is the namespace/name of one of them.
	FilterReserved Filter = "reserved"
)

// Refusal is the reason why a pod does not fit on a node. The zero value means that it fits.
type Refusal struct {
	Filter Filter
	// Detail is for example the label, taint or resource. For FilterSpread and FilterAffinity it is the topology key,
	// after a "!" if the node lacks that label.
	Detail string
}

// Diagnosis explains why a pod is unschedulable. Each node is counted once, under the first filter that refuses it.
type Diagnosis struct {
	Nodes    int             // total number of nodes
	Refused  map[Refusal]int // number of nodes by reason; shared, so do not modify it
	Feasible int             // number of nodes on which the pod fits

	groupKey
	state          *State // nil for gangs and caller-made values: any change may help
	isForWholeGang bool   // all pending members of the pod's gang have failed together
	template       engine.Template
	retryAt        int64 // when its nomination times out, in Unix nanoseconds; 0: never
}

// groupKey is equal for unschedulable pods that benefit from the same changes.
type groupKey struct {
	class          string
	gang           string     // the key of the pod's gang; a member may be unable to use the room that it is woken for
	shortage       string     // set if only a change of that gang can help; see explainShortGang
	unfit          *unfitGang // set if the gang's failure holds for further members
	quotaNamespace string     // set if that namespace's quota is exhausted
	isNominated    bool       // each has a reservation, which a plan for that pod leaves out
	dependsOnPods  bool       // feasibility depends on pods on other nodes
	preemption     Preemption // set if preemption was tried and found no victims
	preemptsInTurn bool       // with preemption: its spread lets only a few replicas preempt at a time
	priority       int32      // set only with preemption or a quota
}

// String returns a summary such as "0/5 nodes: 3 too little cpu, 2 taint role=voter:NoSchedule".
func (d Diagnosis) String() string {
	if d.class == "" && d.Nodes == 0 && d.state == nil {
		return "nothing is known of it"
	}
	if d.Nodes == 0 {
		return "0/0 nodes: there are none"
	}

	var parts []string
	for _, r := range sortKeys(d.Refused, func(a, b Refusal) int {
		return cmp.Or(cmp.Compare(d.Refused[b], d.Refused[a]), cmp.Compare(a.Filter, b.Filter),
			cmp.Compare(a.Detail, b.Detail))
	}) {
		parts = append(parts, fmt.Sprintf("%d %s", d.Refused[r], r))
	}

	if len(parts) == 0 {
		return fmt.Sprintf("%d/%d nodes", d.Feasible, d.Nodes)
	}

	return fmt.Sprintf("%d/%d nodes: %s", d.Feasible, d.Nodes, strings.Join(parts, ", "))
}

// MarshalText encodes the filter and the detail, separated by a space.
func (r Refusal) MarshalText() ([]byte, error) {
	if r.Detail == "" {
		return []byte(r.Filter), nil
	}
	return []byte(string(r.Filter) + " " + r.Detail), nil
}

// UnmarshalText is the inverse of MarshalText.
func (r *Refusal) UnmarshalText(text []byte) error {
	filter, detail, _ := strings.Cut(string(text), " ")
	*r = Refusal{Filter(filter), detail}
	return nil
}

// String returns a human-readable reason.
func (r Refusal) String() string {
	key, isMissing := strings.CutPrefix(r.Detail, engine.LacksLabel)
	if isMissing && (r.Filter == FilterSpread || r.Filter == FilterAffinity) {
		return "without label " + key + " for the pod's " + string(r.Filter)
	}

	switch r.Filter {
	case FilterCordon:
		return "cordoned"
	case FilterSelector:
		if r.Detail == "" {
			return "ruled out by node affinity"
		}
		return "without label " + r.Detail
	case FilterTaint:
		return "taint " + r.Detail
	case FilterCapacity:
		return "too small in " + r.Detail
	case FilterResources:
		return "too little " + r.Detail
	case FilterPorts:
		return "host port " + r.Detail + " taken"
	case FilterSpread:
		return "too many in one " + r.Detail
	case FilterAffinity:
		return "no pod to be near to by " + r.Detail
	case FilterAnti:
		return "a pod to keep away from by " + r.Detail
	case FilterInUse:
		return "claim or volume " + r.Detail + " in use by another pod"
	case FilterAttach:
		return "no more volumes of " + strings.TrimPrefix(r.Detail, AttachLimit)
	case FilterClaim:
		return "claim " + r.Detail + " is not there"
	case FilterZone:
		return "volume " + r.Detail + " in another zone"
	case FilterQuota:
		return "quota of " + r.Detail + " used up"
	case FilterReserved:
		return "reserved for a preemptor, such as " + r.Detail
	case FilterGang:
		return "of a gang " + r.Detail
	case FilterVolume, FilterCustom, FilterBudget:
		return r.Detail
	default:
		return string(r.Filter)
	}
}

// Explain runs the filters for a pod on all nodes. A bound pod is treated as if it were pending. For an unknown pod,
// Explain returns the zero Diagnosis.
func (s *State) Explain(ref PodRef) Diagnosis {
	s.lockForSimulation()
	defer s.endSimulation()

	p := s.treatAsUnscheduled(ref)
	if p == nil {
		return Diagnosis{}
	}

	if resource := s.eng.ExceededQuotaFor(p); resource != "" && isPending(p) {
		return s.quotaDiagnosis(p, resource)
	}

	return s.diagnoseTemplate(p.Template)
}

// treatAsUnscheduled tentatively removes a pod from its node, and clears its nomination and those of lower priority. It
// returns nil for an unknown pod.
func (s *sharedState) treatAsUnscheduled(ref PodRef) *engine.Pod {
	p := s.lookupPod(ref)
	if p == nil {
		return nil
	}
	s.assumeNotNominated(p)
	s.clearNominationsBelow(p.Spec.Priority)
	if p.Node != "" && !p.Finished {
		s.assumeRemoved(p)
	}
	return p
}

// Rating is the score of a feasible node. Against is compared first, then Score; lower is better.
type Rating struct {
	Node    string
	Against int64   // the penalty for unmet preferences; see the package documentation
	Score   float64 // the Objective's score, from 0; Fragmentation and Packing are rated as BestFit
}

// Rank returns up to limit feasible nodes for a pod, best first. A bound pod is treated as if it were pending. The
// first node is the one that Plan would choose, except under Fragmentation and Packing.
func (s *State) Rank(ref PodRef, limit int) (all []Rating) {
	s.lockForSimulation()
	defer s.endSimulation()
	if p := s.treatAsUnscheduled(ref); p != nil {
		for _, r := range s.eng.RankNodes(p.Template, max(limit, 0)) {
			all = append(all, Rating{r.Node.Name, r.Penalty, r.Score})
		}
	}
	return all
}

// Objection is one filter failure on one node.
type Objection struct {
	Refusal
	// Need and Have are the requested and the free amount of a resource, in thousandths for a Share. Have may be
	// negative.
	Need, Have int64
}

// ExplainNode returns all filter failures of a pod on one node, in filter order. A bound pod is treated as if it were
// pending. The result is empty if the pod fits, or if the pod or the node is unknown.
func (s *State) ExplainNode(ref PodRef, name string) []Objection {
	s.lockForSimulation()
	defer s.endSimulation()

	p, n := s.treatAsUnscheduled(ref), s.eng.Node(name)
	if p == nil || n == nil || !n.Known {
		return nil
	}

	var all []Objection
	for _, o := range s.eng.FilterFailures(p.Template, n) {
		all = append(all, Objection{refusalFromEngine(o.Refusal), o.Need, o.Have})
	}

	return all
}

func refusalFromEngine(r engine.Refusal) Refusal { return Refusal{Filter(r.Filter), r.Detail} }

func (s *sharedState) diagnoseTemplate(tmpl engine.Template) Diagnosis {
	c := s.eng.SummarizeFilters(tmpl)
	d, known := c.UserData.(*Diagnosis)
	if !known {
		d = &Diagnosis{
			Nodes:         c.Nodes,
			Feasible:      c.Feasible,
			Refused:       make(map[Refusal]int, len(c.Refused)),
			class:         c.Class,
			dependsOnPods: c.DependsOnPods,
		}
		for r, n := range c.Refused {
			d.Refused[refusalFromEngine(r)] = n
		}

		c.UserData = d
	}

	result := *d
	result.state, result.template = s.lockedBy, tmpl
	return result
}

// quotaDiagnosis explains that a quota rules out all nodes.
func (s *sharedState) quotaDiagnosis(p *engine.Pod, resource string) Diagnosis {
	why := Refusal{FilterQuota, resource}
	if holder := s.eng.FindQuotaHolder(p); holder != nil {
		why = Refusal{FilterReserved, podRefOf(holder).String()}
	}

	d := s.diagnoseTemplate(p.Template)
	d.Refused, d.Feasible = map[Refusal]int{why: d.Nodes}, 0
	d.quotaNamespace, d.dependsOnPods, d.priority = p.Labels.Namespace, true, p.Spec.Priority
	return d
}
