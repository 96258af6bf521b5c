package shards

import (
	"context"
	"errors"
	"time"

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

	ctx context.Context
	end context.CancelFunc

	finished   chan struct{} // closed once it has ended, and its function has returned or is given up
	isReleased bool          // its row is deleted; only its registration uses this
}

// Shard returns the number of the shard, from 0.
func (h *Held) Shard() int { return h.shard }

// Token is a fencing token that increases from each tenure of the shard to the next. Other systems can reject tokens
// below the highest that they have seen for the shard.
func (h *Held) Token() uint64 { return h.token }

// Fence returns a condition that is true during this tenure, and never again. A write with raftstore.If(h.Fence())
// fails with raftstore.ErrLost afterwards, even if the member has not noticed yet. In a planned move the fence holds
// until the function has returned, so the function can save its state after its context has ended.
//
// A restore brings back the tenures of its backup, until their leases end.
func (h *Held) Fence() raftstore.Cond {
	return raftstore.Cond{Key: h.key, Field: raftstore.Create, Number: h.token, IsFence: true}
}

func (h *Held) isFinished() bool { return chans.IsClosed(h.finished) }

// beginTenure starts the function for a shard whose row the member has created at a revision.
func (r *registration) beginTenure(ctx context.Context, shard int, created raftstore.Revision) {
	h := &Held{shard: shard, key: r.ownerKey(shard), token: created, finished: make(chan struct{})}
	h.ctx, h.end = context.WithCancel(ctx)
	r.tenures[shard] = h
	previous := r.local[shard].Swap(h)

	returned := make(chan struct{})
	go func() {
		defer close(returned)
		if previous != nil { // after a lost lease its function may still run
			<-previous.finished
		}
		r.work(h)
	}()

	context.AfterFunc(h.ctx, func() {
		ended := time.Now()
		select {
		case <-returned:
			r.awaitReleaseRound(ended)
		case <-time.After(r.member.StopTimeout):
			r.log.Warn("a shard's function has not returned in time, and loses its fence", "shard", shard)
		}

		close(h.finished)
		chans.Signal(r.finished)
	})
}

// awaitReleaseRound lets slow functions finish together. Each release costs every member a new view and a new plan, so
// one release for each shard would cost the square of their number.
func (r *registration) awaitReleaseRound(ended time.Time) {
	const round = 25 * time.Millisecond
	if time.Since(ended) > round {
		time.Sleep(round - time.Since(r.began)%round)
	}
}

// work runs the function until it succeeds or the tenure ends.
func (r *registration) work(h *Held) {
	pauses := retry.Backoff{First: firstPause, Max: maxPause}
	for h.ctx.Err() == nil {
		began := time.Now()
		err := retry.CatchPanic(func() error { return r.f(h.ctx, h) })
		if err == nil || h.ctx.Err() != nil && errors.Is(err, context.Canceled) {
			return
		}

		r.failures.Add(1)
		r.log.Warn("a shard's function has failed", "shard", h.shard, "error", err)
		if time.Since(began) > maxPause {
			pauses.Reset()
		}
		pauses.Wait(h.ctx)
	}
}
