package scheduler

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// State holds nodes and pods, and makes plans for them. All methods are safe for concurrent use, and none waits for
// I/O. Arguments and results are copies.
type State struct {
	*sharedState
	version     *version
	changeCount uint64        // see Version
	events      engine.Events // since the last call of Changed

	// Likewise.
	changedGangs map[string]struct{}
	released     map[PodRef]struct{} // pods that have lost their nomination by a plan for other pods

	waitingGangs map[string]struct{}      // a plan has left members pending, and Changed has not woken them since
	unusable     map[*engine.Pod]struct{} // the nominated pods that the last call of Changed has found unable to start

	unfitGangs map[string]*unfitGang // by key
	arrivals   uint64                // counts the changes that have only added a pending pod
}

// sharedState is the single copy of the data that a State and its forks share. It is held at the version of the State
// that was used last (fork.go), plus the tentative changes in the undo log (undo.go).
type sharedState struct {
	cfg Config
	// mu guards the fields below and those of every State that shares them. Acquire it through the methods in lock.go.
	mu         sync.Mutex
	lockedBy   *State       // the State that holds mu, or held it last
	liveStates atomic.Int32 // States that share it and have not been garbage collected

	eng               *engine.Engine
	nodes             map[string]*Node
	evictingNodes     map[string]struct{} // those with a NoExecute taint
	pods              engine.PodMap
	recentAllocatable [8]Resources // of recently set nodes, so that equal nodes share one map
	gangs             map[string]*Gang
	gangMembers       map[string]gangMembers // by gang key

	binder              *volumeBinder
	claimsRequired      bool                           // see RequireClaims
	claimUsers          map[string]map[PodRef]struct{} // by claim key
	claimGenerations    map[string]int64               // by claim key; see claimGeneration
	lastClaimGeneration int64

	pending int // number of pending pods
	doubts  doubts

	undo       []undoEntry
	lastPlanID uint64

	simulatedEvents engine.Events // receives the events of tentative changes, which must wake no pod

	refused uint64
}

// Stats are a State's gauges and counters.
type Stats struct {
	Nodes   int
	Pods    int
	Pending int    // pods waiting to be placed
	Lost    int    // pods bound to a node that does not exist
	Classes int    // cached equivalence classes
	Refused uint64 // invalid values rejected since New
	Version uint64 // number of changes
}

func (s *sharedState) lookupPod(ref PodRef) *engine.Pod { return s.pods.Get(ref.Namespace, ref.Name) }

func podRefOf(p *engine.Pod) PodRef { return PodRef{p.Labels.Namespace, p.Name} }

func isPending(p *engine.Pod) bool {
	return p.Node == "" && !p.Finished && !p.Terminating && len(compiledSpecOf(p.Spec).pod.Gates) == 0
}

func samePodState(p, o *engine.Pod) bool {
	return p.Template == o.Template && p.Node == o.Node && p.Device == o.Device && p.Terminating == o.Terminating &&
		p.Finished == o.Finished &&
		p.Started == o.Started && p.Nominated == o.Nominated
}

func exportPod(p *engine.Pod) Pod {
	v := compiledSpecOf(p.Spec).pod.clone()
	v.Name = p.Name
	v.Labels = maps.Clone(p.Labels.Labels)
	v.Node = p.Node
	v.Terminating = p.Terminating
	v.Finished = p.Finished

	v.Nominated = p.Nominated
	if p.Node != "" {
		v.Share.Device = p.Device
	}
	if p.Started != 0 {
		v.Started = time.Unix(0, p.Started).UTC()
	}

	return v
}

// New returns an empty State. The error joins a [*clusterparts.FieldError] for each invalid field.
func New(cfg Config) (*State, error) {
	if err := cfg.defaultAndValidate(); err != nil {
		return nil, err
	}

	cfg.Profiles = maps.Clone(cfg.Profiles)
	cfg.Weights = maps.Clone(cfg.Weights)
	cfg.Overcommit = maps.Clone(cfg.Overcommit)

	c := &sharedState{
		cfg:              cfg,
		nodes:            map[string]*Node{},
		evictingNodes:    map[string]struct{}{},
		gangs:            map[string]*Gang{},
		gangMembers:      map[string]gangMembers{},
		binder:           newVolumeBinder(),
		claimUsers:       map[string]map[PodRef]struct{}{},
		claimGenerations: map[string]int64{},
		simulatedEvents:  engine.Events{IsSimulated: true},
	}

	opts := engine.Options{
		Objective:    string(cfg.Objective),
		Device:       cfg.Device,
		Weights:      cfg.Weights,
		Overcommit:   cfg.Overcommit,
		DescribeGang: c.describeGang,
	}

	if cfg.Score != nil {
		opts.Objective, opts.Score = engine.CustomScore, func(sp *engine.Spec, n *engine.Node) float64 {
			return cfg.Score(&compiledSpecOf(sp).pod, n.Static.(staticFilter).Node, func(r string) int64 {
				return c.eng.FreeByName(n, r)
			}) //nolint:errcheck // always a staticFilter
		}
	}

	c.eng = engine.New(opts)
	return c.newState(&version{}, 0), nil
}

// Version returns the number of changes so far. A Plan records the version that it was made from.
func (s *State) Version() uint64 {
	s.lockForRead()
	defer s.mu.Unlock()
	return s.changeCount
}

// Stats returns the current gauges and counters.
func (s *State) Stats() Stats {
	s.lockForRead()
	defer s.mu.Unlock()

	return Stats{
		Nodes:   len(s.nodes),
		Pods:    s.pods.Len(),
		Pending: s.pending,
		Lost:    len(s.eng.LostPods),
		Classes: s.eng.NumClasses(),
		Refused: s.refused,
		Version: s.changeCount,
	}
}

// SetNode adds or replaces a node; its pods stay. A node with invalid fields counts as far as it is valid, and
// Node.Unread names the other fields: a taint with an unknown effect acts as NoSchedule, and any other unreadable
// restriction cordons the node. If the node's name is invalid, or it has no valid allocatable amount, the node is
// instead rejected with the error of [Node.Validate], and the previous value stays.
func (s *State) SetNode(new Node) error {
	err := new.validateOrSalvage(nil)
	s.lockForWrite()
	defer s.mu.Unlock()

	if err != nil {
		s.refused++
		return err
	}

	new.Labels = validation.DefaultHostname(new.Name, new.Labels)
	if n := s.nodes[new.Name]; n == nil || !n.sameAttributes(&new) {
		new = new.clone()
		i := slices.IndexFunc(s.recentAllocatable[:], func(r Resources) bool { return maps.Equal(r, new.Allocatable) })
		if i >= 0 {
			new.Allocatable = s.recentAllocatable[i]
		} else {
			copy(s.recentAllocatable[1:], s.recentAllocatable[:])
			s.recentAllocatable[0] = new.Allocatable
		}
		s.applyMutation(nodeMutation(new.Name, &new))
	}

	return nil
}

// DeleteNode removes a node. The node's pods stay bound to the node's name, and [State.Lost] lists them. An unknown
// name is not an error.
func (s *State) DeleteNode(name string) error {
	return s.applyIf(func() bool { return s.nodes[name] != nil }, nodeMutation(name, nil))
}

// SetNamespace sets the labels by which affinity terms select a namespace. A namespace that was not set has only the
// label with its name. An invalid value is rejected with joined [*clusterparts.FieldError].
func (s *State) SetNamespace(new clusterparts.Namespace) error {
	c := newValidator("Namespace " + new.Name)
	c.checkNameSyntax("metadata.name", new.Name, manifest.DNSLabel)
	c.checkLabelSyntax("metadata.labels", new.Labels)
	if err := c.Err(); err != nil {
		return s.applyIfValid(err, nil)
	}

	labels := clusterparts.Labels{}
	maps.Copy(labels, new.Labels)
	labels[clusterparts.LabelNamespaceName] = new.Name
	isNew := func() bool { return !maps.Equal(s.eng.NamespaceLabels(new.Name), labels) }
	return s.applyIf(isNew, namespaceMutation(new.Name, labels))
}

// DeleteNamespace removes a namespace's labels. An unknown name is not an error.
func (s *State) DeleteNamespace(name string) error {
	return s.applyIf(func() bool { return s.eng.NamespaceLabels(name) != nil }, namespaceMutation(name, nil))
}

// SetPod adds or replaces a pod. An invalid pod that waits for a node is rejected with the error of [Pod.Validate], and
// the previous value stays. A bound or finished pod is rejected only for its namespace, name or node name. Otherwise
// the pod counts as far as it is valid, even if it overcommits its node, and Pod.Unread names the other fields.
func (s *State) SetPod(new Pod) error {
	err := new.validateOrSalvage(nil)
	s.lockForWrite()
	defer s.mu.Unlock()

	if err != nil {
		s.refused++
		return err
	}

	s.keepKnownRequests(&new)
	next := &engine.Pod{Name: new.Name, Template: s.internTemplate(&new), Node: new.Node, Device: new.Share.Device,
		Terminating: new.Terminating, Finished: new.Finished}
	if !new.Started.IsZero() {
		next.Started = new.Started.UnixNano()
	}
	if isPending(next) {
		next.Nominated = new.Nominated
	}

	ref := podRefOf(next)
	p := s.lookupPod(ref)
	if p != nil && isPending(p) && isPending(next) && next.Nominated == "" && p.Spec == next.Spec {
		// Keep a nomination made by Commit.
		next.Nominated, next.AssignedAt, next.Abandoned = p.Nominated, p.AssignedAt, p.Abandoned
	}
	if p == nil && isPending(next) && !compiledSpecOf(next.Spec).pinned { // pinned pods say nothing about the workload
		s.eng.RecordArrival(next.Spec)
	}

	if p != nil && p.Node == next.Node {
		next.AssignedAt = p.AssignedAt
		next.HasPreempted = p.HasPreempted && p.Nominated == next.Nominated
		next.IsBeyondBudget = p.IsBeyondBudget && next.Terminating
	}
	if p != nil && p.Node == next.Node && next.Device == 0 && next.Spec.Share.Milli > 0 {
		next.Device = p.Device
	}
	if p == nil || !samePodState(p, next) {
		s.refundSparedVictim(p, next)
		s.applyMutation(&podMutation{ref: ref, pod: next})
	}
	if p == nil && isPending(next) && next.Nominated == "" {
		s.noteArrival(next)
	}

	return nil
}

// DeletePod removes a pod by its Key. An unknown key is not an error.
func (s *State) DeletePod(key string) error {
	ref := ParseRef(key)
	return s.applyIf(func() bool { return s.lookupPod(ref) != nil }, &podMutation{ref: ref})
}

// Pod returns a copy of a pod, and whether it exists.
func (s *State) Pod(ref PodRef) (Pod, bool) {
	s.lockForRead()
	defer s.mu.Unlock()
	if len(s.eng.NominatedPods) > 0 {
		s.rollbackAll() // the last plan may have changed the pod's nomination
	}
	if p := s.lookupPod(ref); p != nil {
		return exportPod(p), true
	}
	return Pod{}, false
}

// Node returns a copy of a node, and whether it exists.
func (s *State) Node(name string) (Node, bool) {
	s.lockForRead()
	defer s.mu.Unlock()

	if s.nodes[name] == nil {
		return Node{}, false
	}

	// A name can be longer than a label's value may be, and the copy must be valid.
	n := s.nodes[name].clone()
	if manifest.LabelValue(n.Labels[clusterparts.LabelHostname]) != "" {
		delete(n.Labels, clusterparts.LabelHostname)
	}

	return n, true
}

// Profiles returns the keys of Config.Profiles, sorted.
func (s *State) Profiles() []string { return keysInOrder(s.cfg.Profiles) }

// Lost returns the pods that are bound to a node that does not exist, sorted. The caller unbinds them once it is sure
// that the node will not return.
func (s *State) Lost() []PodRef {
	s.lockForRead()
	defer s.mu.Unlock()
	var lost []PodRef
	for p := range s.eng.LostPods {
		lost = append(lost, podRefOf(p))
	}
	slices.SortFunc(lost, comparePodRefs)
	return lost
}

// PodsOn returns the unfinished pods that are bound to a node's name, sorted. The node need not exist.
func (s *State) PodsOn(node string) (refs []PodRef) {
	s.lockForRead()
	defer s.mu.Unlock()

	if n := s.eng.Node(node); n != nil {
		for _, p := range n.Pods {
			refs = append(refs, podRefOf(p))
		}
	}

	slices.SortFunc(refs, comparePodRefs)
	return refs
}

func comparePodRefs(a, b PodRef) int {
	return cmp.Or(strings.Compare(a.Namespace, b.Namespace), strings.Compare(a.Name, b.Name))
}

func comparePods(a, b *engine.Pod) int { return comparePodRefs(podRefOf(a), podRefOf(b)) }

// accountPod adds a pod to the counts, the indexes and the engine (delta 1), or removes it (delta -1).
func (s *sharedState) accountPod(p *engine.Pod, delta int) {
	if isPending(p) {
		s.pending += delta
	}
	if p.Nominated != "" {
		s.eng.AccountNomination(p, int32(delta))
		delete(s.doubts.pods, p)
		delete(s.doubts.dependents, p)
		s.doubtNode(p.Nominated) // if it leaves, the others there may have counted on its victims
	}

	for _, name := range compiledSpecOf(p.Spec).pod.Claims {
		key := p.Labels.Namespace + "/" + name
		s.claimUsers[key] = engine.WithMember(s.claimUsers[key], podRefOf(p), delta > 0)
	}

	if key := gangKeyOf(p); key != "" {
		s.indexMember(p, delta)
		s.doubtGang(key)
		s.eng.Events.ClusterChanged = true
	}

	switch {
	case p.Node == "" || p.Finished:
	case delta > 0:
		s.eng.AddPod(p)
		s.doubtNode(p.Node)
	default:
		s.eng.RemovePod(p)
	}
}
