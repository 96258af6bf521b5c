package shards

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// shardsPerTxn keeps a transaction below the store's 1 MiB with the longest names and addresses, also if JSON escapes
// each of their bytes.
const shardsPerTxn = 100

// registration is a member for as long as one lease lasts. It carries out its own part of the plan.
type registration struct {
	*membership
	held  *raftstore.Held // of the member's row
	began time.Time
	kept  context.Context // ends with the lease
	lose  context.CancelFunc

	reviewed   *view         // the last one that the rest has been compared with
	tenures    map[int]*Held // by shard, until they are finished and the view lacks their rows
	free       map[int]bool  // the shards to claim
	unfinished int           // tenures that have not been taken from finished
	unreleased []*Held       // those that have, until their rows are deleted
	finished   finishedTenures
}

func (m *membership) register(held *raftstore.Held) *registration {
	m.lease.Store(int64(held.Lease()))
	m.isLeaving.Store(false)

	r := &registration{
		membership: m, held: held, began: time.Now(), reviewed: newView(m.shards),
		tenures: map[int]*Held{}, free: map[int]bool{}, finished: finishedTenures{added: make(chan struct{}, 1)},
	}
	r.kept, r.lose = context.WithCancel(context.Background())
	return r
}

// finishedTenures brings them to their registration. It is safe for concurrent use.
type finishedTenures struct {
	added chan struct{}

	mu      sync.Mutex
	tenures []*Held
}

func (f *finishedTenures) add(h *Held) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.tenures = append(f.tenures, h)
	chans.Signal(f.added)
}

// takeFinished returns the tenures that have finished since the last call, and notes that they are to be released.
func (r *registration) takeFinished() []*Held {
	r.finished.mu.Lock()
	defer r.finished.mu.Unlock()

	taken := r.finished.tenures
	r.finished.tenures = nil
	r.unfinished -= len(taken)
	r.unreleased = append(r.unreleased, taken...)
	return taken
}

// serve returns once all functions have returned or are given up, and the end of the lease then deletes the last rows.
// If the lease is lost it returns at once, so that one slow function does not keep the member from registering again.
func (r *registration) serve(ctx context.Context) error {
	ctx, endTenures := context.WithCancel(ctx)
	defer r.lose()
	defer r.leave(ctx)
	defer endTenures()

	pauses := retry.Backoff{First: firstPause, Max: time.Second}
	for ctx.Err() == nil {
		changed := *r.changed.Load()
		err := r.step(ctx, r.view.Load())
		switch {
		case isPermanent(err):
			return err
		case err != nil && ctx.Err() == nil:
			r.log.Warn("cannot move shards; retrying", "error", err)
			pauses.Wait(ctx)
			continue
		}

		pauses.Reset()
		select {
		case <-changed:
		case <-r.finished.added:
		case <-ctx.Done():
		}
	}

	return nil
}

// step does what a view asks of this member.
func (r *registration) step(ctx context.Context, v *view) error {
	if v.revision < r.held.Since() { // the member is not in it yet
		return nil
	}

	r.review(ctx, v)
	if err := r.releaseFinished(ctx); err != nil {
		return fmt.Errorf("releasing shards: %w", err)
	}

	if len(r.free) > 0 {
		return r.claim(ctx, v, slices.Sorted(maps.Keys(r.free)))
	}
	if v.kept[r.member.Name] == nil {
		return nil
	}

	// It has its shards back.
	_, err := r.store.Txn(ctx, raftstore.Txn{
		If:   []raftstore.Cond{r.held.Fence()},
		Then: []raftstore.Op{{Kind: raftstore.DeleteKey, Key: r.prefix + keptPrefix + r.member.Name}},
	})
	return err
}

// review begins and ends tenures. Unless the plan is new, it looks only at the shards that have changed.
func (r *registration) review(ctx context.Context, v *view) {
	finished := r.takeFinished()
	before := r.unfinished
	for _, h := range finished {
		r.reviewShard(ctx, v, h.shard)
	}

	if v.plan == r.reviewed.plan {
		for shard := range v.changedShards(r.reviewed) {
			r.reviewShard(ctx, v, shard)
		}
	} else {
		for shard := range v.shards {
			r.reviewShard(ctx, v, shard)
		}
	}

	r.reviewed = v
	if r.unfinished > before { // requests may wait for the new tenures
		r.announceChange()
	}
}

// reviewShard goes by the row, and not by the result of a claim, whose outcome may be unknown.
func (r *registration) reviewShard(ctx context.Context, v *view, shard int) {
	owner, h := v.owner(shard), r.tenures[shard]
	if h != nil && (owner == nil || owner.created != h.token) { // it is released, or somebody has deleted its row
		h.end()
		h.lose()
		if h.isFinished() {
			delete(r.tenures, shard)
			h = nil
		}
	}

	if h == nil && owner != nil && owner.lease == r.held.Lease() {
		h = r.beginTenure(ctx, shard, owner.created)
	}

	isTarget := v.plan.targets[shard] == r.member.Name
	if h != nil && !isTarget {
		h.end()
	}

	if isTarget && owner == nil && h == nil {
		r.free[shard] = true
	} else {
		delete(r.free, shard)
	}
}

// releaseFinished deletes the rows of the finished tenures. It can be repeated after any error.
func (r *registration) releaseFinished(ctx context.Context) error {
	var txns []raftstore.Txn
	for batch := range slices.Chunk(r.unreleased, shardsPerTxn) {
		var txn raftstore.Txn
		for _, h := range batch {
			txn.Then = append(txn.Then, raftstore.Op{Kind: raftstore.Nested, Txn: &raftstore.Txn{
				If:   []raftstore.Cond{h.Fence()},
				Then: []raftstore.Op{{Kind: raftstore.DeleteKey, Key: h.key}},
			}})
		}
		txns = append(txns, txn)
	}

	if _, err := r.commitAll(ctx, txns); err != nil {
		return err
	}
	r.unreleased = nil
	return nil
}

// claim creates the rows of free shards. If a condition fails, the view is outdated, and the next one is on its way.
func (r *registration) claim(ctx context.Context, v *view, free []int) error {
	// A member that has joined or begun to stop since the view changes the plan.
	members := &raftstore.Range{Prefix: r.prefix + membersPrefix}
	isPlanCurrent := raftstore.Cond{Range: members, Field: raftstore.Mod, Is: raftstore.Less, Number: v.revision + 1}
	row := encode(memberRow{Name: r.member.Name, Addr: r.member.Addr})

	var txns []raftstore.Txn
	for batch := range slices.Chunk(free, shardsPerTxn) {
		txn := raftstore.Txn{If: []raftstore.Cond{r.held.Fence(), isPlanCurrent}}
		for _, shard := range batch {
			key := r.ownerKey(shard)
			txn.If = append(txn.If, raftstore.Absent(key))
			put := raftstore.Op{Kind: raftstore.PutKey, Key: key, Value: row, Lease: r.held.Lease()}
			txn.Then = append(txn.Then, put)
		}
		txns = append(txns, txn)
	}

	claimed, err := r.commitAll(ctx, txns)
	if err != nil {
		return fmt.Errorf("claiming shards: %w", err)
	}
	return r.await(ctx, func() bool { return r.view.Load().revision >= claimed })
}

// commitAll sends transactions at once, so that they share round trips. It returns the revision of the last one that
// has succeeded, or 0.
func (r *registration) commitAll(ctx context.Context, txns []raftstore.Txn) (last raftstore.Revision, _ error) {
	results, errs := make([]raftstore.TxnResult, len(txns)), make([]error, len(txns))
	var commits sync.WaitGroup
	for i, txn := range txns {
		commits.Go(func() { results[i], errs[i] = r.store.Txn(ctx, txn) })
	}
	commits.Wait()

	for _, result := range results {
		if result.Succeeded {
			last = max(last, result.Revision)
		}
	}
	return last, cmp.Or(errs...)
}
