// Package engine filters and scores nodes incrementally. It stores free resources in columns, interns the specs of
// identical pods, and caches node scores for each equivalence class of pods. The caches catch up from a log of changed
// nodes.
//
// The engine handles resources, host ports and inter-pod constraints. The caller supplies the filters that do not
// depend on a node's pods (labels, taints) as a [StaticFilter], and owns the set of pods. Methods named Account… take a
// delta: 1 applies the change and -1 reverses it.
//
// The engine does no I/O and is not safe for concurrent use.
package engine

import (
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// Options configure how nodes are scored.
type Options struct {
	Objective  string                     // one of the constants below
	Device     string                     // the resource that Fragmentation and Packing optimize
	Score      func(*Spec, *Node) float64 // for CustomScore: 0 is best, 1 is worst
	Weights    map[string]int32
	Overcommit map[string]int32

	// DescribeGang returns a gang's running members, and how many it can lose before the rest are evicted too.
	DescribeGang func(key string) (running []*Pod, spare int)
}

// The objectives.
const (
	BestFit        = "BestFit"
	LeastAllocated = "LeastAllocated"
	Balanced       = "Balanced"
	DotProduct     = "DotProduct"
	Fragmentation  = "Fragmentation"
	Packing        = "Packing"
	CustomScore    = "Own"
)

// resourcePods is the resource of which every pod uses one.
const resourcePods = "pods"

// Events collects the changes that may make a pending pod schedulable. The caller clears it.
type Events struct {
	ImprovedNodes map[string]struct{} // nodes that were added or updated, or on which something was freed
	// Something changed that can affect other nodes: counted pods, quotas, gangs, volumes.
	ClusterChanged bool
	Counters       CounterMask // the counters whose numbers or eligible nodes may have changed
	IsSimulated    bool        // nobody reads its ImprovedNodes
}

// NoteImproved adds a node to ImprovedNodes.
func (ev *Events) NoteImproved(name string) {
	if !ev.IsSimulated {
		ev.ImprovedNodes = WithMember(ev.ImprovedNodes, name, true)
	}
}

// Engine holds the nodes and the caches over them. Create it with New.
type Engine struct {
	Events   *Events
	LostPods map[*Pod]struct{} // bound to a node that is not known

	NominatedPods      map[*Pod]struct{} // pending pods for which a node reserves resources
	NomineesOfGang     map[string]int    // how many of those each gang has
	nomineesByPriority map[int32]map[*Pod]struct{}
	reservations       reservationIndex
	BudgetHasKeptGang  bool // from its eviction; no node stands for that, so each rise of a budget is then an event

	opts               Options
	nodes              map[string]*Node // known nodes, and placeholders for names that pods refer to
	namespaces         map[string]clusterparts.Labels
	staticCaches       map[string]*staticCache
	filledStaticCaches map[*staticCache]struct{} // static caches that hold results
	specs              map[string]*Spec
	labelSets          map[string]*LabelSet
	byLabel            map[scopedLabel]*labelUsers

	resourceNames []string // by resource ID; ID 0 is resourcePods
	resourceIDs   map[string]int

	counters          map[string]*podCounter
	lastCounterID     int32
	unusedCounters    int    // counters without references
	softTaintedNodes  int    // nodes with a PreferNoSchedule taint
	antiAffinityTerms int    // distinct anti-affinity terms in use
	antiAffinityEpoch uint64 // see AntiAffinityEpoch
	topologies        []topology

	// Each known node has a slot, which indexes the columns below. refreshDerivedState updates the lazily computed
	// ones.
	slots            []*Node // nil: the slot is free
	freeSlots        []int32
	bestFitScore     []int64   // by slot: normalized sum of the free resources
	free             [][]int64 // by resource ID and slot
	byName           []*Node
	nameRank         []int32 // by slot: index in byName
	nameRankValid    bool
	sizeHistogram    [][65]int32 // by resource ID and bit length of the allocatable amount: number of nodes
	scaleBits        []int       // by resource ID: bit length of the largest allocatable amount
	scaleValid       bool
	layoutGeneration uint64  // incremented when a node changes its domains, or a namespace its labels
	changeLog        []int32 // slot<<1, plus 1 if the node's static attributes changed
	lastChange       []int   // by slot: position of its latest entry in the change log
	logStart         int     // position of changeLog[0]; earlier entries were trimmed
	classes          map[string]*equivalenceClass
	useClock         uint64 // logical clock for LRU eviction from the caches
	index            bestFitIndex
	refusalTallies   map[string]*refusalTally
	streaks          map[string]requestStreak
	topologyStates   map[string]*topologyState
	eligibility      map[string]*eligibleNodes

	changedCounters []CounterMask // for each entry of changeLog: the counters that it may affect
	keyBuffer       KeyBuilder    // reused by topologyStateKey
	noConstraints   topologyState // always empty

	budgets          map[string]*budgetAccount
	budgetsByLabel   map[scopedLabel][]*budgetAccount
	budgetGeneration uint64 // incremented when the pods that count against a budget may have changed
	victimGangs      map[string]*victimGang
	demand           budgetDemand // reused by demandOf
	surplus          surplus      // reused by selectVictims
	preemptionUsed   bool         // FindPreemption has been called

	quotas           map[string]*namespaceQuota // by namespace
	reservingQuotas  map[string]*namespaceQuota // those of them that have nominated pods
	preemptionCaches map[string]*preemptionCache
	scratch          []*Pod
	singlePodUsers   map[string]int32 // by ID of a ReadWriteOncePod volume: pods that use it

	packing *packingState // nil unless the objective is Fragmentation or Packing
}

// New returns an engine without nodes.
func New(opts Options) *Engine {
	e := &Engine{
		opts:               opts,
		Events:             &Events{},
		LostPods:           map[*Pod]struct{}{},
		NominatedPods:      map[*Pod]struct{}{},
		NomineesOfGang:     map[string]int{},
		nodes:              map[string]*Node{},
		namespaces:         map[string]clusterparts.Labels{},
		specs:              map[string]*Spec{},
		staticCaches:       map[string]*staticCache{},
		labelSets:          map[string]*LabelSet{},
		byLabel:            map[scopedLabel]*labelUsers{},
		filledStaticCaches: map[*staticCache]struct{}{},
		resourceIDs:        map[string]int{},
		counters:           map[string]*podCounter{},
		classes:            map[string]*equivalenceClass{},
		refusalTallies:     map[string]*refusalTally{},
		streaks:            map[string]requestStreak{},
		topologyStates:     map[string]*topologyState{},
		eligibility:        map[string]*eligibleNodes{},
		budgets:            map[string]*budgetAccount{},
		budgetsByLabel:     map[scopedLabel][]*budgetAccount{},
		victimGangs:        map[string]*victimGang{},
		demand:             budgetDemand{},
		quotas:             map[string]*namespaceQuota{},
		reservingQuotas:    map[string]*namespaceQuota{},
		nomineesByPriority: map[int32]map[*Pod]struct{}{},
		reservations:       reservationIndex{byCounter: map[*podCounter]map[*Spec]map[*Pod]struct{}{}},
		preemptionCaches:   map[string]*preemptionCache{},
		singlePodUsers:     map[string]int32{},
		scaleValid:         true,
	}

	e.ResourceID(resourcePods)
	if opts.Objective == Fragmentation || opts.Objective == Packing {
		e.packing = &packingState{
			arrivals:        map[arrivalKey]int{},
			specByStaticKey: map[string]*Spec{},
			retrainAt:       1,
			cpu:             e.ResourceID("cpu"),
			memory:          e.ResourceID("memory"),
			device:          e.ResourceID(opts.Device),
		}
	}

	return e
}

// ResourceID returns the ID of a resource, assigning one on first use.
func (e *Engine) ResourceID(name string) int {
	d, ok := e.resourceIDs[name]
	if !ok {
		d = len(e.resourceNames)
		e.resourceIDs[name] = d
		e.resourceNames, e.sizeHistogram, e.scaleBits =
			append(e.resourceNames, name), append(e.sizeHistogram, [65]int32{}), append(e.scaleBits, 0)
		e.free = append(e.free, make([]int64, len(e.slots)))
	}
	return d
}

// FreeByName returns the node's free amount of a named resource.
func (e *Engine) FreeByName(n *Node, resource string) int64 {
	if d, ok := e.resourceIDs[resource]; ok {
		return n.Free(d)
	}
	return 0
}

// Node returns a known node, a placeholder that pods refer to, or nil.
func (e *Engine) Node(name string) *Node { return e.nodes[name] }

// Nodes returns the known nodes, sorted by name. The caller must not modify the slice.
func (e *Engine) Nodes() []*Node { return e.byName }

// NumClasses returns the number of cached equivalence classes.
func (e *Engine) NumClasses() int { return len(e.classes) }

func sortedNames[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
