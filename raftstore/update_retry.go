package raftstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/contention"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

const (
	// quickRetries is how many conflicts a call has before it looks for their cause. Its turn normally comes earlier.
	quickRetries = 8
	// maxFutileRetries ends a call whose conflicts have another cause than other writers.
	maxFutileRetries = 24

	maxFirstPause = 50 * time.Millisecond
)

// errDeferred is the conflict of a first attempt that was not sent, since it would have overtaken older calls.
var errDeferred = fmt.Errorf("%w: other updates of the same keys go first", ErrConflict)

// updateCall is one call of Update.
type updateCall struct {
	host    host
	f       func(*Tx) error
	options writeOptions
	began   time.Time
	queue   *contention.Queue
	place   contention.Place

	attempts    int
	losses      int // attempts that were sent, and failed
	futile      int
	quickestRun time.Duration // of f

	// These describe the last attempt.
	footprint contention.Footprint
	contended mvcc.Span
	lostAt    Revision // 0 unless it was sent
	lostOn    Range    // the key that has changed, or the whole range of which a part has
}

func runUpdate(ctx context.Context, h host, f func(*Tx) error, opts []WriteOption) (Revision, error) {
	o, err := collectWriteOptions("Update", "", PutKey, opts)
	if f == nil {
		err = errors.Join(err, argumentError("Update", "f", "is nil"))
	}
	if err != nil {
		return 0, err
	}

	u := &updateCall{host: h, f: f, options: o, began: time.Now(), queue: &h.lifecycle().updates}
	defer u.queue.Leave(&u.place)

	for {
		started := time.Now()
		rev, conflict, err := u.attempt(ctx)
		switch {
		case conflict == nil:
			return rev, err
		case u.futile == maxFutileRetries:
			return 0, conflict
		}

		u.prepareRetry(ctx, time.Since(started))
		if err := h.lifecycle().errIfStopping(); err != nil {
			return 0, err
		}
		if ctx.Err() != nil { // the calls ahead may be waiting for a leader
			return 0, fmt.Errorf("%w%.0w", wrapErrors(conflict, ctx.Err()), ErrNoLeader)
		}
	}
}

// attempt runs f once. A conflict is worth another attempt, and an error is not.
func (u *updateCall) attempt(ctx context.Context) (_ Revision, conflict, err error) {
	u.attempts++
	u.lostAt = 0

	reader, err := u.host.beginReads(ctx, u.attempts > 1)
	if err != nil {
		return 0, nil, err
	}

	reader = &unexpiredReader{revisionReader: reader, host: u.host, ctx: ctx, began: u.began}
	tx := &Tx{reader: reader, writes: map[string]Op{}, readSet: map[string]bool{}, scans: map[scan]*Range{}}
	err = u.runFunction(tx)
	err = cmp.Or(err, tx.err)

	var rev Revision
	isReadOnly := len(tx.writes) == 0 && len(u.options.conds) == 0
	if isReadOnly && err == nil {
		rev = tx.Revision()
	}

	switch failed := reader.readError(); { // f may have taken a failed read for an empty one
	case errors.As(failed, new(*CompactedError)), errors.Is(failed, errExpiredMeanwhile):
		return 0, wrapErrors(ErrConflict, failed), nil
	case failed != nil:
		return 0, nil, failed
	case err != nil || isReadOnly:
		return rev, nil, err
	}

	return u.commit(ctx, tx)
}

// runFunction gives up the call's place if f takes much longer than before. f may hang, or wait for a nested Update
// that is queued behind this one.
func (u *updateCall) runFunction(tx *Tx) error {
	if u.attempts > 1 {
		limit := 2*u.quickestRun + time.Duration(8+u.attempts)*5*time.Millisecond
		overdue := time.AfterFunc(min(limit, contention.MaxWait), func() { u.queue.Leave(&u.place) })
		defer overdue.Stop()
	}

	started := time.Now()
	err := u.f(tx)
	if took := time.Since(started); u.attempts == 1 || took < u.quickestRun {
		u.quickestRun = took
	}
	return err
}

func (u *updateCall) commit(ctx context.Context, tx *Tx) (_ Revision, conflict, err error) {
	t := tx.buildCommit(&u.options)
	u.footprint = footprintOf(t.Then[0].Txn)

	if u.attempts == 1 {
		if span, found := u.findOlderClaim(); found {
			u.contended = span
			return 0, errDeferred, nil
		}
	}

	out, err := u.host.commitWrite(ctx, t)
	if err != nil || out.failedCond <= 0 || out.failedCond > len(tx.conds) {
		return out.rev, nil, err
	}

	u.losses++
	failed := tx.conds[out.failedCond-1]
	u.contended = failed.span()
	u.lostAt, u.lostOn = out.rev, tx.wholeRangeOf(failed)
	return 0, &ConflictError{failed}, nil
}

// wholeRangeOf returns all keys that the read behind a guard could have reached.
func (t *Tx) wholeRangeOf(guard Cond) Range {
	whole := guard.span()
	for s, part := range t.scans {
		if part == guard.Range {
			whole = s.span
		}
	}
	return Range{From: whole.Lo, To: whole.Hi}
}

func (u *updateCall) findOlderClaim() (_ mvcc.Span, found bool) {
	if span, found := u.queue.FindClaim(u.footprint); found {
		return span, true
	}

	rival, found := u.host.rivalAhead(u.footprint)
	return rival.Span, found
}

// prepareRetry waits for the call's turn. It returns early if ctx ends or the host stops.
func (u *updateCall) prepareRetry(ctx context.Context, lastAttempt time.Duration) {
	life := u.host.lifecycle()

	if u.attempts >= quickRetries {
		u.pauseAndCheckCause(ctx, lastAttempt)
		u.queue.Leave(&u.place) // a call that cannot succeed must let the others pass
	}

	u.queue.Join(&u.place, u.footprint, u.contended)

	// The next loss makes the winner wait. Passing the turn costs several entries, so let the winner use it first.
	if u.losses == 1 {
		_ = life.sleepUnlessStopped(ctx, min(3*lastAttempt, maxFirstPause))
	}

	for {
		blocker := u.queue.Blocker(&u.place, u.footprint)
		if blocker == nil {
			break
		}

		select {
		case <-blocker:
		case <-ctx.Done():
			return
		case <-life.stopping:
			return
		}
	}

	life.awaitRivals(ctx, func() (contention.Rival, bool) { return u.host.rivalAhead(u.footprint) })
}

// pauseAndCheckCause tells contention from a function that conflicts with itself: only other writers go on while f does
// not run. If they leave a gap as long as an attempt, the next attempt is as likely to fall into one.
func (u *updateCall) pauseAndCheckCause(ctx context.Context, lastAttempt time.Duration) {
	jitter := 32 * time.Millisecond
	if !contention.HasPriority(u.attempts) || lastAttempt > contention.MaxWait {
		u.queue.Leave(&u.place)
		jitter = 256 * time.Millisecond
	}

	if u.lostAt == 0 { // its revision was compacted
		u.futile++
		_ = u.host.lifecycle().sleepUnlessStopped(ctx, rand.N(jitter))
		return
	}
	if u.host.lifecycle().sleepUnlessStopped(ctx, lastAttempt+rand.N(jitter)) != nil {
		return
	}

	isUntouched := Cond{Range: &u.lostOn, unchanged: true, Number: u.lostAt}
	_, err := u.host.commitWrite(ctx, &Txn{If: []Cond{isUntouched}, Then: []Op{{Kind: Nested, Txn: &Txn{}}}})
	if !errors.Is(err, ErrConflict) {
		u.futile++
	}
}
