package raftstore

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// A feed is one History call to a server, whose batches all of a client's watchers of the same range share. It goes as
// fast as the fastest of them. Those that fall behind what the feed retains are moved to a new feed right then, so that
// the server keeps their changes however long they stall.
type feed struct {
	remote  *Remote
	request historyRequest
	from    Revision
	cancel  context.CancelFunc
	demand  wakeup // a watcher has read all there is

	pauses int // in a row, after each of which more batches had arrived; only receiveBatches uses it

	// begun is closed once the server has responded, or a call has failed. Only receiveBatches and end mark it.
	begun     chan struct{}
	markBegun func()

	mu      sync.Mutex
	members map[*feedCursor]struct{}
	slowest Revision // no member wants an earlier revision
	batches []Batch  // read only; the slice only grows at its end and shrinks at its beginning
	sizes   []int    // of the batches, in bytes
	size    int      // their sum
	dropped int      // number of batches before batches[0]
	oldest  Revision // the batches have all changes from here on
	next    Revision // and before this one
	unread  int      // bytes that no watcher has taken
	waiters int
	arrived chan struct{} // closed and replaced when there are new batches, or an error
	err     error

	call         *rpc.Call // nil between servers
	wantProgress bool
}

const (
	feedReadAhead = 128 << 10 // bytes
	feedRetention = 1 << 20   // bytes, while watchers share the feed
	// A new watcher shares a feed that is at most so many revisions behind it.
	feedMaxLag = 4096
)

// feedRegistry has, for each request, the feed that new watchers try to share.
type feedRegistry struct {
	mu     sync.Mutex
	shared map[historyRequest]*feed
}

// feedCursor is a watcher's place in a feed.
type feedCursor struct {
	feed atomic.Pointer[feed] // changes only under the mutex of the feed that it leaves

	// That feed's mutex guards the rest.
	position int      // number of batches taken
	wants    Revision // the first revision that it has not taken
}

// feedFollower is a watcher that reads the history through feeds.
type feedFollower struct {
	request          historyRequest
	next             Revision
	progressRequests <-chan struct{}
	deliver          func([]Batch) error // must not change the batches
	onBegun          func()              // optional; called unless next turns out to be compacted from the start
}

// followHistory delivers the batches from the follower's next revision on, until something fails.
func (r *Remote) followHistory(ctx context.Context, w *feedFollower) error {
	for mayShare := true; ; mayShare = false {
		cursor := r.joinFeed(w.request, w.next, mayShare)
		err := cursor.deliverBatches(ctx, w)

		// The compacted revision may have been that of a slower watcher.
		compacted, isCompacted := errors.AsType[*CompactedError](err)
		if !isCompacted || compacted.Oldest > w.next || cursor.feed.Load().from == w.next {
			return err
		}
	}
}

func (r *Remote) joinFeed(request historyRequest, from Revision, mayShare bool) *feedCursor {
	r.feeds.mu.Lock()
	defer r.feeds.mu.Unlock()

	cursor := &feedCursor{wants: from}
	shared := r.feeds.shared[request]
	isAhead := false // of the shared feed, which is then of no use to later watchers either
	if shared != nil {
		shared.mu.Lock()
		isAhead = shared.err != nil || from > shared.next+feedMaxLag
		joins := mayShare && from >= shared.oldest && !isAhead
		if joins {
			shared.addMember(cursor)
		}
		shared.mu.Unlock()

		if joins {
			return cursor
		}
	}

	f, start := r.newFeed(request, from)
	f.addMember(cursor)
	if shared == nil || isAhead {
		if r.feeds.shared == nil {
			r.feeds.shared = map[historyRequest]*feed{}
		}
		r.feeds.shared[request] = f
	}

	start()
	return cursor
}

// newFeed returns a feed without members, and the function that starts it.
func (r *Remote) newFeed(request historyRequest, from Revision) (_ *feed, start func()) {
	ctx, cancel := context.WithCancel(r.life.ctx)
	f := &feed{
		remote: r, request: request, from: from, oldest: from, next: from, cancel: cancel,
		members: map[*feedCursor]struct{}{}, demand: newWakeup(), arrived: make(chan struct{}),
		begun: make(chan struct{}),
	}
	f.markBegun = sync.OnceFunc(func() { close(f.begun) })

	return f, func() {
		if !r.life.goUnlessStopping(func() { f.end(f.receiveBatches(ctx)) }) {
			f.end(r.life.stopReason())
		}
	}
}

// addMember needs mu.
func (f *feed) addMember(c *feedCursor) {
	f.members[c], f.slowest = struct{}{}, min(f.slowest, c.wants)
	c.feed.Store(f)
}

// lockFeed returns the cursor's feed with its mutex held.
func (c *feedCursor) lockFeed() *feed {
	for {
		f := c.feed.Load()
		f.mu.Lock()
		if f == c.feed.Load() {
			return f
		}
		f.mu.Unlock()
	}
}

func (c *feedCursor) leave() {
	f := c.lockFeed()
	delete(f.members, c)
	f.mu.Unlock()
	f.cancelIfUnused()
}

func (f *feed) cancelIfUnused() {
	feeds := &f.remote.feeds
	feeds.mu.Lock()
	defer feeds.mu.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()

	if len(f.members) == 0 {
		f.cancel()
		if feeds.shared[f.request] == f {
			delete(feeds.shared, f.request)
		}
	}
}

// awaitBeginning returns once the server has the watcher's place, or cannot be asked. Its errors are the feed's and
// ctx's.
func (c *feedCursor) awaitBeginning(ctx context.Context) error {
	f := c.feed.Load()
	select {
	case <-f.begun:
	default:
		c.requestProgress() // an idle range would get no response
	}

	select {
	case <-f.begun:
	case <-ctx.Done():
		return ctx.Err()
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.batches) > 0 {
		return nil
	}
	return f.err
}

// deliverBatches advances the follower, and leaves the feed when it returns.
func (c *feedCursor) deliverBatches(ctx context.Context, w *feedFollower) error {
	defer c.leave()
	if w.onBegun != nil {
		if err := c.awaitBeginning(ctx); err != nil {
			return err
		}
		w.onBegun()
	}

	for hasAsked := false; ; {
		batches, arrived, err := c.takeBatches()
		if err != nil {
			return err
		}

		// A batch below next was for other watchers, or is the progress of a server that is behind this one.
		for len(batches) > 0 {
			n := 0
			for n < len(batches) && (batches[n].Revision >= w.next || hasAsked && len(batches[n].Changes) == 0) {
				w.next, hasAsked = max(w.next, batches[n].Revision+1), hasAsked && len(batches[n].Changes) > 0
				n++
			}

			if n > 0 {
				if err := w.deliver(batches[:n]); err != nil {
					return err
				}
			}

			batches = batches[max(n, 1):]
		}

		if arrived == nil {
			continue
		}

		select {
		case <-arrived:
		case _, isOpen := <-w.progressRequests:
			hasAsked = hasAsked || isOpen
			if isOpen {
				c.requestProgress()
			} else {
				w.progressRequests = nil
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// takeBatches returns what the watcher has not read, or else a channel to wait on.
func (c *feedCursor) takeBatches() (_ []Batch, arrived <-chan struct{}, _ error) {
	f := c.lockFeed()
	defer f.mu.Unlock()

	batches := f.batches[max(c.position-f.dropped, 0):]
	c.position, c.wants = f.dropped+len(f.batches), max(c.wants, f.next)
	if f.unread > 0 {
		f.unread = 0
		f.demand.wakeLoop()
	}

	if len(batches) > 0 {
		return batches, nil, nil
	}

	f.waiters++
	return nil, f.arrived, f.err
}

func (c *feedCursor) requestProgress() {
	f := c.lockFeed()
	defer f.mu.Unlock()
	f.wantProgress = true
	if f.call != nil {
		f.call.Nudge()
	}
}

func (f *feed) useCall(call *rpc.Call) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.call = call
	if call != nil && f.wantProgress {
		call.Nudge()
	}
}

// receiveBatches always ends with an error.
func (f *feed) receiveBatches(ctx context.Context) error {
	next := f.from
	return f.remote.repeatCall(ctx, waitsOnReplica, func(s *rpc.Session) (err error) {
		defer func() {
			if !errors.As(err, new(*CompactedError)) { // watchers must find that one in f.err
				f.markBegun()
			}
		}()

		request := newRequest(callHistory)
		if f.request.filter.OpOrder {
			request = newRequest(callHistoryInOpOrder)
		}

		request.historyRequest(&f.request, &next)
		call, err := startCall(ctx, s, request, waitsOnReplica)
		if err != nil {
			return err
		}
		defer call.Close()

		f.useCall(call)
		defer f.useCall(nil)
		defer f.wakeWatchers()

		_, err = receiveStream(ctx, call, func(message *wire) error {
			var b Batch
			size := len(message.in.B) + 128
			message.batch(&b)
			if message.in.Err != nil {
				return message.finishReply(nil)
			}

			next = max(next, b.Revision+1)
			f.remote.noteRevision(b.Revision)
			isFull := f.appendBatch(b, size)
			f.markBegun()
			if isFull || !call.HasMore() {
				return f.awaitWatchers(ctx, call, isFull)
			}

			return nil
		})

		return cmp.Or(err, clusterparts.ErrWatchEnded)
	})
}

// appendBatch reports whether the feed has read far enough ahead.
func (f *feed) appendBatch(b Batch, size int) (isFull bool) {
	f.mu.Lock()
	f.dropBatches()
	f.batches, f.sizes = append(f.batches, b), append(f.sizes, size)
	f.size, f.unread, f.next = f.size+size, f.unread+size, max(f.next, b.Revision+1)
	isFull, isUnused := f.unread >= feedReadAhead, len(f.members) == 0
	f.mu.Unlock()

	if isUnused {
		f.cancelIfUnused()
	}
	return isFull
}

// dropBatches drops what the feed need not retain. It needs mu.
func (f *feed) dropBatches() {
	retention := 0
	if len(f.members) > 1 {
		retention = feedRetention
	}

	// A few batches always stay, so that the watchers of a large one can all read it.
	for len(f.batches) > 4 && f.size-f.sizes[0] >= max(f.unread, retention) {
		if first := f.batches[0]; len(first.Changes) > 0 {
			if first.Revision >= f.slowest {
				f.moveLaggards(first.Revision)
			}
			f.oldest = max(f.oldest, first.Revision+1)
		}

		f.size -= f.sizes[0]
		f.batches, f.sizes, f.dropped = f.batches[1:], f.sizes[1:], f.dropped+1
	}
}

// moveLaggards gives the members that have yet to take a revision a new feed, which begins with the batches of this
// one. It needs mu.
func (f *feed) moveLaggards(rev Revision) {
	var laggards []*feedCursor
	f.slowest = f.next
	for c := range f.members {
		if c.wants <= rev {
			laggards = append(laggards, c)
		} else {
			f.slowest = min(f.slowest, c.wants)
		}
	}

	if len(laggards) == 0 {
		return
	}

	own, start := f.remote.newFeed(f.request, f.next)
	own.mu.Lock()
	own.batches, own.sizes = slices.Clone(f.batches), slices.Clone(f.sizes)
	own.size, own.unread, own.dropped, own.oldest = f.size, f.size, f.dropped, f.oldest
	own.wantProgress = f.wantProgress
	for _, c := range laggards {
		delete(f.members, c)
		own.addMember(c)
	}
	own.mu.Unlock()

	start()
}

// awaitWatchers wakes them. A wake-up costs several times as much as an event, so after waking many it pauses, and they
// get several batches each time. The first pause is about what the wake-ups take. While batches keep coming it grows,
// to four times that.
func (f *feed) awaitWatchers(ctx context.Context, call *rpc.Call, isFull bool) error {
	if woken := f.wakeWatchers(); woken >= 64 && !isFull {
		pause := min(time.Duration(woken)*4*time.Microsecond, 5*time.Millisecond) << min(f.pauses, 2)
		err := f.remote.life.sleepUnlessStopped(ctx, pause)
		f.pauses++
		if !call.HasMore() {
			f.pauses = 0
		}
		return err
	}

	for isFull {
		select {
		case <-f.demand:
		case <-ctx.Done():
			return ctx.Err()
		}
		f.mu.Lock()
		isFull = f.unread > 0
		f.mu.Unlock()
	}

	return nil
}

func (f *feed) wakeWatchers() (woken int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	woken, f.waiters = f.waiters, 0
	if woken > 0 {
		close(f.arrived)
		f.arrived = make(chan struct{})
	}
	return woken
}

func (f *feed) end(err error) {
	f.mu.Lock()
	f.err = cmp.Or(f.remote.life.errIfStopping(), err)
	f.mu.Unlock()
	f.markBegun()
	f.wakeWatchers()
}
