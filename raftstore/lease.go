package raftstore

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore/internal/lease"
	"github.com/clusterparts/clusterparts/raftstore/internal/lock"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// maxLeaseTTL is etcd's: 9,000,000,000 s, about 285 years.
const maxLeaseTTL = 9_000_000_000 * time.Second

// Lease is a lease that this node or client renews automatically. The keys attached to the lease exist for as long as
// the lease does. Renewal ends with Revoke, or when the store stops, and the lease then expires after its TTL. All
// methods are safe for concurrent use.
type Lease struct {
	host    host
	renewer *leaseRenewer
	id      LeaseID
	ttl     time.Duration

	lifetime *lock.Lifetime
}

// ID identifies the lease, for [OnLease].
func (l *Lease) ID() LeaseID { return l.id }

// TTL is how long the lease lives without renewal.
func (l *Lease) TTL() time.Duration { return l.ttl }

// Done is closed when the lease has ended or may have ended. On expiry, Done is closed half a heartbeat timeout plus
// TTL/1000 before the cluster ends the lease. A process that is paused for longer notices only when it resumes; use
// [Held.Fence] to guard against such pauses.
func (l *Lease) Done() <-chan struct{} { return l.lifetime.Done() }

// Err is nil while the lease lives and after Revoke. Otherwise Err is ErrLost or the reason why the store stopped.
func (l *Lease) Err() error { return l.lifetime.Reason() }

// endLocally closes Done and stops the renewals.
func (l *Lease) endLocally(err error) {
	l.lifetime.End(err)
	l.renewer.stopRenewing(l.id)
}

// Revoke ends the lease and deletes its keys in one revision. Revoke returns nil if the lease has already ended.
func (l *Lease) Revoke(ctx context.Context) error {
	ctx = retry.HideDeadline(ctx) // others wait for a lock until its lease is gone

	err := l.host.Revoke(ctx, l.id)
	for errors.Is(err, errServerLost) {
		err = l.host.Revoke(ctx, l.id)
	}

	if errors.Is(err, ErrNoLease) {
		err = nil
	}
	if err == nil {
		l.endLocally(nil)
	}

	return err
}

// Grant creates a lease that this node renews. ctx limits the call, not the lifetime of the lease. ttl can be up to
// 9,000,000,000 s, and is raised to at least six heartbeat timeouts so that the lease survives an election. Errors: the
// same as for [Store.Put].
func (s *Store) Grant(ctx context.Context, ttl time.Duration) (*Lease, error) {
	from := time.Now()
	i, err := s.GrantLease(ctx, 0, ttl)
	if err != nil {
		return nil, err
	}
	return s.leases.renewer.startRenewing(ctx, s, i, from)
}

// LeaseInfo describes a lease.
type LeaseInfo struct {
	ID   LeaseID
	TTL  time.Duration // as granted
	Left time.Duration // minimum remaining time, from the start of the call, unless the lease is revoked
}

// GrantLease creates a lease that the caller must renew with [Store.KeepAlive]. If id is 0 the store chooses an ID. ttl
// is as for [Store.Grant]. Errors: ErrLeaseTaken, and the errors of [Store.Put].
func (s *Store) GrantLease(ctx context.Context, id LeaseID, ttl time.Duration) (LeaseInfo, error) {
	return s.grantLeaseTo(ctx, mvcc.Ticket{}, s.node.cfg.Name, id, ttl)
}

func checkLeaseTTL(ttl time.Duration) error {
	if ttl <= 0 || ttl > maxLeaseTTL {
		return argumentError("Grant", "ttl", fmt.Sprintf("is %v; must be positive and at most 9,000,000,000 s", ttl))
	}
	return nil
}

func (s *Store) grantLeaseTo(
	ctx context.Context, ticket mvcc.Ticket, owner string, id LeaseID, ttl time.Duration,
) (LeaseInfo, error) {
	if err := checkLeaseTTL(ttl); err != nil {
		return LeaseInfo{}, err
	}

	ttl = max(ttl, 6*s.node.cfg.HeartbeatTimeout)
	if id == 0 {
		id = newLeaseID()
	}

	if err := s.checkLeaseQuota(ctx, id); err != nil {
		return LeaseInfo{}, err
	}

	if _, isTaken := s.node.fsm.View().Lease(int64(id)); !isTaken { // otherwise it may be somebody else's
		stopRenewing := renewWhileGranting(s, id, ttl)
		defer stopRenewing()
	}

	op := mvcc.EncodeGrant(int64(id), uint64(ttl), owner)
	if _, err := s.writes.proposeEncoded(ctx, proposal{Work: leaseWork, ticket: ticket}, op); err != nil {
		return LeaseInfo{}, err
	}

	return LeaseInfo{ID: id, TTL: ttl, Left: ttl}, nil
}

// renewWhileGranting keeps a lease alive until its grant returns. The leader counts from when it applies the grant, and
// a replica with a slow disk may apply it more than a TTL later.
func renewWhileGranting(h host, id LeaseID, ttl time.Duration) (stop func()) {
	life := h.lifecycle()
	period := max(ttl/3, h.retryPause()) // the store raises a short TTL

	ctx, cancel := context.WithCancel(context.Background())
	renew := func() {
		for ctx.Err() == nil && !life.isStopping() {
			_, _ = h.KeepAlive(ctx, id) // the leader may not have the lease yet
			_ = life.sleepUnlessStopped(ctx, period)
		}
	}

	timer := time.AfterFunc(period, func() { life.goUnlessStopping(renew) })
	return func() {
		timer.Stop()
		cancel()
	}
}

// leaseBytes is what a lease counts for, as much as a key does.
const leaseBytes = 128

// checkLeaseQuota rejects a new lease in a store that is full. The state machine cannot: replicas of different versions
// would diverge. So the grants that are in flight can exceed the quota.
func (s *Store) checkLeaseQuota(ctx context.Context, id LeaseID) error {
	isFull := func(v *mvcc.View) bool {
		_, exists := v.Lease(int64(id)) // as when a client repeats its call
		size := v.Bytes + leaseBytes*int64(v.Keys+v.LeaseCount())
		return v.Settings.Quota > 0 && size > int64(v.Settings.Quota) && !exists
	}
	if !isFull(s.node.fsm.View()) {
		return nil
	}

	// The leader's state decides, since this replica may have missed a deletion.
	v, err := s.reads.linearizableView(ctx)
	if err == nil && isFull(v) {
		return ErrQuota
	}
	return err
}

func newLeaseID() LeaseID { return LeaseID(rand.Int64N(1<<62) + 1) }

// KeepAlive renews a lease once, to its full TTL. KeepAlive needs a confirmed leader but usually no log entry, and
// concurrent calls share one request. Errors: ErrNoLease; ctx's error joined with ErrNoLeader (the lease may still have
// been renewed); or the reason why the store stopped.
func (s *Store) KeepAlive(ctx context.Context, id LeaseID) (LeaseInfo, error) {
	return s.leases.requestFromLeader(ctx, lease.Request{ID: int64(id)})
}

// TimeToLive returns a lease's remaining time without renewing it. Errors: the same as for [Store.KeepAlive].
func (s *Store) TimeToLive(ctx context.Context, id LeaseID) (LeaseInfo, error) {
	return s.leases.requestFromLeader(ctx, lease.Request{ID: int64(id), ReadOnly: true})
}

// Leases returns the IDs of all leases in order. Errors: ctx's error joined with ErrNoLeader, or the reason why the
// store stopped.
func (s *Store) Leases(ctx context.Context) (ids []LeaseID, err error) {
	v, err := s.reads.linearizableView(ctx)
	if err == nil {
		v.Leases(func(l mvcc.Lease) bool { ids = append(ids, LeaseID(l.ID)); return true })
	}
	return ids, err
}

// LeaseKeys returns the keys attached to a lease, in order. Errors: ErrNoLease, and the errors of [Store.Leases].
func (s *Store) LeaseKeys(ctx context.Context, id LeaseID) (keys []string, err error) {
	v, err := s.reads.linearizableView(ctx)
	if err != nil {
		return nil, err
	}
	if _, ok := v.Lease(int64(id)); !ok {
		return nil, ErrNoLease
	}
	v.Attached(int64(id), func(key string) bool { keys = append(keys, key); return true })
	return keys, nil
}

// Revoke ends a lease and deletes its keys in one revision. Errors: ErrNoLease, and the errors of [Store.Put].
func (s *Store) Revoke(ctx context.Context, id LeaseID) error {
	l, ok := s.node.fsm.View().Lease(int64(id))
	if !ok { // it has ended, or this replica lags; without its owner, a node with few permissions would be denied
		v, err := s.reads.linearizableView(ctx)
		if err != nil {
			return err
		}

		l, ok = v.Lease(int64(id))
		if !ok {
			return ErrNoLease
		}
	}

	owner := "" // any owner
	if l.Owner == s.node.cfg.Name {
		owner = l.Owner // revoking one's own lease needs no permission
	}
	_, err := s.writes.proposeEncoded(ctx, proposal{Work: leaseWork}, mvcc.EncodeRevoke(int64(id), owner))
	return err
}

// revokeInBackground gives up a lease. If the revocation fails, the lease expires.
func (l *Lease) revokeInBackground() {
	l.endLocally(ErrLost)
	life := l.host.lifecycle()
	l.renewer.revoking.Add(1)
	life.goUnlessStopping(func() {
		defer l.renewer.revoking.Add(-1)
		ctx, cancel := context.WithTimeout(life.ctx, l.ttl)
		defer cancel()
		_ = l.Revoke(ctx)
	})
}
