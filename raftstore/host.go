package raftstore

import (
	"context"
	"iter"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore/internal/contention"
	"github.com/clusterparts/clusterparts/raftstore/internal/lock"
	"github.com/clusterparts/clusterparts/raftstore/internal/wallclock"
)

// host is a [Store] or a [Remote]. Single writes, Update, leases, locks and elections are written once, on top of it.
type host interface {
	Get(ctx context.Context, key string, opts ...ReadOption) (KV, error)
	Watch(ctx context.Context, r Range, opts ...WatchOption) iter.Seq2[clusterparts.Event[KV], error]
	History(ctx context.Context, r Range, from Revision, opts ...WatchOption) iter.Seq2[Batch, error]
	Txn(ctx context.Context, t Txn) (TxnResult, error)
	KeepAlive(ctx context.Context, id LeaseID) (LeaseInfo, error)
	Revoke(ctx context.Context, id LeaseID) error

	lifecycle() *lifecycle
	// retryPause is how long to wait at first before a failed call is tried again.
	retryPause() time.Duration
	// lacksLeader reports whether the host knows that it has no leader.
	lacksLeader() bool
	// timeOfDay is the host's best guess of the time by which keys expire. It does not wait.
	timeOfDay() time.Time
	// commitWrite runs a transaction whose Then has one operation. A failed condition is a ConflictError.
	commitWrite(ctx context.Context, t *Txn) (writeOutcome, error)
	// beginReads returns one revision to read at, which includes all writes that were acknowledged before the first
	// attempt.
	beginReads(ctx context.Context, isRetry bool) (revisionReader, error)
	// rivalAhead returns a node or client for which an attempt of Update should wait.
	rivalAhead(f contention.Footprint, began time.Time) (_ contention.Rival, found bool)

	// grantForLock is Grant for the lease of one contender.
	grantForLock(ctx context.Context, ttl time.Duration) (*Lease, error)
	// hasContenders reports whether anyone holds a lock or waits for it.
	hasContenders(ctx context.Context, name string) (bool, error)
	// awaitTurn returns the revision at which a contender is the oldest. Errors: ErrLost, ErrHeld unless wait is set,
	// ctx's.
	awaitTurn(ctx context.Context, name string, c lock.Contender, wait bool) (Revision, error)
	// awaitDeparture returns nil once a contender's key has gone.
	awaitDeparture(ctx context.Context, c lock.Contender) error
}

// writeOutcome is all that the writes built on a transaction need of its result.
type writeOutcome struct {
	rev        Revision // also with a conflict
	deleted    int
	sum        int64    // of an add
	failedCond int      // in a nested transaction, counted from 1; 0 if none has failed
	oldest     Revision // with failedCond: the oldest readable revision by then; 0 if it is not known
}

// revisionReader reads one revision. After an error it reads nothing, until moveTo.
type revisionReader interface {
	readRevision() Revision
	// readKey returns a KV without Key if there is none.
	readKey(key string, keysOnly bool) KV
	// walkRange may go beyond Limit.
	walkRange(r Range, visit func(KV) bool)
	readError() error
	// moveTo goes on at a later revision, after a read has failed because its revision was compacted.
	moveTo(Revision)
}

func (s *Store) lifecycle() *lifecycle     { return s.life }
func (s *Store) retryPause() time.Duration { return s.node.cfg.HeartbeatTimeout }

func (s *Store) lacksLeader() bool { return s.node.leadership.Load().leader == "" }

func (s *Store) timeOfDay() time.Time {
	if now, _, ok := s.expirer.clock.estimate(); ok {
		return wallclock.ToTime(now.Latest)
	}
	return s.node.cfg.Now()
}
