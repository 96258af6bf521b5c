package engine

import (
	"maps"
	"net/netip"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts"
)

// Most pods are replicas, so their data is interned. A Spec holds everything except name, labels and status. A LabelSet
// holds the labels and namespace, which are all that the selectors of other pods see.

// Spec is the interned part of a pod's specification.
type Spec struct {
	Key            string // encodes the whole spec
	FitKey         string // encodes the fields that affect filtering and scoring
	StaticKey      string // encodes the fields that the static filters read
	InclusionKey   string // encodes the fields that decide which nodes count for a spread; no custom filter does
	UserData       any    // belongs to the caller
	Requests       []Request
	Share          Share
	Ports          []HostPort
	HasPreferences bool   // it has a preferred affinity or a soft spread
	CountsOnOthers bool   // it has a required spread or affinity
	OnlyNode       string // if set, no other node passes the static filters

	Objective string // empty: the engine's objective

	Priority      int32
	Gang          string // the key of its gang, or ""
	Volumes       []Attachment
	VolumeRefusal Refusal // if set, a claim is missing or unbound, and no node is feasible

	staticCache   *staticCache
	refs          int  // pods that use it
	released      bool // its last pod was removed
	onlyRequests  bool // it is no pod's, has no labels, and passes all other filters
	constraints   []podConstraint
	ownerCounters []*podCounter // one for each of its required anti-affinity terms
	members       *podCounter   // counts the running pods of its gang; nil without one
	replaced      []string      // sorted; see SetReplaced
	fallback      *Spec         // nil without replaced
}

// Request is a positive amount of a resource. A Spec's requests are sorted by resource name, except that "pods" comes
// last.
type Request struct {
	Resource int
	Amount   int64
}

// Attachment is a volume that a pod uses. Pods that share a volume have the same ID.
type Attachment struct {
	ID            string
	LimitResource int  // resource ID of the attach limit; 0: unlimited
	SinglePod     bool // ReadWriteOncePod
	IsUnbound     bool // the claim has yet to get a volume
}

// CompetesForVolumes reports whether the volumes of the spec's pods can keep pods on other nodes from starting.
func (sp *Spec) CompetesForVolumes() bool {
	return slices.ContainsFunc(sp.Volumes, func(a Attachment) bool { return a.SinglePod || a.IsUnbound })
}

// RequestFor returns the requested amount of a resource.
func (sp *Spec) RequestFor(resource int) int64 {
	for _, d := range sp.Requests {
		if d.Resource == resource {
			return d.Amount
		}
	}
	return 0
}

// HostPort is a node port that a pod uses. The zero IP means all addresses.
type HostPort struct {
	IP       netip.Addr
	Protocol clusterparts.Protocol
	Port     uint16
}

// String formats the port as 8080/TCP or 10.0.0.1:53/UDP.
func (p HostPort) String() string {
	s := strconv.Itoa(int(p.Port)) + "/" + string(p.Protocol)
	if !p.IP.IsValid() {
		return s
	}
	if p.IP.Is6() {
		return "[" + p.IP.String() + "]:" + s
	}
	return p.IP.String() + ":" + s
}

func (p HostPort) conflictsWith(o HostPort) bool {
	return p.Port == o.Port && p.Protocol == o.Protocol && (p.IP == o.IP || !p.IP.IsValid() || !o.IP.IsValid())
}

// LabelSet is an interned combination of namespace and pod labels.
type LabelSet struct {
	Namespace string
	Labels    clusterparts.Labels

	internKey        string
	refs             int
	released         bool
	counters         []*podCounter    // the counters that count its pods
	budgets          []*budgetAccount // cached by matchingBudgets
	budgetGeneration uint64

	classKey   string // cached for classSpec at classEpoch
	classSpec  *Spec
	classEpoch uint64

	antiAffinity      []podConstraint // cached by matchingAntiAffinity
	antiAffinityEpoch uint64
}

// Template is what the replicas of a pod share. Pods with equal templates are in the same equivalence class.
type Template struct {
	Spec   *Spec
	Labels *LabelSet
}

// Pod is a pending, bound or finished pod.
type Pod struct {
	Template
	Name                  string
	Node                  string // empty: not bound
	Device                int32  // the device that holds its share
	Terminating, Finished bool
	EvictionPlanned       bool   // the current simulation evicts it
	IsBeyondBudget        bool   // it is a victim of a plan that has chosen to exceed one of its budgets
	HasMoved              bool   // a proposed move has disrupted it already
	HasPreempted          bool   // Nominated comes from a plan, and not from the caller
	Started               int64  // Unix nanoseconds; 0: not started
	Nominated             string // the nominated node
	AssignedAt            int64  // when it was nominated or bound, in Unix nanoseconds; 0: unknown

	// Abandoned has the nodes that it has left for other nominations. Copies of the pod share it, so it never changes.
	Abandoned map[string]bool

	indexOnNode    int32 // index in Node.Pods
	isOutForDryRun bool  // a dryRun has taken it out of its node's counts
}

// LookupSpec returns the spec with this Key, or nil.
func (e *Engine) LookupSpec(text string) *Spec { return e.specs[text] }

// AddSpec interns a new spec. The caller then adds its inter-pod constraints with AddAffinity, AddAntiAffinity,
// AddPreferredAffinity and AddSpread.
func (e *Engine) AddSpec(sp *Spec) {
	e.specs[sp.Key] = sp
	e.retainStaticCache(sp)
	if sp.Gang != "" {
		sp.members = e.internCounter(podCounter{gang: sp.Gang})
	}
}

// InternLabels returns the shared LabelSet for a namespace and labels.
func (e *Engine) InternLabels(namespace string, labels clusterparts.Labels) *LabelSet {
	var b KeyBuilder
	b.AddStrings(namespace)
	b.AddLabels(labels)
	if ls := e.labelSets[string(b)]; ls != nil {
		return ls
	}

	ls := &LabelSet{internKey: string(b), Namespace: namespace, Labels: maps.Clone(labels)}
	e.indexLabelSet(ls)
	e.assignCounters(ls)
	e.labelSets[ls.internKey] = ls
	return ls
}

// assignCounters recomputes which counters count pods with these labels.
func (e *Engine) assignCounters(ls *LabelSet) {
	ls.counters = nil
	for label := range ls.scopedLabels {
		for _, c := range e.usersOf(label).counters {
			if e.countsLabelSet(c, ls) {
				ls.counters = append(ls.counters, c)
			}
		}
	}
}

// IsReleased reports whether the spec or the label set has lost its last pod. The engine no longer updates such a
// template; intern it again before use.
func (k Template) IsReleased() bool { return k.Spec.released || k.Labels.released }

// RetainTemplate records that one more pod uses a template.
func (e *Engine) RetainTemplate(tmpl Template) {
	tmpl.Labels.refs++
	tmpl.Spec.refs++
	if tmpl.Spec.refs > 1 {
		return
	}

	for _, c := range tmpl.Spec.usedCounters() {
		c.refs++
		if c.refs == 1 {
			e.unusedCounters--
			e.trackAntiAffinityTerm(c, 1)
		}
	}
}

// ReleaseTemplate reverses RetainTemplate, and drops whatever is no longer used.
func (e *Engine) ReleaseTemplate(tmpl Template) {
	tmpl.Labels.refs--
	if tmpl.Labels.refs == 0 {
		tmpl.Labels.released = true
		delete(e.labelSets, tmpl.Labels.internKey)
		e.unindexLabelSet(tmpl.Labels)
	}

	tmpl.Spec.refs--
	if tmpl.Spec.refs > 0 {
		return
	}

	e.dropSpec(tmpl.Spec)
	for _, c := range tmpl.Spec.usedCounters() {
		c.refs--
		if c.refs == 0 {
			e.unusedCounters++
			e.trackAntiAffinityTerm(c, -1)
		}
	}

	if e.unusedCounters > len(e.counters)/2+64 {
		e.dropUnusedCounters()
		for _, sp := range e.specs {
			if sp.refs == 0 { // it was interned for a question, and its next pod would get the dropped counters
				e.dropSpec(sp)
			}
		}
	}
}

func (e *Engine) dropSpec(sp *Spec) {
	sp.released = true
	delete(e.specs, sp.Key)
	e.releaseStaticCache(sp)
}

// trackAntiAffinityTerm records that a counter came into use (delta 1) or went out of use (delta -1).
func (e *Engine) trackAntiAffinityTerm(c *podCounter, delta int) {
	if c.countsOwners {
		e.antiAffinityTerms += delta
		e.antiAffinityEpoch++
	}
}
