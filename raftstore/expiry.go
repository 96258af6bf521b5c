package raftstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/proposals"
	"github.com/clusterparts/clusterparts/raftstore/internal/wallclock"
)

// keyExpirer deletes keys when their TTL is over. The leader does that by log entries, so expiry is as linearizable as
// any deletion. A call that meets a key that is due waits for the deletion.
type keyExpirer struct {
	node  *raftNode
	life  *lifecycle
	queue *proposals.Queue
	clock *quorumClock
}

const (
	// keysPerExpiry bounds how long one entry delays the other writes.
	keysPerExpiry = 2048
	// expiryInterval lets keys that are due in quick succession share an entry.
	expiryInterval = 20 * time.Millisecond
	// clockCheckInterval is how often an idle leader with expiring keys looks for clocks that have jumped ahead.
	clockCheckInterval = 10 * time.Second
)

// errKeyDue means that a write was not applied, because it met a key that may be due and that its node did not have
// yet. The node has that key by now.
var errKeyDue = errors.New("raftstore: a key may have expired")

func newKeyExpirer(n *raftNode, queue *proposals.Queue) *keyExpirer {
	clock := &quorumClock{node: n, life: n.life, updated: newWakeup()}
	clock.agreedPoll, clock.oldestPoll = new(clockPoll), new(clockPoll)
	return &keyExpirer{node: n, life: n.life, queue: queue, clock: clock}
}

// runLoop sleeps unless this node leads and a key has an expiry.
func (e *keyExpirer) runLoop() {
	timer := time.NewTimer(0)
	defer timer.Stop()

	for {
		select {
		case <-timer.C:
		case <-e.node.fsm.ExpirySignal:
		case <-e.clock.updated:
		case <-e.life.stopping:
			return
		}

		term, isLeader := e.node.ReadyTerm()
		if next := e.node.fsm.View().NextExpiry(); isLeader && next != 0 {
			timer.Reset(e.expireIfDue(term, next))
		}
	}
}

// expireIfDue returns the time until it must be called again.
func (e *keyExpirer) expireIfDue(term uint64, next mvcc.Time) time.Duration {
	// Reading the clocks ahead of the expiry keeps their round trip from delaying it.
	lead := e.node.cfg.HeartbeatTimeout
	now, age, ok := e.clock.estimate()
	wait := wallclock.Until(now.Earliest, next, clockCheckInterval+lead)
	if ok && age < clockCheckInterval && wait > lead {
		return min(wait-lead, clockCheckInterval-age)
	}

	ctx, cancel := context.WithTimeout(e.life.ctx, e.node.rpcTimeout())
	defer cancel()

	now, err := e.clock.read(ctx)
	if err != nil {
		return 0
	}
	if now.Earliest < next {
		return wallclock.Until(now.Earliest, next, lead)
	}

	e.deleteDueKeys(term, now.Earliest)
	return 0
}

func (e *keyExpirer) deleteDueKeys(term uint64, now mvcc.Time) {
	call := proposals.NewCall(mvcc.EncodeExpireKeys(term, now, keysPerExpiry))
	if e.queue.Add(call) != nil {
		return // the store stops
	}
	<-call.Done()

	if hasBacklog := e.node.fsm.View().HasDueKey(mvcc.Span{Inf: true}, now); !hasBacklog {
		_ = e.life.sleepUnlessStopped(e.life.ctx, expiryInterval)
	}
}

// keySelection names the keys that a call reads, by at most one of its first fields.
type keySelection struct {
	key  string
	keys *Range // all of them, whatever the limit
	page *Range // up to the limit
	txn  *mvcc.Txn

	isWatched bool // a key in doubt is no error, since the caller will hear of its deletion
}

func (k keySelection) hasDueKey(v *mvcc.View, now mvcc.Time) bool {
	switch {
	case v.ExpiringKeys() == 0 || v.NextExpiry() > now:
		return false
	case k.txn != nil:
		return v.DependsOnDueKey(k.txn, now)
	case k.page != nil:
		return v.PageHasDueKey(k.page.toKeySpan(), k.page.Reverse, cmp.Or(k.page.Limit, math.MaxInt), now)
	case k.keys != nil:
		return v.HasDueKey(k.keys.toKeySpan(), now)
	}
	return k.key != "" && v.HasDueKey(mvcc.KeySpan(k.key), now)
}

// awaitDeletions returns v, or a later view, in which the call reads no key that was due when it began. Keys that
// expire after cutoff were not due then. It fails with ErrClockSkew if the clocks dispute whether a key is.
func (e *keyExpirer) awaitDeletions(
	ctx context.Context, v *mvcc.View, reads keySelection,
) (_ *mvcc.View, cutoff mvcc.Time, err error) {
	cutoff = mvcc.MaxTime
	estimate, age, ok := e.clock.estimate()
	if ok {
		cutoff = estimate.Latest
	}
	if v.ExpiringKeys() > 0 && (!ok || age > clockCheckInterval) {
		e.clock.fetch(nil) // or calls for plain keys would keep searching through all expiring ones
	}

	for reads.hasDueKey(v, cutoff) {
		// The clocks are read in each round, since the leader deletes nothing once they are set back.
		due, mayBeDue, err := e.readCutoffs(ctx)
		if err != nil {
			return nil, 0, err
		}

		if reads.isWatched {
			mayBeDue = due
		}
		cutoff = min(cutoff, mayBeDue)
		if !reads.hasDueKey(v, cutoff) {
			break
		}
		if !reads.hasDueKey(v, min(cutoff, due)) { // no deletion is to be expected
			return nil, 0, ErrClockSkew
		}

		v, err = e.awaitNextView(ctx, v)
		if err != nil {
			return nil, 0, err
		}
	}
	return v, cutoff, nil
}

// readCutoffs returns up to when keys are due, and up to when they may be. These differ only in a dispute, for which it
// takes a new reading: the missing voter may be back.
func (e *keyExpirer) readCutoffs(ctx context.Context) (due, mayBeDue mvcc.Time, err error) {
	reading := e.clock.recentReading(2 * e.node.cfg.HeartbeatTimeout)
	if reading == nil || reading.isDisputed {
		reading, err = e.clock.freshReading(ctx)
	}
	if err != nil {
		return 0, 0, err
	}

	now := reading.At(time.Now())
	if reading.isDisputed {
		return now.Earliest, now.Latest, nil
	}
	return now.Earliest, now.Earliest, nil
}

// awaitNextView waits for at most a heartbeat timeout.
func (e *keyExpirer) awaitNextView(ctx context.Context, v *mvcc.View) (*mvcc.View, error) {
	if err := e.queue.Refusal(); err != nil {
		return nil, fmt.Errorf("raftstore: deleting an expired key: %w", err)
	}

	briefly, cancel := context.WithTimeout(ctx, e.node.cfg.HeartbeatTimeout)
	defer cancel()

	v, _ = e.node.fsm.WaitRevision(briefly, e.life.stopping, v.Rev+1)
	return v, e.node.interruption(ctx)
}

// viewOfKeys is viewForRead for a call that reads keys. A linearizable read finds no key that is due.
func (s *Store) viewOfKeys(ctx context.Context, opts []ReadOption, reads keySelection) (*mvcc.View, Revision, error) {
	v, at, err := s.viewForRead(ctx, opts)
	if err != nil || len(opts) > 0 || v.ExpiringKeys() == 0 {
		return v, at, err
	}

	v, _, err = s.expirer.awaitDeletions(ctx, v, reads)
	if err != nil {
		return nil, 0, err
	}
	return v, v.Rev, nil
}

// prepareExpiries waits until t can be proposed and finds no key that is due. Then it starts t's TTLs. This replica
// may lag, so the state machine must check t's keys again, at cutoff unless that is 0.
func (s *Store) prepareExpiries(ctx context.Context, t *mvcc.Txn) (cutoff mvcc.Time, err error) {
	if err := ctx.Err(); err != nil {
		return 0, notStartedError{err}
	}

	if t.NeedsExpiryVersion() {
		if err := s.settings.requireExpiryVersion(ctx); err != nil {
			return 0, err
		}
	}

	cutoff, err = s.awaitDeletionsBeforeWrite(ctx, t)
	if err != nil || t.FirstExpiry() == 0 {
		return cutoff, err
	}

	start, err := s.expirer.clock.readForTTL(ctx, wallclock.Until(0, t.FirstExpiry(), math.MaxInt64))
	if err != nil {
		return 0, err
	}
	t.StartExpiries(start)
	return cutoff, nil
}

func (s *Store) awaitDeletionsBeforeWrite(ctx context.Context, t *mvcc.Txn) (cutoff mvcc.Time, err error) {
	if readsKeys := t.DependsOn(func(mvcc.Span) bool { return true }); !readsKeys {
		return 0, nil
	}

	v, err := s.viewBeforeWrite(ctx)
	if err != nil || v.Version < mvcc.ExpiryVersion {
		return 0, err
	}

	_, cutoff, err = s.expirer.awaitDeletions(ctx, v, keySelection{txn: t})
	return cutoff, err
}

// viewBeforeWrite returns the local view. A replica that is still replaying its log first catches up, unless it knows
// already that the store has TTLs.
func (s *Store) viewBeforeWrite(ctx context.Context) (*mvcc.View, error) {
	v, l := s.node.fsm.View(), s.node.leadership.Load()
	hasCurrentTerm := l.leader != "" && v.LeaderTerm == l.term
	knowsVersion := v.Version >= mvcc.ExpiryVersion || hasCurrentTerm || s.node.replica.isSynced()
	if knowsVersion || s.writes.queue.Refusal() != nil {
		return v, nil
	}
	return s.reads.linearizableView(ctx)
}
