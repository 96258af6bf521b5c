package raftstore

import (
	"context"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/contention"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

func (c *Cond) span() mvcc.Span {
	if c.Range != nil {
		return c.Range.toKeySpan()
	}
	return mvcc.KeySpan(c.Key)
}

// footprintOf describes the nested transaction of an Update.
func footprintOf(t *Txn) contention.Footprint {
	var reads, writes, consumed []mvcc.Span
	for i := range t.Then {
		writes = append(writes, mvcc.KeySpan(t.Then[i].Key))
	}
	keys := mvcc.NewKeySet(writes)

	for i := range t.If {
		read := t.If[i].span()
		reads = append(reads, read)

		// The consumer of a queue takes another key of the range each time.
		if t.If[i].Range != nil && keys.Overlaps(mvcc.KeySet{read}) {
			consumed = append(consumed, read)
		}
	}

	return contention.Footprint{
		Reads:  mvcc.NewKeySet(reads),
		Writes: mvcc.NewKeySet(append(keys, consumed...)),
	}
}

// winsPerTurn is how many queued calls of one node or client commit before the next rival does.
const winsPerTurn = 16

// askForPriority adds a request to t: see mvcc.Attempt. It returns the call that is to continue the turn, or nil.
func (u *updateCall) askForPriority(t *Txn, turn contention.Turn) (heir *contention.Place) {
	// A client's commit may have waited for rivals, so its duration counts only as the losses add up.
	commitTime := min(max(u.commitTime, turn.CommitTime), 4*time.Millisecond<<(2*min(u.losses+turn.Wins, 8)))
	timeout := u.runTime*5/4 + 3*commitTime

	if turn.Wins+1 < winsPerTurn && timeout < contention.MaxWait/winsPerTurn {
		heir = u.queue.NextAfter(&u.place, u.footprint.Writes)
	}

	request := contention.Request{Timeout: timeout, KeepsTurn: heir != nil}.Encode()
	if t.measure().parts+request <= maxTxnParts {
		t.Else = slices.Repeat([]Op{{Kind: Nested, Txn: &Txn{}}}, request)
	}
	return heir
}

func (s *Store) rivalAhead(f contention.Footprint, began time.Time) (contention.Rival, bool) {
	session, _ := s.writes.queue.Session()
	return s.node.fsm.Rivals.Ahead(contention.Proposer{Session: session}, f, began)
}

// rivalAhead finds none, since a client does not see the log. Its node makes it wait: see clientCall.awaitRivals.
func (r *Remote) rivalAhead(contention.Footprint, time.Time) (contention.Rival, bool) {
	return contention.Rival{}, false
}

// awaitRivals holds back a client's commit if it comes from Update.
func (c *clientCall) awaitRivals(ctx context.Context, t *Txn) {
	inner := t.Then[0].Txn
	if inner == nil || c.ticket.Client == 0 {
		return
	}

	self, f := contention.Proposer{Client: c.ticket.Client}, footprintOf(inner)
	began := time.Now()
	c.store.life.awaitRivals(ctx, contention.MaxWait, func() (contention.Rival, bool) {
		return c.store.node.fsm.Rivals.Ahead(self, f, began)
	})
}

// maxYield is how long another write waits for an Update. It is short, since locks are such writes too.
const maxYield = 250 * time.Millisecond

// yieldToStarved keeps a stream of puts, adds or deletions of a key from starving an Update.
func (s *Store) yieldToStarved(ctx context.Context, key string) {
	if s.node.fsm.Rivals.MayStarve() {
		s.awaitStarved(ctx, mvcc.KeySet{mvcc.KeySpan(key)})
	}
}

// yieldTxnToStarved is yieldToStarved for all that t may write.
func (s *Store) yieldTxnToStarved(ctx context.Context, t *Txn) {
	if !s.node.fsm.Rivals.MayStarve() {
		return
	}

	// An invalid transaction may contain itself. Its proposal reports the error.
	if _, err := t.validateAndConvert(); err == nil {
		s.awaitStarved(ctx, mvcc.NewKeySet(t.appendWrites(nil)))
	}
}

func (s *Store) awaitStarved(ctx context.Context, writes mvcc.KeySet) {
	s.life.awaitRivals(ctx, maxYield, func() (contention.Rival, bool) { return s.node.fsm.Rivals.StarvedBy(writes) })
}

// appendWrites includes both branches, since the conditions are evaluated only when t is applied.
func (t *Txn) appendWrites(writes []mvcc.Span) []mvcc.Span {
	for _, op := range slices.Concat(t.Then, t.Else) {
		switch {
		case op.Kind == GetKey:
		case op.Kind == Nested:
			writes = op.Txn.appendWrites(writes)
		case op.Range != nil:
			writes = append(writes, op.Range.toKeySpan())
		default:
			writes = append(writes, mvcc.KeySpan(op.Key))
		}
	}
	return writes
}

// awaitRivals returns when no rival is ahead, after the limit, when ctx ends, or when the host stops.
func (l *lifecycle) awaitRivals(ctx context.Context, limit time.Duration, ahead func() (contention.Rival, bool)) {
	for end := time.Now().Add(limit); time.Now().Before(end); {
		rival, found := ahead()
		if !found {
			return
		}

		select {
		case <-rival.Won:
		case <-time.After(min(time.Until(rival.Until), time.Until(end))):
		case <-ctx.Done():
			return
		case <-l.stopping:
			return
		}
	}
}
