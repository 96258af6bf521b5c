package workload

import (
	"cmp"
	"maps"
	"slices"
	"sort"
	"time"

	"github.com/tidwall/btree"
)

// podIndex holds the pods of one set in the orders that the plans need, so that a plan costs what it changes and not
// what the set has.
type podIndex struct {
	minReady time.Duration

	byName    map[string]*indexedPod
	byNumber  map[int]*indexedPod
	templates map[string]*templatePods // by hash; only those with active pods
	stopping  map[string]int           // by hash
	counts    PodCounts                // without Updated
	restarts  int                      // of the active pods

	numbers    intSet                     // of all pods
	active     intSet                     // the numbers of the active pods
	available  intSet                     // the numbers of the available pods
	maturing   *btree.BTreeG[*indexedPod] // ready but not yet available, the longest ready first
	finished   *btree.BTreeG[*indexedPod] // in the order of their ends
	discarded  intSet                     // the numbers of the finished pods whose rows are to go
	uncounted  intSet                     // the numbers of the aborted pods that their Job has yet to count
	strays     intSet                     // the numbers of the active pods for which isStray holds
	isStray    func(p *Pod) bool          // may be nil
	onAddOrCut func(p *indexedPod, added bool)
	onFailed   func(p *indexedPod, added bool)
}

type indexedPod struct {
	*Pod
	available bool
	cost      int32 // see AnnotationDeletionCost
}

// isTroubled reports whether an active pod is not available for a reason that it can give.
func (p *indexedPod) isTroubled() bool {
	s := &p.Status
	return !p.available && s.Stop == "" && (!s.Ready && s.Message != "" || s.Restarts > 0 && s.Exit != nil)
}

// isYoung reports whether the pod serves, but has not yet done so for MinReady.
func (p *indexedPod) isYoung() bool { return !p.available && p.isHealthy() }

func (p *Pod) hasBeenReady() bool { return p.Status.Ready || !p.Status.ReadySince.IsZero() }

// isUnproven reports whether a pod does not serve, and has never been available. One that has been ready and has no
// ReadyFor was last written by an earlier version, and may have served for months.
//
// stored: v0.2.0
func (x *podIndex) isUnproven(p *indexedPod) bool {
	return !p.Status.Ready && (!p.hasBeenReady() || 0 < p.Status.ReadyFor && p.Status.ReadyFor < x.minReady)
}

// templatePods are the active pods of one template.
type templatePods struct {
	byValue   *btree.BTreeG[*indexedPod] // the first is the cheapest to lose
	numbers   intSet
	troubled  intSet // their numbers
	waiting   intSet // the numbers of those that await admission
	refused   intSet // among waiting
	ready     int
	available int
	priced    int // those with a cost
}

func newPodIndex(minReady time.Duration) *podIndex {
	return &podIndex{
		minReady:  minReady,
		byName:    map[string]*indexedPod{},
		byNumber:  map[int]*indexedPod{},
		templates: map[string]*templatePods{},
		stopping:  map[string]int{},
		maturing:  newPodTree(func(a, b *indexedPod) int { return a.Status.ReadySince.Compare(b.Status.ReadySince) }),
		finished:  newPodTree(func(a, b *indexedPod) int { return a.exitTime().Compare(b.exitTime()) }),
	}
}

func newPodTree(compare func(a, b *indexedPod) int) *btree.BTreeG[*indexedPod] {
	less := func(a, b *indexedPod) bool { return cmp.Or(compare(a, b), b.Origin.Number-a.Origin.Number) < 0 }
	return btree.NewBTreeGOptions(less, btree.Options{NoLocks: true})
}

func (p *Pod) exitTime() time.Time {
	if p.Status.Exit == nil {
		return p.Status.Created
	}
	return p.Status.Exit.Time
}

// compareByValue orders pods as Kubernetes chooses those to delete: the less far a pod has come, the earlier.
func compareByValue(a, b *indexedPod) int {
	if c := a.progressRank() - b.progressRank(); c != 0 {
		return c
	}
	if c := compareByAvailability(a, b); c != 0 { // before the cost, or an update would exceed MaxUnavailable
		return c
	}
	if a.cost != b.cost {
		return cmp.Compare(a.cost, b.cost)
	}
	if c := b.Status.ReadySince.Compare(a.Status.ReadySince); c != 0 && a.isHealthy() {
		return c
	}
	return cmp.Or(b.Status.Restarts-a.Status.Restarts, b.Status.Created.Compare(a.Status.Created))
}

func (p *Pod) progressRank() int {
	switch {
	case p.isRefused(): // it goes after the other waiting pods, since it has the reason
		return -1
	case p.AwaitsAdmission():
		return -2
	case p.Status.Node == "":
		return 0
	case p.Status.Phase != Running:
		return 1
	case !p.isHealthy():
		return 2
	}

	return 3
}

// putPod adds or replaces a pod.
func (x *podIndex) putPod(p *Pod) {
	x.dropPod(p.Name)
	if other := x.byNumber[p.Origin.Number]; other != nil { // it is gone, and its removal is yet to be reported
		x.dropPod(other.Name)
	}
	x.tallyPod(&indexedPod{Pod: p, available: p.isHealthy() && x.minReady == 0, cost: p.deletionCost()}, true)
}

func (x *podIndex) dropPod(name string) {
	if p := x.byName[name]; p != nil {
		x.tallyPod(p, false)
	}
}

// matureUntil makes the pods available that have been ready long enough. It returns when the next one will be, or zero.
func (x *podIndex) matureUntil(now time.Time) time.Time {
	for {
		p, ok := x.maturing.Min()
		if !ok {
			return time.Time{}
		}

		if at := p.Status.ReadySince.Add(x.minReady); at.After(now) {
			return at
		}

		x.tallyPod(p, false)
		p.available = true
		x.tallyPod(p, true)
	}
}

// tallyPod enters a pod everywhere, or takes it out. One function does both, so that they cannot disagree.
func (x *podIndex) tallyPod(p *indexedPod, add bool) {
	sign := signOf(add)
	number := p.Origin.Number
	if add {
		x.byName[p.Name], x.byNumber[number] = p, p
	} else {
		delete(x.byName, p.Name)
		delete(x.byNumber, number)
	}

	x.numbers.setMember(number, add)
	if p.awaitsCount() {
		x.uncounted.setMember(number, add)
	}

	switch {
	case p.isAbortedRun():
		x.discarded.setMember(number, add && !p.Status.Held)
	case p.Finished():
		setTreeMember(x.finished, p, add)
		if p.Status.Phase == Succeeded {
			x.counts.Succeeded += sign
		} else {
			x.counts.Failed += sign
			if x.onFailed != nil {
				x.onFailed(p, add)
			}
		}

		isDeleted := p.Status.Stop == Delete
		if isDeleted && !p.Status.Held || !isDeleted && p.Origin.Kind != Job {
			x.discarded.setMember(number, add)
		}
	case p.isActive():
		x.tallyActivePod(p, add)
	default:
		x.counts.Stopping += sign
		x.stopping[p.Origin.Template] += sign
		if x.stopping[p.Origin.Template] == 0 {
			delete(x.stopping, p.Origin.Template)
		}
	}

	if x.onAddOrCut != nil {
		x.onAddOrCut(p, add)
	}
}

func (x *podIndex) tallyActivePod(p *indexedPod, add bool) {
	sign := signOf(add)
	t := x.templates[p.Origin.Template]
	if t == nil {
		t = &templatePods{byValue: newPodTree(compareByValue)}
		x.templates[p.Origin.Template] = t
	}

	setTreeMember(t.byValue, p, add)
	t.numbers.setMember(p.Origin.Number, add)
	x.active.setMember(p.Origin.Number, add)

	x.counts.Active += sign
	x.restarts += sign * p.Status.Restarts
	if p.isHealthy() {
		x.counts.Ready += sign
		t.ready += sign
	}

	if p.Status.Node == "" {
		x.counts.Pending += sign
	}

	if p.cost != 0 {
		t.priced += sign
	}

	if p.AwaitsAdmission() {
		x.counts.Waiting += sign
		t.waiting.setMember(p.Origin.Number, add)
		t.refused.setMember(p.Origin.Number, add && p.isRefused())
	}

	if x.isStray != nil {
		x.strays.setMember(p.Origin.Number, add && x.isStray(p.Pod))
	}

	if p.isTroubled() {
		t.troubled.setMember(p.Origin.Number, add)
		x.counts.Troubled += sign
	}

	if p.available {
		x.available.setMember(p.Origin.Number, add)
		x.counts.Available += sign
		t.available += sign
	} else if p.isHealthy() {
		setTreeMember(x.maturing, p, add)
	}

	if t.byValue.Len() == 0 {
		delete(x.templates, p.Origin.Template)
	}
}

// listTemplates returns the hashes of the templates that have active pods, sorted.
func (x *podIndex) listTemplates() []string { return slices.Sorted(maps.Keys(x.templates)) }

// countTemplate returns how many active pods have a template, and how many of these are available.
func (x *podIndex) countTemplate(hash string) (active, available int) {
	if t := x.templates[hash]; t != nil {
		return t.byValue.Len(), t.available
	}
	return 0, 0
}

func signOf(add bool) int {
	if add {
		return 1
	}
	return -1
}

func setTreeMember(tree *btree.BTreeG[*indexedPod], p *indexedPod, member bool) {
	if member {
		tree.Set(p)
	} else {
		tree.Delete(p)
	}
}

// intSet is an ordered set that counts ranges and finds gaps in logarithmic time. The zero value is empty.
type intSet struct{ btree.Set[int] }

func (s *intSet) setMember(n int, member bool) {
	if member {
		s.Insert(n)
	} else {
		s.Delete(n)
	}
}

func (s *intSet) memberAt(i int) int {
	n, _ := s.GetAt(i)
	return n
}

func (s *intSet) countBelow(n int) int {
	return sort.Search(s.Len(), func(i int) bool { return s.memberAt(i) >= n })
}

// countRange counts the members in [from, to).
func (s *intSet) countRange(from, to int) int { return max(s.countBelow(to)-s.countBelow(from), 0) }

// firstMissing returns the lowest number that is at least from and is no member.
func (s *intSet) firstMissing(from int) int {
	if !s.Contains(from) {
		return from
	}
	start := s.countBelow(from)
	return from + sort.Search(s.Len()-start, func(i int) bool { return s.memberAt(start+i) != from+i })
}

// lastBelow returns the highest member below n, or -1.
func (s *intSet) lastBelow(n int) int {
	last := -1
	s.Descend(n-1, func(member int) bool { last = member; return false })
	return last
}
