package raftstore

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// A feed is one History call to a server, whose batches all of a client's watchers of the same range share. It goes as
// fast as the fastest of them. One that falls behind what the feed retains opens a feed of its own.
type feed struct {
	remote  *Remote
	request historyRequest
	from    Revision
	cancel  context.CancelFunc
	demand  wakeup // a watcher has read all there is

	pauses int // in a row, after each of which more batches had arrived; only receiveBatches uses it

	watchers int // feedRegistry.mu guards it

	mu      sync.Mutex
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
	feed     *feed
	position int // number of batches read
}

var errFellBehind = errors.New("behind the feed")

// followHistory passes the batches from a revision on to deliver, which must not change them, until something fails.
func (r *Remote) followHistory(
	ctx context.Context,
	request historyRequest,
	next Revision,
	progressRequests <-chan struct{},
	deliver func([]Batch) error,
) error {
	for mayShare := true; ; {
		cursor := r.joinFeed(request, next, mayShare)
		err := cursor.deliverBatches(ctx, &next, progressRequests, deliver)
		compacted, isCompacted := errors.AsType[*CompactedError](err)
		mayShare = !isCompacted
		if isCompacted && compacted.Oldest <= next && cursor.feed.from != next {
			continue // it was a slower watcher's revision
		}
		if !errors.Is(err, errFellBehind) {
			return err
		}
	}
}

func (r *Remote) joinFeed(request historyRequest, from Revision, mayShare bool) feedCursor {
	r.feeds.mu.Lock()
	defer r.feeds.mu.Unlock()

	shared := r.feeds.shared[request]
	isAhead := false // of the shared feed, which is then of no use to later watchers either
	if shared != nil {
		shared.mu.Lock()
		isAhead = shared.err != nil || from > shared.next+feedMaxLag
		cursor, fits := feedCursor{shared, shared.dropped}, from >= shared.oldest && !isAhead
		shared.mu.Unlock()
		if fits && mayShare {
			shared.watchers++
			return cursor
		}
	}

	ctx, cancel := context.WithCancel(r.life.ctx)
	f := &feed{
		remote: r, request: request, from: from, oldest: from, next: from, cancel: cancel, watchers: 1,
		demand: newWakeup(), arrived: make(chan struct{}),
	}
	if shared == nil || isAhead {
		if r.feeds.shared == nil {
			r.feeds.shared = map[historyRequest]*feed{}
		}
		r.feeds.shared[request] = f
	}

	if !r.life.goUnlessStopping(func() { f.end(f.receiveBatches(ctx)) }) {
		f.end(r.life.stopReason())
	}

	return feedCursor{feed: f}
}

func (f *feed) leave() {
	feeds := &f.remote.feeds
	feeds.mu.Lock()
	defer feeds.mu.Unlock()

	f.watchers--
	if f.watchers == 0 {
		f.cancel()
		if feeds.shared[f.request] == f {
			delete(feeds.shared, f.request)
		}
	}
}

func (f *feed) isShared() bool {
	f.remote.feeds.mu.Lock()
	defer f.remote.feeds.mu.Unlock()
	return f.watchers > 1
}

// deliverBatches advances next, and leaves the feed when it returns.
func (c *feedCursor) deliverBatches(
	ctx context.Context, next *Revision, progressRequests <-chan struct{}, deliver func([]Batch) error,
) error {
	defer c.feed.leave()
	for hasAsked := false; ; {
		batches, arrived, err := c.takeBatches(*next)
		if err != nil {
			return err
		}

		// A batch below next was for other watchers, or is the progress of a server that is behind this one.
		for len(batches) > 0 {
			n := 0
			for n < len(batches) && (batches[n].Revision >= *next || hasAsked && len(batches[n].Changes) == 0) {
				*next, hasAsked = max(*next, batches[n].Revision+1), hasAsked && len(batches[n].Changes) > 0
				n++
			}

			if n > 0 {
				if err := deliver(batches[:n]); err != nil {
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
		case _, isOpen := <-progressRequests:
			hasAsked = hasAsked || isOpen
			if isOpen {
				c.feed.requestProgress()
			} else {
				progressRequests = nil
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// takeBatches returns what the watcher has not read, or else a channel to wait on.
func (c *feedCursor) takeBatches(next Revision) (_ []Batch, arrived <-chan struct{}, _ error) {
	f := c.feed
	f.mu.Lock()
	defer f.mu.Unlock()

	if c.position < f.dropped && next < f.oldest {
		return nil, nil, errFellBehind
	}

	batches := f.batches[max(c.position-f.dropped, 0):]
	c.position = f.dropped + len(f.batches)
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

func (f *feed) requestProgress() {
	f.mu.Lock()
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
	return f.remote.repeatCall(ctx, waitsOnReplica, func(s *rpc.Session) error {
		request := newRequest(callHistory)
		if f.request.filter.OpOrder {
			request = newRequest(callHistoryInOpOrder)
		}

		request.historyRequest(&f.request, &next)
		call, err := startCall(s, request, waitsOnReplica)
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
			if isFull := f.appendBatch(b, size); isFull || !call.HasMore() {
				return f.awaitWatchers(ctx, call, isFull)
			}

			return nil
		})

		return cmp.Or(err, clusterparts.ErrWatchEnded)
	})
}

// appendBatch reports whether the feed has read far enough ahead.
func (f *feed) appendBatch(b Batch, size int) (isFull bool) {
	retention := 0
	if f.isShared() {
		retention = feedRetention
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	// A few batches always stay, so that the watchers of a large one can all read it.
	for len(f.batches) > 4 && f.size-f.sizes[0] >= max(f.unread, retention) {
		f.oldest, f.size = max(f.oldest, f.batches[0].Revision+1), f.size-f.sizes[0]
		f.batches, f.sizes, f.dropped = f.batches[1:], f.sizes[1:], f.dropped+1
	}

	f.batches, f.sizes = append(f.batches, b), append(f.sizes, size)
	f.size, f.unread, f.next = f.size+size, f.unread+size, max(f.next, b.Revision+1)
	return f.unread >= feedReadAhead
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
	f.wakeWatchers()
}
