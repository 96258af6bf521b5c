package watch

import (
	"container/list"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// maxTouched is how many revisions a topic remembers. A watcher that lags further scans the history.
const maxTouched = 256

// Hub tracks the watched spans and the revisions that recently touched each. All watchers of one span share a topic. It
// is safe for concurrent use.
type Hub struct {
	// Relists counts the watchers that had to begin again with a snapshot, because they had missed changes.
	Relists atomic.Uint64

	mu         sync.Mutex
	ranges     intervalTree      // topics of ranges
	keys       map[string]*topic // topics of single keys
	waiterKeys map[string]*topic // topics of KeyWaiters, which get no progress notifications
	idle       *list.List        // topics in ranges and keys, least recently notified first
	cursors    map[*Cursor]struct{}
	view       *mvcc.View // the last that Advance got, or nil; not older than seen
	seen       uint64     // the topics are current up to this revision
	epoch      uint64     // how often seen has gone backwards
	closed     bool
	closedChan chan struct{} // always closed

	touched      []*topic    // scratch space of advanceBatch
	pendingWakes []wakeGroup // queued for wakePending
}

// topic is a watched span. Hub.mu guards it.
type topic struct {
	span        mvcc.Span
	count       int // watchers
	since       uint64
	touched     []uint64 // ascending revisions after since that wrote to the span; shared, so append-only
	progressRev uint64   // watchers below this revision may report progress
	groups      []*wakeGroup
	idleElem    *list.Element // element of Hub.idle; nil for a topic of KeyWaiters
}

// wakeGroup is a part of a topic's watchers that share a wake channel. The groups of a large topic are woken one by
// one, so that other goroutines, above all the next writer, do not queue behind all of its watchers.
type wakeGroup struct {
	topic *topic
	count int
	wake  chan struct{} // nil if no watcher is waiting
}

const (
	wakeGroupSize = 32
	wakesPerYield = 64 // watchers woken before yielding the processor
)

// New returns a hub that begins at a revision.
func New(rev uint64) *Hub {
	h := &Hub{
		keys:       map[string]*topic{},
		waiterKeys: map[string]*topic{},
		idle:       list.New(),
		cursors:    map[*Cursor]struct{}{},
		seen:       rev,
		closedChan: make(chan struct{}),
	}
	close(h.closedChan)
	return h
}

// Seen returns the revision that Advance has reached.
func (h *Hub) Seen() uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.seen
}

// Count returns the number of watchers.
func (h *Hub) Count() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.cursors)
}

// Advance processes the writes up to v's revision and returns the number of watchers woken. It restarts the hub if v
// is older than Seen or its history does not reach back that far. Only one goroutine may call Advance.
func (h *Hub) Advance(v *mvcc.View) (woken int) {
	if h.Seen() > v.Rev || h.Seen()+1 < v.Floor {
		return h.restart(v)
	}

	h.replaceView(v)
	for more := true; more; {
		more = h.advanceBatch(v)
		woken += h.wakePending()
	}
	return woken
}

// wakePending wakes the groups that scheduleWake has queued and returns the number of their watchers.
func (h *Hub) wakePending() (woken int) {
	h.mu.Lock()
	pending := h.pendingWakes
	h.pendingWakes = nil
	h.mu.Unlock()

	n := 0
	for _, b := range pending {
		close(b.wake)
		woken += b.count
		n += b.count
		if n >= wakesPerYield {
			n = 0
			runtime.Gosched()
		}
	}

	return woken
}

// advanceBatchSize is how many writes are processed per acquisition of the lock.
const advanceBatchSize = 512

func (h *Hub) advanceBatch(v *mvcc.View) (more bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.idle.Len() == 0 && len(h.waiterKeys) == 0 {
		h.seen = v.Rev
		return false
	}

	n, last := 0, h.seen
	touch := func(t *topic) {
		n := len(t.touched)
		if n > 0 && t.touched[n-1] == last {
			return
		}
		if n == 0 || t.touched[n-1] <= h.seen {
			h.touched = append(h.touched, t)
		}

		if n == maxTouched {
			t.since = t.touched[n/2-1]
			t.touched = slices.Clone(t.touched[n/2:])
		}

		t.touched = append(t.touched, last)
	}

	for ver := range v.Since(h.seen) {
		if mod := ver.Mod(); mod > last {
			more = n >= advanceBatchSize
			if more {
				break
			}
			last = mod
		}

		n++
		key := ver.Key()
		if t := h.keys[key]; t != nil {
			touch(t)
		}
		if t := h.waiterKeys[key]; t != nil {
			touch(t)
		}

		h.ranges.visitContaining(key, touch)
	}

	h.seen = v.Rev
	if more {
		h.seen = last
	}

	for i, t := range h.touched {
		h.scheduleWake(t)
		h.touched[i] = nil
	}

	h.touched = h.touched[:0]
	return more
}

// scheduleWake queues a topic's watchers for wakePending and lets them report progress.
func (h *Hub) scheduleWake(t *topic) {
	t.progressRev = h.seen
	if t.idleElem != nil {
		h.idle.MoveToBack(t.idleElem)
	}

	for _, b := range t.groups {
		if b.wake != nil {
			h.pendingWakes = append(h.pendingWakes, *b)
			b.wake = nil
		}
	}
}

// NotifyProgress lets about n idle watchers report progress, least recently notified first. It returns how many it
// notified; fewer than n means that all are up to date.
func (h *Hub) NotifyProgress(n int) (notified int) {
	defer h.wakePending()
	h.mu.Lock()
	defer h.mu.Unlock()

	for e := h.idle.Front(); e != nil && notified < n; e = h.idle.Front() {
		t := e.Value.(*topic)
		if t.progressRev >= h.seen {
			break
		}
		notified += t.count
		h.scheduleWake(t)
	}

	return notified
}

// restart jumps to v when the revisions in between are unavailable, and wakes all watchers. A jump backwards means
// that the state was replaced, and invalidates every cursor.
func (h *Hub) restart(v *mvcc.View) (woken int) {
	h.mu.Lock()
	if v.Rev < h.seen {
		h.epoch++
	}

	h.seen, h.view = v.Rev, v
	h.updateAllTopics(func(t *topic) { t.since, t.touched = v.Rev, nil })
	for c := range h.cursors {
		c.backlog = nil
	}
	h.mu.Unlock()

	return h.wakePending()
}

// Close wakes all watchers. Later waits return immediately.
func (h *Hub) Close() {
	defer h.wakePending()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.closed = true
	h.updateAllTopics(func(*topic) {})
}

// updateAllTopics applies f to every topic and schedules its wake-up.
func (h *Hub) updateAllTopics(f func(*topic)) {
	var ts []*topic
	for e := h.idle.Front(); e != nil; e = e.Next() {
		ts = append(ts, e.Value.(*topic))
	}

	for _, t := range h.waiterKeys {
		ts = append(ts, t)
	}

	for _, t := range ts {
		f(t)
		h.scheduleWake(t)
	}
}

// joinTopic needs mu.
func (h *Hub) joinTopic(sp mvcc.Span, keyWaiter bool) (b *wakeGroup) {
	keys := h.keys
	if keyWaiter {
		keys = h.waiterKeys
	}

	key, one := sp.SingleKey()
	t := keys[key]
	if !one {
		t = h.ranges.findTopic(sp)
	}

	if t == nil {
		t = &topic{span: sp, since: h.seen, progressRev: h.seen}
		if one {
			keys[key] = t
		} else {
			h.ranges.insertTopic(t)
		}
		if !keyWaiter {
			t.idleElem = h.idle.PushBack(t)
		}
	}

	t.count++
	if n := len(t.groups); n > 0 && t.groups[n-1].count < wakeGroupSize {
		b = t.groups[n-1]
	} else {
		b = &wakeGroup{topic: t}
		t.groups = append(t.groups, b)
	}

	b.count++
	return b
}

// leaveTopic needs mu.
func (h *Hub) leaveTopic(b *wakeGroup) {
	t := b.topic
	b.count--
	if b.count == 0 {
		t.groups = slices.DeleteFunc(t.groups, func(o *wakeGroup) bool { return o == b })
	}

	t.count--
	if t.count > 0 {
		return
	}

	switch key, one := t.span.SingleKey(); {
	case !one:
		h.ranges.removeTopic(t)
	case t.idleElem == nil:
		delete(h.waiterKeys, key)
	default:
		delete(h.keys, key)
	}

	if t.idleElem != nil {
		h.idle.Remove(t.idleElem)
	}
}

// topicUpdate describes the changes to a topic after some revision.
type topicUpdate struct {
	complete    bool            // if false, touched has gaps and the history must be scanned
	touched     []uint64        // revisions up to seen that wrote to the span; read-only
	seen        uint64          // of the hub
	progressRev uint64          // of the topic
	epoch       uint64          // of the hub
	view        *mvcc.View      // of the hub
	wake        <-chan struct{} // closed when there may be new changes
}

func (h *Hub) updateSince(b *wakeGroup, rev uint64) topicUpdate {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.updateSinceLocked(b, rev)
}

func (h *Hub) updateSinceLocked(b *wakeGroup, rev uint64) topicUpdate {
	t := b.topic
	n := topicUpdate{
		complete:    rev >= t.since,
		seen:        h.seen,
		progressRev: t.progressRev,
		epoch:       h.epoch,
		view:        h.view,
		wake:        h.closedChan,
	}

	i, _ := slices.BinarySearch(t.touched, rev+1)
	n.touched = t.touched[i:]
	if !h.closed {
		if b.wake == nil {
			b.wake = make(chan struct{})
		}
		n.wake = b.wake
	}

	return n
}

// Idle watchers get one progress notification per round, in small batches that do not delay other work.
const (
	progressInterval       = 100 * time.Millisecond
	progressBatch          = 200
	progressCostPerWatcher = 50 * time.Microsecond // a round lasts at least this long per watcher

	// A wake-up costs more than an event, so after waking many watchers the hub pauses to let events accumulate.
	coalesceThreshold  = 256
	coalescePerWatcher = 8 * time.Microsecond
	maxCoalesceDelay   = 10 * time.Millisecond
)

// Run wakes watchers until done is closed: those affected by a change at once, the others periodically. fresh must be
// signalled whenever views has new views to return; the newest comes last.
func (h *Hub) Run(views func() []*mvcc.View, fresh, done <-chan struct{}) {
	defer h.Close()
	pause := time.NewTimer(0)
	defer pause.Stop()

	<-pause.C
	gather := time.NewTimer(0)
	defer gather.Stop()

	<-gather.C
	resting, news := false, fresh
	for {
		select {
		case <-news:
			woken := 0
			for _, v := range views() {
				woken += h.Advance(v)
			}
			if woken >= coalesceThreshold {
				news = nil
				gather.Reset(min(time.Duration(woken)*coalescePerWatcher, maxCoalesceDelay))
			}
		case <-gather.C:
			news = fresh
		case <-pause.C:
			resting = false
		case <-done:
			return
		}

		if !resting && h.NotifyProgress(progressBatch) > 0 {
			n := h.Count()
			pause.Reset(max(progressInterval, time.Duration(n)*progressCostPerWatcher) * progressBatch /
				time.Duration(max(n, progressBatch)))
			resting = true
		}
	}
}
