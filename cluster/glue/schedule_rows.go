package glue

import (
	"context"
	"iter"
	"maps"
	"math"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

// rowIndex finds the row of a pod, and the rows on a node. The loop knows a pod by namespace and name, and a table may
// have any keys.
type rowIndex struct {
	prefix    string         // of the table
	delivered watch.Revision // up to which the loop has seen the rows

	mu     sync.Mutex
	byPod  map[scheduler.PodRef]string
	byKey  map[string]seenRow
	byNode map[string]map[string]occupant // and by key
	byGang map[string]map[string]struct{} // the keys of the members that count towards the minimum
}

// seenRow is a row as the loop was last told of it.
type seenRow struct {
	pod      scheduler.PodRef
	revision raftstore.Revision
	gang     string // its key, or ""
	occupies string // the node under which byNode has the row, or ""
}

// occupant is a row that takes room on a node, or is being bound to it.
type occupant struct {
	since     raftstore.Revision // at which the row had the node; math.MaxUint64 while it is being bound
	unchanged raftstore.Cond     // fails after a write that the loop does not know of
}

func newRowIndex(prefix string) *rowIndex {
	return &rowIndex{
		prefix: prefix,
		byPod:  map[scheduler.PodRef]string{}, byKey: map[string]seenRow{}, byNode: map[string]map[string]occupant{},
		byGang: map[string]map[string]struct{}{},
	}
}

// observe returns a watch that records each event before it passes the event on. pods must send no Reset, which holds
// for a cache.
func (x *rowIndex) observe(pods clusterparts.Watch[scheduler.Pod]) clusterparts.Watch[scheduler.Pod] {
	return func(ctx context.Context) iter.Seq2[clusterparts.Event[scheduler.Pod], error] {
		return func(yield func(clusterparts.Event[scheduler.Pod], error) bool) {
			for ev, err := range pods(ctx) {
				if ev.Op == clusterparts.Put || ev.Op == clusterparts.Delete {
					x.record(&ev)
				}
				if !yield(ev, err) {
					return
				}

				if ev.Op == clusterparts.Synced || ev.Op == clusterparts.Progress {
					x.delivered.Set(ev.Revision)
				}
			}
		}
	}
}

func (x *rowIndex) record(ev *clusterparts.Event[scheduler.Pod]) {
	x.mu.Lock()
	defer x.mu.Unlock()

	// The row's former pod may have moved to another key by now.
	former := x.byKey[ev.Key]
	if x.byPod[former.pod] == ev.Key {
		delete(x.byPod, former.pod)
	}

	delete(x.byGang[former.gang], ev.Key)
	if len(x.byGang[former.gang]) == 0 {
		delete(x.byGang, former.gang)
	}

	before, wasThere := x.byNode[ev.Value.Node][ev.Key]
	x.vacate(ev.Key)
	delete(x.byKey, ev.Key)
	if ev.Op == clusterparts.Delete {
		return
	}

	x.byPod[ev.Value.Ref()] = ev.Key
	x.byKey[ev.Key] = seenRow{pod: ev.Value.Ref(), revision: ev.Revision, gang: x.recordMember(ev.Key, &ev.Value)}
	if ev.Value.Node == "" || ev.Value.Finished {
		return
	}

	now := occupant{since: ev.Revision, unchanged: x.atMost(ev.Key, raftstore.Mod, ev.Revision)}
	if wasThere {
		now.since = min(now.since, before.since)
	}
	x.occupy(ev.Key, ev.Value.Node, now)
}

// recordMember returns the key of a pod's gang, or "". The caller holds mu.
func (x *rowIndex) recordMember(key string, p *scheduler.Pod) (gang string) {
	if p.Gang == "" {
		return ""
	}

	gang = p.Namespace + "/" + p.Gang
	if p.Finished || p.Node != "" && !p.Terminating {
		if x.byGang[gang] == nil {
			x.byGang[gang] = map[string]struct{}{}
		}
		x.byGang[gang][key] = struct{}{}
	}
	return gang
}

// gangOf returns the key of a pod's gang, or "".
func (x *rowIndex) gangOf(ref scheduler.PodRef) string {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.byKey[x.byPod[ref]].gang
}

// maxGuardedMembers keeps a transaction within the store's limits. In a larger gang, a member that leaves during the
// write of another one's binding counts as having left just after it.
const maxGuardedMembers = 256

// guardMembers makes tx conflict with a change of the members that a pod's gang already has.
func (x *rowIndex) guardMembers(tx *raftstore.Tx, ref scheduler.PodRef) {
	x.mu.Lock()
	var keys []string
	if members := x.byGang[x.byKey[x.byPod[ref]].gang]; len(members) <= maxGuardedMembers {
		keys = slices.Collect(maps.Keys(members))
	}
	x.mu.Unlock()

	for _, key := range keys {
		_, _ = tx.Get(x.prefix + key) // a failed read fails the transaction
	}
}

func (x *rowIndex) atMost(key string, field raftstore.Field, limit uint64) raftstore.Cond {
	return raftstore.Cond{Key: x.prefix + key, Field: field, Is: raftstore.Less, Number: limit + 1}
}

// occupy lists a known row under a node. The caller holds mu.
func (x *rowIndex) occupy(key, node string, o occupant) {
	x.vacate(key)
	if x.byNode[node] == nil {
		x.byNode[node] = map[string]occupant{}
	}
	x.byNode[node][key] = o

	row := x.byKey[key]
	row.occupies = node
	x.byKey[key] = row
}

// vacate takes a row off its node's list. The caller holds mu.
func (x *rowIndex) vacate(key string) {
	node := x.byKey[key].occupies
	delete(x.byNode[node], key)
	if len(x.byNode[node]) == 0 {
		delete(x.byNode, node)
	}
}

// find returns the key of a pod's row, or "".
func (x *rowIndex) find(ref scheduler.PodRef) string {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.byPod[ref]
}

// expectBinding tells other transactions that tx binds a row to a node. They tolerate that one write of the row.
func (x *rowIndex) expectBinding(tx *raftstore.Tx, to scheduler.Placement) error {
	key := x.find(to.Pod)
	if key == "" {
		return loop.ErrOutdated
	}

	kv, err := tx.Get(x.prefix + key)
	if err != nil {
		return err
	}

	x.mu.Lock()
	defer x.mu.Unlock()

	row, isKnown := x.byKey[key]
	isBound := row.occupies != "" && x.byNode[row.occupies][key].since != math.MaxUint64
	if !isKnown || isBound {
		return loop.ErrOutdated
	}

	// No further event would withdraw the condition on an old version, and it would block the node for good.
	if row.revision > tx.Revision() {
		return loop.ErrOutdated
	}

	writtenOnce := x.atMost(key, raftstore.Version, kv.Version+1)
	x.occupy(key, to.Node, occupant{since: math.MaxUint64, unchanged: writtenOnce})
	return nil
}

// guardPodsOn makes tx conflict with a change of a pod that is on the node. A pod that has come since the revision of
// tx would always conflict, so the caller must add the returned conditions for those.
func (x *rowIndex) guardPodsOn(tx *raftstore.Tx, node string) (latecomers []raftstore.Cond) {
	var settled []string
	x.mu.Lock()
	for _, o := range x.byNode[node] {
		if o.since <= tx.Revision() {
			settled = append(settled, o.unchanged.Key)
		} else {
			latecomers = append(latecomers, o.unchanged)
		}
	}
	x.mu.Unlock()

	for _, key := range settled {
		_, _ = tx.Get(key) // a missing row is guarded too, and a failed read fails the transaction
	}
	return latecomers
}
