package lock

import (
	"cmp"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// Queues has a Queue for each lock that is in use on a replica. It is safe for concurrent use.
type Queues struct {
	View func() *mvcc.View // returns the replica's newest view

	mu     sync.Mutex
	byName map[string]*Queue
}

// Queue is the order of a lock's contenders, whose keys sort by lease. All waiters and observers of the lock share it.
// A list for each would take quadratic memory, and a search for each quadratic time. It is safe for concurrent use.
type Queue struct {
	queues *Queues
	name   string
	users  int // guarded by queues.mu

	mu         sync.Mutex
	rev        uint64      // no contender of this revision is missing
	contenders []Contender // oldest first; some may have departed
	scanned    int         // how many the last scan has found
}

// Open returns the queue of a lock. The caller must Close it.
func (qs *Queues) Open(name string) *Queue {
	qs.mu.Lock()
	defer qs.mu.Unlock()

	if qs.byName == nil {
		qs.byName = map[string]*Queue{}
	}
	if qs.byName[name] == nil {
		qs.byName[name] = &Queue{queues: qs, name: name}
	}

	q := qs.byName[name]
	q.users++
	return q
}

// Close frees the queue with its last user.
func (q *Queue) Close() {
	q.queues.mu.Lock()
	defer q.queues.mu.Unlock()

	q.users--
	if q.users == 0 {
		delete(q.queues.byName, q.name)
	}
}

// Predecessor returns the newest view, and the youngest contender in it that is older than token, or else the zero
// Contender. The replica must have reached the revision token.
func (q *Queue) Predecessor(token uint64) (*mvcc.View, Contender) {
	q.mu.Lock()
	defer q.mu.Unlock()

	// Revisions only grow, so no older contender comes later, unless a client attaches an existing key to a lease,
	// which Lock never does.
	v := q.queues.View()
	if token > q.rev {
		q.catchUp(v)
	}

	end, _ := slices.BinarySearchFunc(q.contenders, Contender{Token: token}, compareAge)
	start := end
	for start > 0 && !q.contenders[start-1].ExistsIn(v) {
		start--
	}
	q.drop(start, end)

	if start == 0 {
		return v, Contender{}
	}
	return v, q.contenders[start-1]
}

// Holder is the function Holder for the newest view, which it returns.
func (q *Queue) Holder() (*mvcc.View, mvcc.Version) {
	q.queues.mu.Lock()
	isShared := q.users > 1
	q.queues.mu.Unlock()

	q.mu.Lock()
	defer q.mu.Unlock()

	v := q.queues.View()
	if !isShared && q.rev == 0 { // a list would not pay off for one question
		return v, Holder(v, v.Rev, q.name)
	}
	q.catchUp(v)

	for len(q.contenders) > 0 && !q.contenders[0].ExistsIn(v) {
		q.drop(0, 1)
	}

	if len(q.contenders) == 0 {
		return v, mvcc.Version{}
	}
	return v, v.Get(q.contenders[0].Key, v.Rev)
}

func compareAge(a, b Contender) int {
	return cmp.Or(cmp.Compare(a.Token, b.Token), cmp.Compare(a.Key, b.Key))
}

// drop moves nothing at the head of the queue, where most contenders depart.
func (q *Queue) drop(start, end int) {
	if start == 0 {
		q.contenders = q.contenders[end:]
	} else {
		q.contenders = slices.Delete(q.contenders, start, end)
	}
}

// catchUp adds the contenders that have come since q.rev, from the history. It scans the lock's keys instead if that
// is cheaper or the history is gone, and now and then to get rid of those that have departed unnoticed.
func (q *Queue) catchUp(v *mvcc.View) {
	since := q.rev
	q.rev = v.Rev

	if since < v.Floor || v.Rev-since > uint64(len(q.contenders)) || len(q.contenders) > 2*q.scanned {
		q.contenders = q.contenders[:0]
		walkContenders(v, v.Rev, q.name, func(k mvcc.Version) { q.contenders = append(q.contenders, contenderOf(k)) })
		slices.SortFunc(q.contenders, compareAge)
		q.scanned = len(q.contenders)
		return
	}

	for k := range v.Since(since) {
		if !IsContender(k, q.name) {
			continue
		}

		c := contenderOf(k)
		if i, isKnown := slices.BinarySearchFunc(q.contenders, c, compareAge); !isKnown {
			q.contenders = slices.Insert(q.contenders, i, c)
		}
	}
}

func contenderOf(k mvcc.Version) Contender { return Contender{k.Key(), k.Create(), k.Lease()} }
