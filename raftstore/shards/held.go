package shards

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The pause after a failure doubles between these. A function that has run for the longer one begins with the shorter.
const (
	firstPause = 100 * time.Millisecond
	maxPause   = 30 * time.Second
)

// Held is one tenure of a shard. All methods are safe for concurrent use.
type Held struct {
	shard int
	key   string
	token uint64

	ctx      context.Context
	end      context.CancelFunc
	kept     context.Context // ends when the fence may no longer hold
	lose     context.CancelFunc
	finished chan struct{} // closed once it has ended, and its function has returned or is given up

	stopTimeout time.Duration
	lastGate    atomic.Pointer[gate] // of the function's current run, also once it is closed
	openGate    chans.Latest[*gate]
	isPausing   atomic.Bool // between a failure of its function and the next run
	failedSave  sync.Once
}

// Shard returns the number of the shard, from 0.
func (h *Held) Shard() int { return h.shard }

// Token is a fencing token that increases from each tenure of the shard to the next. Other systems can reject tokens
// below the highest that they have seen for the shard.
func (h *Held) Token() uint64 { return h.token }

// Fence returns a condition that is true during this tenure, and not in a later one. A write with
// raftstore.If(h.Fence()) fails with raftstore.ErrLost afterwards, even if the member has not noticed yet. In a planned
// move the fence holds until the function has returned, so it can save its state after its context has ended.
//
// A restore brings back the tenures of its backup, until their leases end.
func (h *Held) Fence() raftstore.Cond {
	return raftstore.Cond{Key: h.key, Field: raftstore.Create, Number: h.token, IsFence: true}
}

func (h *Held) isFinished() bool { return chans.IsClosed(h.finished) }

// beginTenure starts the function for a shard whose row the member has created at a revision.
func (r *registration) beginTenure(ctx context.Context, shard int, created raftstore.Revision) *Held {
	h := &Held{
		shard: shard, key: r.ownerKey(shard), token: created,
		finished: make(chan struct{}), stopTimeout: r.member.StopTimeout,
	}
	h.ctx, h.end = context.WithCancel(ctx)
	h.kept, h.lose = context.WithCancel(r.kept)

	r.tenures[shard] = h
	r.unfinished++
	previous := r.local[shard].Swap(h)
	r.reportOwner(shard)

	returned := make(chan struct{})
	go func() {
		defer close(returned)
		if previous != nil { // after a lost lease its function may still run
			<-previous.finished
		}
		if err := r.work(h); err != nil {
			r.noteFailedSave(ctx, h, err)
		}
	}()

	context.AfterFunc(h.ctx, func() {
		r.reportOwner(shard)
		ended := time.Now()
		select {
		case <-returned:
			h.stopServing() // the function may have left Serve to another goroutine
			r.awaitReleaseRound(ended)
		case <-time.After(r.member.StopTimeout):
			r.log.Warn("a shard's function has not returned in time, and loses its fence", "shard", shard)
			r.noteFailedSave(ctx, h, fmt.Errorf("its function has outlasted StopTimeout: %w", context.DeadlineExceeded))
		}

		close(h.finished)
		r.finished.add(h)
	})
	return h
}

// noteFailedSave counts a tenure once. registered is the context of its registration.
func (r *registration) noteFailedSave(registered context.Context, h *Held, err error) {
	h.failedSave.Do(func() {
		r.counters.failedSaves.Add(1)
		if r.running.Err() != nil || errors.Is(context.Cause(registered), clusterparts.ErrClosed) {
			r.noteUnsaved(h.shard, err)
		}
	})
}

// awaitReleaseRound lets slow functions finish together, so that their releases share a write.
func (r *registration) awaitReleaseRound(ended time.Time) {
	const round = 25 * time.Millisecond
	if time.Since(ended) > round {
		time.Sleep(round - time.Since(r.began)%round)
	}
}

// work runs the function until it succeeds or the tenure ends. It returns the failure of the last run if that may
// have been a save: if the run has served, or has outlasted the tenure.
func (r *registration) work(h *Held) (unsaved error) {
	pauses := retry.Backoff{First: firstPause, Max: maxPause}
	for h.ctx.Err() == nil {
		began := time.Now()
		err := retry.CatchPanic(func() error { return r.f(h.ctx, h) })

		// After Serve, a cancelled context is that of a save, which has forgotten context.WithoutCancel.
		hasEnded, hasServed := h.ctx.Err() != nil, h.lastGate.Load() != nil
		if err == nil || hasEnded && !hasServed && errors.Is(err, context.Canceled) {
			return nil
		}

		r.counters.failures.Add(1)
		r.log.Warn("a shard's function has failed", "shard", h.shard, "error", err)
		if hasEnded {
			return err
		}

		if time.Since(began) > maxPause {
			pauses.Reset()
		}

		unsaved = nil
		if hasServed {
			unsaved = err
		}

		h.isPausing.Store(true)
		h.stopServing() // no request may reach the state of this run
		pauses.Wait(h.ctx)
		h.isPausing.Store(false)
	}
	return unsaved
}
