package shards

import (
	"cmp"
	"context"
	"fmt"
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
	*Group
	member Member
	f      func(context.Context, *Held) error
	held   *raftstore.Held // of the member's row
	began  time.Time

	tenures  map[int]*Held // by shard, until they are finished and the view lacks their rows
	finished chan struct{} // signals that a tenure is
}

func newRegistration(g *Group, m Member, f func(context.Context, *Held) error, held *raftstore.Held) *registration {
	g.lease.Store(int64(held.Lease()))
	return &registration{
		Group: g, member: m, f: f, held: held, began: time.Now(),
		tenures: map[int]*Held{}, finished: make(chan struct{}, 1),
	}
}

// serve returns once all functions have returned or are given up, and the end of the lease then deletes the last rows.
// If the lease is lost it returns at once, so that one slow function does not keep the member from registering again.
func (r *registration) serve(ctx context.Context) error {
	ctx, endTenures := context.WithCancel(ctx)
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
		case <-r.finished:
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

	targets := v.plan().targets
	r.endTenures(v, targets)
	r.beginTenures(ctx, v)
	if err := r.releaseFinished(ctx); err != nil {
		return fmt.Errorf("releasing shards: %w", err)
	}

	var free []int
	for shard, target := range targets {
		if target == r.member.Name && v.owners[shard] == nil && r.tenures[shard] == nil {
			free = append(free, shard)
		}
	}
	if len(free) > 0 {
		return r.claim(ctx, v, free)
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

// endTenures stops the functions of the shards that are to move, or whose rows somebody has deleted.
func (r *registration) endTenures(v *view, targets []string) {
	for shard, h := range r.tenures {
		hasRow := v.owners[shard] != nil && v.owners[shard].created == h.token
		if !hasRow || targets[shard] != r.member.Name {
			h.end()
		}
		if !hasRow && h.isFinished() {
			delete(r.tenures, shard)
		}
	}
}

// beginTenures goes by the rows, and not by the result of a claim, whose outcome may be unknown.
func (r *registration) beginTenures(ctx context.Context, v *view) {
	before := len(r.tenures)
	for shard, owner := range v.owners {
		if owner != nil && owner.lease == r.held.Lease() && r.tenures[shard] == nil {
			r.beginTenure(ctx, shard, owner.created)
		}
	}

	if len(r.tenures) > before {
		r.announceChange() // which also brings another step, for a shard that has to move on
	}
}

// releaseFinished deletes the rows of the finished tenures. It can be repeated after any error.
func (r *registration) releaseFinished(ctx context.Context) error {
	var finished []*Held
	var releases []raftstore.Op
	for _, h := range r.tenures {
		if h.isFinished() && !h.isReleased {
			finished = append(finished, h)
			releases = append(releases, raftstore.Op{Kind: raftstore.Nested, Txn: &raftstore.Txn{
				If:   []raftstore.Cond{h.Fence()},
				Then: []raftstore.Op{{Kind: raftstore.DeleteKey, Key: h.key}},
			}})
		}
	}

	var txns []raftstore.Txn
	for batch := range slices.Chunk(releases, shardsPerTxn) {
		txns = append(txns, raftstore.Txn{Then: batch})
	}
	if _, err := r.commitAll(ctx, txns); err != nil {
		return err
	}

	for _, h := range finished {
		h.isReleased = true
	}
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

// leave waits for the ended tenures, and hands each shard over as soon as its own function has returned. If a write
// fails, the shards move when the lease ends.
func (r *registration) leave(ended context.Context) {
	if chans.IsClosed(r.held.Done()) {
		return
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ended), r.member.StopTimeout)
	defer cancel()

	ctx = retry.HideDeadline(ctx)
	go func() {
		select {
		case <-r.held.Done():
			cancel()
		case <-ctx.Done():
		}
	}()

	err := r.announceLeaving(ctx)
	if err == nil && r.hasRunningFunction() {
		r.adoptLastClaims(ctx, ended)
	}

	for r.hasRunningFunction() {
		if err == nil && ctx.Err() == nil {
			err = r.releaseFinished(ctx)
		}

		select {
		case <-r.finished:
		case <-r.held.Done(): // Register logs a loss
			return
		}
	}

	if err != nil && !chans.IsClosed(r.held.Done()) {
		r.log.Warn("cannot hand the shards over; they move when the member's lease ends", "error", err)
	}
}

// adoptLastClaims gives ended tenures to the shards that were claimed just before the stop, so that they do not wait
// for the slowest function. No claim succeeds once the member is leaving.
func (r *registration) adoptLastClaims(ctx, ended context.Context) {
	isLeaving := func() bool {
		member := r.view.Load().members[r.member.Name]
		return member == nil || member.row.IsLeaving
	}
	if r.await(ctx, isLeaving) == nil {
		r.beginTenures(ended, r.view.Load())
	}
}

func (r *registration) hasRunningFunction() bool {
	for _, h := range r.tenures {
		if !h.isFinished() {
			return true
		}
	}
	return false
}

// announceLeaving takes the member out of the plan.
func (r *registration) announceLeaving(ctx context.Context) error {
	if r.member.KeepFor > 0 {
		if err := r.keepShards(ctx); err != nil {
			r.log.Warn("cannot keep the shards; handing them over", "error", err)
		}
	}
	return r.held.Proclaim(ctx, encode(memberRow{Name: r.member.Name, Addr: r.member.Addr, IsLeaving: true}))
}

// keepShards uses a TTL, since each change of Raft's leader would start a lease again, as in a rolling update.
func (r *registration) keepShards(ctx context.Context) error {
	var kept keptRow
	p := r.view.Load().plan()
	for shard, target := range p.targets {
		if target == r.member.Name && p.holders[shard] == target {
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
