package raftstore

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/lock"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// lockRun numbers the leases of the locks that a node takes between Open and Close. After a crash, the next run
// recognizes those leases by their IDs and revokes them, without a write to the disk for each lock.
type lockRun struct {
	base    uint64   // random; identifies the run, whose lease IDs follow it
	crashed []uint64 // the bases of earlier runs
	issued  atomic.Uint64
}

const (
	leasesPerRun = math.MaxUint32

	// concurrentRevocations lets the revocations share log entries.
	concurrentRevocations = 256
)

func beginLockRun(n *raftNode) *lockRun {
	base := rand.Uint64N(1<<62 - leasesPerRun)
	host, _, _ := net.SplitHostPort(n.rpc.Advertise())

	crashed, err := n.dir.BeginRun(base, host)
	if err != nil {
		n.log.Warn("after a crash, this node's locks will be held until they expire", "error", err)
	}
	return &lockRun{base: base, crashed: crashed}
}

// endLockRun leaves the run's locks to expire, if a holder may still be working. Otherwise the next run removes what
// this one could not, such as the lock of the last node of a cluster to stop.
func endLockRun(n *raftNode, run *lockRun) {
	if run.issued.Load() > 0 && n.life.lockCalls.holders.Load() == 0 {
		return
	}

	if err := n.dir.EndRun(); err != nil {
		n.log.Warn("the next Open will release this node's locks, as after a crash", "error", err)
	}
}

// nextLeaseID returns 0, for a random ID, once the run has used all of its own.
func (r *lockRun) nextLeaseID() LeaseID {
	n := r.issued.Add(1)
	if n > leasesPerRun {
		return 0
	}
	return LeaseID(r.base + n)
}

func (r *lockRun) isOfCrashedRun(id int64) bool {
	return slices.ContainsFunc(r.crashed, func(base uint64) bool { return uint64(id)-base <= leasesPerRun })
}

func (s *Store) grantForLock(ctx context.Context, ttl time.Duration) (*Lease, error) {
	from := time.Now()
	granted, err := s.GrantLease(ctx, s.run.nextLeaseID(), ttl)
	if errors.Is(err, ErrLeaseTaken) { // by a caller of GrantLease
		return s.Grant(ctx, ttl)
	}
	if err != nil {
		return nil, err
	}
	return s.leases.renewer.startRenewing(ctx, s, granted, from)
}

// releaseCrashedLocks removes the node's crashed runs from the locks that they held or waited for.
func (s *Store) releaseCrashedLocks() {
	if len(s.run.crashed) == 0 {
		return
	}

	v, err := s.reads.linearizableView(s.life.ctx)
	if err != nil {
		return // the store stops
	}

	var crashed []LeaseID
	v.Leases(func(l mvcc.Lease) bool {
		if l.Owner == s.node.cfg.Name && s.run.isOfCrashedRun(l.ID) && hasLockKey(v, l.ID) {
			crashed = append(crashed, LeaseID(l.ID))
		}
		return true
	})

	for batch := range slices.Chunk(crashed, concurrentRevocations) {
		var revocations sync.WaitGroup
		for _, id := range batch {
			revocations.Go(func() { _ = s.Revoke(s.life.ctx, id) }) // on failure the lease expires
		}
		revocations.Wait()
	}
}

// hasLockKey tells the lease of a lock from another lease whose ID happens to lie in a run's range.
func hasLockKey(v *mvcc.View, lease int64) (found bool) {
	suffix := lock.Key("", lease)
	v.Attached(lease, func(key string) bool {
		found = strings.HasSuffix(key, suffix)
		return !found
	})
	return found
}
