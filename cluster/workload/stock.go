package workload

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/tidwall/btree"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore"
)

// stockIndex orders the ready pods of one set for the takers of one process, and gives each taker another candidate.
// The index only suggests: the taker's transaction decides.
type stockIndex struct {
	mu             sync.Mutex
	status         Status
	pods           map[string]*stockPod // by key
	nodes          map[string]*stockNode
	packed, spread *btree.BTreeG[*podGroup] // the best first
	takenIDs       map[string]int
	doubtful       []*stockPod   // the oldest first; some may have another state by now
	queue          []*podRequest // those that wait, the oldest first
}

type stockState int

const (
	podUnlisted stockState = iota
	podFree
	podReserved // for a request
	// podDoubtful is a pod that is probably taken: by a transaction whose outcome is not known here, or by another
	// process. Such a pod is the last resort, until the watch tells or doubtPeriod is over.
	podDoubtful
	podTaken
)

const doubtPeriod = time.Second

type stockPod struct {
	key, template string
	created       raftstore.Revision // of its set's row
	labels        clusterparts.Labels
	node          *stockNode
	takeID        string
	row           stockRow // zero for an unusual pod

	state     stockState
	doubtedAt time.Time
}

type stockRow struct {
	value   []byte
	version raftstore.Revision
}

type stockNode struct {
	name    string
	labels  clusterparts.Labels // nil for a node without a row
	closing int                 // 0 for a node in good order; the higher, the more it is avoided
	busy    int                 // its pods that are not free
	groups  []*podGroup

	isDraining bool
}

// podGroup has the free pods of one template on one node.
type podGroup struct {
	node     *stockNode
	template string
	number   int // of the template
	pods     map[*stockPod]bool
}

// podRequest is a taker as the index knows it. The index's mutex guards the fields that change.
type podRequest struct {
	opts *TakeOptions
	wake chan struct{}

	created  raftstore.Revision // of the set's row
	reserved *stockPod
	misses   int // how many candidates others have taken first
	isQueued bool
}

// podSearch is the state of one run of a taker's transaction.
type podSearch struct {
	created    raftstore.Revision
	isThorough bool // doubtful pods count too
	rejected   map[string]bool
}

func newStockIndex() *stockIndex {
	newTree := func(busySign int) *btree.BTreeG[*podGroup] {
		return btree.NewBTreeGOptions(func(a, b *podGroup) bool {
			if c := cmp.Or(compareRanks(a, b), busySign*(a.node.busy-b.node.busy)); c != 0 {
				return c < 0
			}
			return cmp.Or(strings.Compare(a.node.name, b.node.name), strings.Compare(a.template, b.template)) < 0
		}, btree.Options{NoLocks: true})
	}

	return &stockIndex{
		pods: map[string]*stockPod{}, nodes: map[string]*stockNode{}, takenIDs: map[string]int{},
		packed: newTree(-1), spread: newTree(1),
	}
}

func compareRanks(a, b *podGroup) int {
	return cmp.Or(a.node.closing-b.node.closing, b.number-a.number)
}

func (r *podRequest) acceptsNode(n *stockNode) bool {
	if n.isDraining && !r.opts.Protected { // the drain would delete the pod as soon as it has left its set
		return false
	}
	if slices.Contains(r.opts.AvoidNodes, n.name) {
		return false
	}

	for key, want := range r.opts.NodeSelector {
		if value, has := n.labels[key]; !has || value != want {
			return false
		}
	}
	return true
}

func (r *podRequest) acceptsPod(p *stockPod) bool {
	return isOfRow(p.created, r.created) && r.opts.selectsPod(p.labels) && r.acceptsNode(p.node)
}

// reservePod returns the key of the request's candidate, or "". A request keeps its candidate until rejectPod.
func (x *stockIndex) reservePod(r *podRequest, search *podSearch) string {
	x.mu.Lock()
	defer x.mu.Unlock()

	r.created = search.created
	if !x.findCandidate(r, search) {
		return ""
	}
	return r.reserved.key
}

// reserveRow is reservePod for a request whose ID is not known to have a pod. It returns the candidate's row.
func (x *stockIndex) reserveRow(r *podRequest, created raftstore.Revision) stockRow {
	x.mu.Lock()
	defer x.mu.Unlock()

	r.created = created
	if x.takenIDs[r.opts.ID] > 0 || !x.findCandidate(r, &podSearch{}) {
		return stockRow{}
	}
	return r.reserved.row
}

// rejectPod notes that the request's transaction could not take its candidate.
func (x *stockIndex) rejectPod(r *podRequest, search *podSearch) {
	x.mu.Lock()
	defer x.mu.Unlock()

	if search.rejected == nil {
		search.rejected = map[string]bool{}
	}
	search.rejected[r.reserved.key] = true

	r.misses++
	x.endReservation(r, podDoubtful)
}

// enqueueRequest makes a request wait for its turn, and reports whether it is worth another try at once.
func (x *stockIndex) enqueueRequest(r *podRequest) bool {
	x.mu.Lock()
	defer x.mu.Unlock()

	isNew := !r.isQueued
	if isNew {
		r.isQueued = true
		x.queue = append(x.queue, r)
	}

	return x.findCandidate(r, &podSearch{isThorough: true}) || isNew && x.takenIDs[r.opts.ID] > 0
}

// endRequest gives the request's candidate a state if it is the pod that the taker has got, and frees it otherwise.
func (x *stockIndex) endRequest(r *podRequest, got *Pod, state stockState) {
	x.mu.Lock()
	defer x.mu.Unlock()

	if r.isQueued {
		x.queue = slices.DeleteFunc(x.queue, func(other *podRequest) bool { return other == r })
	}
	if r.reserved == nil {
		return
	}

	if got == nil || got.Key() != r.reserved.key {
		state = podFree
	}
	x.endReservation(r, state)
}

// hasUniqueNames reports whether the set's controller is known to use no name twice.
func (x *stockIndex) hasUniqueNames(created raftstore.Revision) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.status.Created == created && x.status.Memory.Series > 0
}

// describeLack says why a taker gets no pod.
func (x *stockIndex) describeLack(pool *Pool, opts *TakeOptions) string {
	x.mu.Lock()
	defer x.mu.Unlock()

	best, hasFree := x.packed.Min()
	switch taken := len(x.takenIDs); {
	case hasFree && best.node.isDraining && !opts.Protected:
		return "its ready pods are on nodes that are drained"
	case hasFree && (opts.Selector != nil || len(opts.NodeSelector)+len(opts.AvoidNodes) > 0):
		return "none of its ready pods matches the selectors"
	case pool != nil && pool.Max > 0 && taken >= pool.Max:
		return fmt.Sprintf("the pool has reached its Max of %d, with %s taken", pool.Max, pluralize(taken, "pod"))
	case x.status.Observed == 0:
		return x.status.describeProgress()
	case x.status.Message != "":
		return x.status.Message
	case x.status.Replicas == 0:
		return "it keeps no pods ready"
	}

	return "its next pods are starting"
}

// The methods below need mu.

// findCandidate reports whether the request has a reserved pod afterwards.
func (x *stockIndex) findCandidate(r *podRequest, search *podSearch) bool {
	x.endOldDoubts()
	if r.reserved != nil {
		return true
	}

	fits := func(p *stockPod) bool { return !search.rejected[p.key] && r.acceptsPod(p) }
	p := x.findFreePod(r, fits)
	if p == nil && search.isThorough {
		i := slices.IndexFunc(x.doubtful, func(p *stockPod) bool { return p.state == podDoubtful && fits(p) })
		if i >= 0 {
			p = x.doubtful[i]
		}
	}

	if p != nil {
		r.reserved = p
		x.setPodState(p, podReserved)
	}
	return p != nil
}

// missesBeforeScatter is how often a taker loses a pod to another process before it tries any node that is as good.
const missesBeforeScatter = 2

func (x *stockIndex) findFreePod(r *podRequest, fits func(*stockPod) bool) (found *stockPod) {
	groups := x.packed
	if r.opts.Spread {
		groups = x.spread
	}

	searchGroup := func(g *podGroup) (goOn bool) {
		if !r.acceptsNode(g.node) {
			return true
		}
		for p := range g.pods { // in random order, so processes that agree on the node seldom agree on the pod
			if fits(p) {
				found = p
				break
			}
		}
		return found == nil
	}

	if best, ok := groups.Min(); ok && r.misses >= missesBeforeScatter {
		if other, _ := groups.GetAt(rand.N(groups.Len())); compareRanks(best, other) == 0 {
			searchGroup(other)
		}
	}
	if found == nil {
		groups.Scan(searchGroup)
	}

	return found
}

func (x *stockIndex) endOldDoubts() {
	for len(x.doubtful) > 0 {
		p := x.doubtful[0]
		if p.state == podDoubtful && time.Since(p.doubtedAt) < doubtPeriod {
			return
		}

		x.doubtful = x.doubtful[1:]
		if p.state == podDoubtful {
			x.offerPod(p)
		}
	}
}

func (x *stockIndex) endReservation(r *podRequest, state stockState) {
	p := r.reserved
	r.reserved = nil

	switch {
	case p.state != podReserved: // the watch was first
	case state == podFree:
		x.offerPod(p)
	default:
		x.setPodState(p, state)
	}
}

// offerPod reserves a pod for the request that has waited longest, or makes the pod free.
func (x *stockIndex) offerPod(p *stockPod) {
	for _, r := range x.queue {
		if r.reserved == nil && r.acceptsPod(p) {
			r.reserved = p
			x.setPodState(p, podReserved)
			chans.Signal(r.wake)
			return
		}
	}

	x.setPodState(p, podFree)
}

func (x *stockIndex) wakeRequests(chosen func(*TakeOptions) bool) {
	for _, r := range x.queue {
		if chosen(r.opts) {
			chans.Signal(r.wake)
		}
	}
}

func (x *stockIndex) setPodState(p *stockPod, state stockState) {
	x.changeNode(p.node, func() {
		p.tallyOnNode(false)
		p.state = state
		p.tallyOnNode(true)
	})

	if state == podDoubtful {
		p.doubtedAt = time.Now()
		x.doubtful = append(x.doubtful, p)
	}
}

func (p *stockPod) tallyOnNode(add bool) {
	switch {
	case p.state == podUnlisted:
	case p.state != podFree:
		p.node.busy += signOf(add)
	case add:
		p.node.groupOf(p.template).pods[p] = true
	default:
		delete(p.node.groupOf(p.template).pods, p)
	}
}

func (n *stockNode) groupOf(template string) *podGroup {
	for _, g := range n.groups {
		if g.template == template {
			return g
		}
	}

	g := &podGroup{node: n, template: template, pods: map[*stockPod]bool{}}
	n.groups = append(n.groups, g)
	return g
}

// changeNode keeps the node's groups in order across a change, and forgets what has become empty.
func (x *stockIndex) changeNode(n *stockNode, change func()) {
	for _, g := range n.groups {
		x.packed.Delete(g)
		x.spread.Delete(g)
	}

	change()

	n.groups = slices.DeleteFunc(n.groups, func(g *podGroup) bool { return len(g.pods) == 0 })
	for _, g := range n.groups {
		if i := x.status.indexOfTemplate(g.template); i >= 0 {
			g.number = x.status.Templates[i].Number
		}
		x.packed.Set(g)
		x.spread.Set(g)
	}

	if n.labels == nil && n.busy == 0 && len(n.groups) == 0 {
		delete(x.nodes, n.name)
	}
}

func (x *stockIndex) nodeNamed(name string) *stockNode {
	if x.nodes[name] == nil {
		x.nodes[name] = &stockNode{name: name}
	}
	return x.nodes[name]
}

// listReadyPod keeps the reservation of a pod that was listed before. A pod is not ready while it changes its node.
func (x *stockIndex) listReadyPod(key string, pod *Pod, row raftstore.KV) {
	p := x.pods[key]
	if p == nil || p.takeID != "" || p.template != pod.Origin.Template {
		x.unlistPod(key)
		p = &stockPod{key: key, template: pod.Origin.Template, node: x.nodeNamed(pod.Status.Node)}
		x.pods[key] = p
	}

	p.row = stockRow{}
	if len(row.Value) <= maxStockRowBytes && row.Lease == 0 {
		p.row = stockRow{row.Value, row.Mod}
	}

	p.labels, p.created = pod.Labels, pod.Origin.Created
	if p.state != podReserved && p.state != podTaken {
		x.offerPod(p)
	}
}

func (x *stockIndex) listTakenPod(key string, s *PodStatus) {
	x.unlistPod(key)

	p := &stockPod{key: key, node: x.nodeNamed(s.Node), takeID: s.Taken.ID}
	x.pods[key] = p
	x.takenIDs[p.takeID]++
	x.setPodState(p, podTaken)

	x.wakeRequests(func(o *TakeOptions) bool { return o.ID == p.takeID })
}

func (x *stockIndex) unlistPod(key string) {
	p := x.pods[key]
	if p == nil {
		return
	}

	delete(x.pods, key)
	x.setPodState(p, podUnlisted)
	if x.takenIDs[p.takeID] > 1 {
		x.takenIDs[p.takeID]--
	} else {
		delete(x.takenIDs, p.takeID)
	}
}
