package shards

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// leave waits for the ended tenures, and hands each shard over as soon as its own function has returned. If a write
// fails, the shards move when the lease ends.
func (r *registration) leave(ended context.Context) {
	if chans.IsClosed(r.held.Done()) {
		return
	}

	r.isLeaving.Store(true)
	registered, cancel := context.WithCancel(context.WithoutCancel(ended))
	defer cancel()
	go func() {
		select {
		case <-r.held.Done():
			cancel()
		case <-registered.Done():
		}
	}()

	ctx, stop := context.WithTimeout(registered, r.member.StopTimeout)
	defer stop()
	ctx = retry.HideDeadline(ctx)

	err := r.announceLeaving(ctx)
	if r.member.Addr != "" { // the quiet before the announcement shows nothing about what the senders know
		r.transit.restartQuietPeriod()
	}
	if err == nil {
		r.adoptLastClaims(ctx, ended)
	}

	for r.hasRunningFunction() {
		if err == nil && ctx.Err() == nil {
			err = r.releaseFinished(ctx)
		}

		select {
		case <-r.finished.added:
		case <-r.held.Done(): // Register logs a loss
			return
		}
	}

	if err == nil {
		err = r.passRequestsOn(registered)
	}
	if err != nil && !chans.IsClosed(r.held.Done()) {
		r.log.Warn("cannot hand the shards over; they move when the member's lease ends", "error", err)
	}
}

// adoptLastClaims gives ended tenures to the shards that were claimed just before the stop, so that they do not wait
// for the slowest function, or for the quiet period. No claim succeeds once the member is leaving.
func (r *registration) adoptLastClaims(ctx, ended context.Context) {
	isLeaving := func() bool {
		member := r.view.Load().members[r.member.Name]
		return member == nil || member.row.IsLeaving
	}
	if r.await(ctx, isLeaving) == nil {
		r.review(ended, r.view.Load())
	}
}

func (r *registration) hasRunningFunction() bool {
	r.takeFinished()
	return r.unfinished > 0
}

// announceLeaving takes the member out of the plan.
func (r *registration) announceLeaving(ctx context.Context) error {
	if r.member.KeepFor > 0 {
		if err := r.keepShards(ctx); err != nil {
			r.log.Warn("cannot keep the shards; handing them over", "error", err)
		}
	}
	return r.held.Proclaim(ctx, r.member.row(true))
}

// keepShards uses a TTL, since each change of Raft's leader would start a lease again, as in a rolling update.
func (r *registration) keepShards(ctx context.Context) error {
	var kept keptRow
	v := r.view.Load()
	for shard, target := range v.plan.targets {
		holder := v.plan.keepers[shard]
		if owner := v.owner(shard); owner != nil {
			holder = owner.row.Name
		}

		if target == r.member.Name && holder == target {
			kept.Shards = append(kept.Shards, shard)
		}
	}

	key := r.prefix + keptPrefix + r.member.Name
	_, err := r.store.Txn(ctx, raftstore.Txn{
		If:   []raftstore.Cond{r.held.Fence()},
		Then: []raftstore.Op{{Kind: raftstore.PutKey, Key: key, Value: encode(kept), TTL: r.member.KeepFor}},
	})
	return err
}

// transit has the requests that a stopping member must not leave behind: those that wait for an owner, and those that
// others have forwarded to it, until they are served here or the next owner responds. It is safe for concurrent use.
type transit struct {
	requests   atomic.Int64
	quietSince atomic.Pointer[time.Time] // the last forwarded request, or the announcement of a stop
}

// quietPeriod without a forwarded request shows that the others know of a stop. A request that meets the closing of
// its connection has an unknown outcome, so they must not send any more.
const quietPeriod = 100 * time.Millisecond

func (t *transit) restartQuietPeriod() { t.quietSince.Store(new(time.Now())) }

func (t *transit) isQuiet() bool {
	since := t.quietSince.Load()
	return t.requests.Load() == 0 && (since == nil || time.Since(*since) >= quietPeriod)
}

// passRequestsOn keeps the member, and so its store and its server, until the requests in transit have reached the new
// owners, and the senders know of the stop. Without another member there is no new owner to wait for.
func (r *registration) passRequestsOn(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, r.maxWait)
	defer cancel()

	for !r.transit.isQuiet() && len(r.view.Load().listMembers()) > 0 {
		if err := r.releaseFinished(retry.HideDeadline(ctx)); err != nil {
			return err
		}
		if !retry.Sleep(ctx, quietPeriod/20) {
			break
		}
	}
	return nil
}
