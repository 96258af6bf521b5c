package raftstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/contention"
)

// A call has priority for the first priorityAttempts of each attemptCycle, and normally succeeds in them. Otherwise it
// loses to writes that do not wait, or to itself, and holding up other calls does not help.
const (
	priorityAttempts = 8
	attemptCycle     = 64

	// maxFutileAttempts ends a call whose conflicts have another cause than other writers.
	maxFutileAttempts = 24
	// maxAttempts ends a call without a deadline. While others keep writing, a futile attempt looks like any other.
	maxAttempts = 8 * attemptCycle

	// retrySlack is the scale of a call's pauses, and how much longer than before its function may run.
	retrySlack = 40 * time.Millisecond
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

	attempts int
	losses   int // attempts that were sent, and failed
	futile   int

	// These describe the last attempt.
	tx                  *Tx
	footprint           contention.Footprint
	runTime, commitTime time.Duration
	lostAt              Revision // 0 unless it was sent
}

func runUpdate(ctx context.Context, h host, f func(*Tx) error, opts []WriteOption) (Revision, error) {
	o, err := collectWriteOptions("Update", "", PutKey, opts)
	if f == nil {
		err = errors.Join(err, argumentError("Update", "f", "is nil"))
	}
	if err != nil {
		return 0, err
	}

	u := &updateCall{host: h, f: f, options: o, queue: &h.lifecycle().updates}
	defer u.queue.Leave(&u.place)

	deadline, hasDeadline := ctx.Deadline()
	budget := time.Until(deadline)
	for {
		rev, conflict, err := u.attempt(ctx)
		switch {
		case conflict == nil:
			return rev, err
		case u.futile == maxFutileAttempts, u.attempts == maxAttempts && !hasDeadline:
			return 0, conflict
		case u.hasPriority():
			commits, _ := u.queue.Progress()
			u.awaitTurn(ctx)
			if hasDeadline && ctx.Err() == nil && u.isTooLate(time.Until(deadline), budget, commits) {
				return 0, u.shed()
			}
		default:
			u.pauseAndCheckCause(ctx, conflict)
		}

		switch {
		case h.lifecycle().isStopping():
			return 0, h.lifecycle().stopReason()
		case ctx.Err() != nil && h.lacksLeader(): // for which the calls ahead have waited
			return 0, wrapErrors(ErrNoLeader, wrapErrors(conflict, ctx.Err()))
		case ctx.Err() != nil:
			return 0, wrapErrors(conflict, ctx.Err())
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

	if u.attempts == 1 { // after beginReads, which may have read the clocks
		u.began = u.host.timeOfDay()
	}

	unexpired := &unexpiredReader{revisionReader: reader, host: u.host, ctx: ctx, began: u.began}
	reader = unexpired
	tx := &Tx{
		host: u.host, ctx: ctx, reader: reader, defaults: u.options, leases: map[string]LeaseID{},
		writes: map[string]Op{}, readSet: map[string]bool{}, scans: map[scan]*scanGuard{},
	}
	err = u.runFunction(tx)
	err = cmp.Or(err, tx.err)

	var rev Revision
	isReadOnly := len(tx.writes) == 0 && len(tx.fences) == 0 && len(u.options.conds) == 0
	if isReadOnly && err == nil {
		rev = tx.Revision()

		// No commit checks these reads, and a client's clock is only its own. Once is enough, and cannot starve it.
		if _, isClient := u.host.(*Remote); isClient && u.attempts == 1 {
			unexpired.checkClock()
		}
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
		limit := min(u.runTime*5/4+retrySlack, contention.MaxWait)
		overdue := time.AfterFunc(limit, func() { u.queue.Leave(&u.place) })
		defer overdue.Stop()
	}

	started := time.Now()
	err := u.f(tx)
	if err == nil {
		err = tx.finishWrites(u.options.conds)
	}

	u.tx, u.runTime = tx, time.Since(started)
	return err
}

// hasPriority is about the next attempt.
func (u *updateCall) hasPriority() bool {
	return u.attempts%attemptCycle < priorityAttempts && u.runTime < contention.MaxWait
}

func (u *updateCall) commit(ctx context.Context, tx *Tx) (_ Revision, conflict, err error) {
	t := tx.buildCommit(u.options.conds)
	u.footprint = footprintOf(t.Then[0].Txn)
	if u.attempts == 1 && u.wouldOvertake() {
		return 0, errDeferred, nil
	}

	// Nobody waits after a first loss, since many functions then have nothing left to do.
	var heir *contention.Place
	turn := u.queue.SwapTurn(&u.place, contention.Turn{})
	if (u.losses > 0 || turn.Wins > 0) && u.hasPriority() {
		heir = u.askForPriority(t, turn)
	}

	started := time.Now()
	out, err := u.host.commitWrite(ctx, t)
	u.commitTime = time.Since(started)

	for rechecks := 0; err == nil && tx.isCompactedGuard(out); rechecks++ {
		if rechecks == maxRechecks {
			return 0, wrapErrors(ErrConflict, &CompactedError{out.oldest}), nil
		}

		var at Revision
		at, err = tx.recheckReads()
		if at == 0 {
			break
		}
		out, err = u.host.commitWrite(ctx, t)
	}

	if err != nil || out.failedCond <= 0 || out.failedCond > len(tx.conds) {
		if heir != nil {
			u.queue.SwapTurn(heir, contention.Turn{Wins: turn.Wins + 1, CommitTime: u.commitTime})
		}
		if err == nil {
			u.queue.RecordCommit(u.commitTime)
		}
		return out.rev, nil, err
	}

	u.losses++
	u.lostAt = out.rev
	return 0, &ConflictError{tx.conds[out.failedCond-1]}, nil
}

func (u *updateCall) wouldOvertake() bool {
	_, hasRival := u.host.rivalAhead(u.footprint, time.Now())
	return hasRival || u.queue.Blocker(&u.place, u.footprint.Writes) != nil
}

// awaitTurn returns early if ctx ends or the host stops.
func (u *updateCall) awaitTurn(ctx context.Context) {
	life := u.host.lifecycle()

	if u.losses > priorityAttempts/2 { // its turn has not helped so far, so the waiting calls may pass
		u.queue.Leave(&u.place)
	}
	u.queue.Join(&u.place, u.footprint.Reads)

	// The next loss makes the winner wait. Passing the turn costs several entries, so let the winner use it first, and
	// for longer if this host is going to take a whole turn.
	if u.losses == 1 {
		pause := u.commitTime
		if u.queue.NextAfter(&u.place, u.footprint.Writes) != nil {
			pause *= winsPerTurn
		}
		_ = life.sleepUnlessStopped(ctx, min(pause, retrySlack))
	}

	for {
		blocker := u.queue.Blocker(&u.place, u.footprint.Writes)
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

	began := time.Now()
	life.awaitRivals(ctx, contention.MaxWait, func() (contention.Rival, bool) {
		return u.host.rivalAhead(u.footprint, began)
	})
}

// isTooLate reports whether a call's turn has come with too little time left. Such an attempt would hold up the next
// calls until they were as late, and none would succeed. The call must have waited for commits of others, and for half
// of its budget: see ErrOverloaded.
func (u *updateCall) isTooLate(left, budget time.Duration, commitsBefore uint64) bool {
	commits, commitTime := u.queue.Progress()
	return commits > commitsBefore && left < min(2*(u.runTime+commitTime), budget/2)
}

// shed gives up, and passes the call's turn on.
func (u *updateCall) shed() error {
	if heir := u.queue.NextAfter(&u.place, u.footprint.Writes); heir != nil {
		u.queue.SwapTurn(heir, u.queue.SwapTurn(&u.place, contention.Turn{}))
	}

	u.host.lifecycle().shedUpdates.Add(1)
	return ErrOverloaded
}

// pauseAndCheckCause tells contention from a function that conflicts with itself: only other writers go on while f does
// not run. If they leave a gap as long as an attempt, the next attempt is as likely to fall into one.
func (u *updateCall) pauseAndCheckCause(ctx context.Context, conflict error) {
	u.queue.Leave(&u.place)
	if u.host.lifecycle().sleepUnlessStopped(ctx, u.runTime+u.commitTime+rand.N(retrySlack)) != nil {
		return
	}

	if errors.As(conflict, new(*CompactedError)) || u.lostAt != 0 && !u.haveReadsChanged(ctx) {
		u.futile++
	}
}

// haveReadsChanged looks at whole ranges, since the next attempt may read another part of them.
func (u *updateCall) haveReadsChanged(ctx context.Context) bool {
	check := Txn{Then: []Op{{Kind: Nested, Txn: &Txn{}}}}
	for key := range u.tx.readSet {
		check.If = append(check.If, Cond{Key: key, unchanged: true, Number: u.lostAt})
	}
	for s := range u.tx.scans {
		whole := &Range{From: s.span.Lo, To: s.span.Hi}
		check.If = append(check.If, Cond{Range: whole, unchanged: true, Number: u.lostAt})
	}

	_, err := u.host.commitWrite(ctx, &check)
	return errors.Is(err, ErrConflict)
}
