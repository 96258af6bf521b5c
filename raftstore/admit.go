package raftstore

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/admission"
)

const (
	// maxWindow is the most that a node or a client has in flight, in bytes. Raft writes that much with one sync.
	maxWindow = 8 << 20
	// minWindow is the lowest such limit.
	minWindow = 256 << 10

	// baseMemory is for how long a node keeps its shortest round trips. Only a few gates share its links, so it can
	// follow a change of the quorum much sooner than a client does.
	baseMemory = 3 * time.Second
)

// windowBytes limits a node's writes in flight. Each is in memory several times, on every replica, so the limit is
// lower where SnapshotBytes says that memory is scarce.
func (c *Config) windowBytes() int { return int(min(max(c.SnapshotBytes/8, minWindow), maxWindow)) }

// leaseWork is the grant or the revocation of a lease.
var leaseWork = admission.Work{IsVital: true}

// enterGate waits until a call may begin. Its errors are fit for users, and say that nothing was done.
func enterGate(ctx context.Context, gate *admission.Gate, work admission.Work) (admission.Pass, error) {
	if err := ctx.Err(); err != nil {
		return admission.Pass{}, notStartedError{err}
	}

	pass, err := gate.Enter(ctx, work)
	if err != nil {
		return pass, notBegunError(ctx, err)
	}
	return pass, nil
}

// notBegunError returns the error of a call that has waited in vain. cause is admission.ErrShed, or ctx's error.
func notBegunError(ctx context.Context, cause error) error {
	switch {
	case errors.Is(cause, context.Canceled): // the caller's reason need not be the lack of a leader
		return notStartedError{cause}
	case !errors.Is(cause, admission.ErrShed):
		return wrapErrors(ErrNoLeader, cause)
	case ctx.Err() != nil:
		return wrapErrors(ErrOverloaded, ctx.Err())
	}
	return ErrOverloaded
}

func resultOf(isDelivered bool) admission.Result {
	if isDelivered {
		return admission.Delivered
	}
	return admission.Failed
}

// measureBase tells a node's gate what a write would take without a queue, if it is busy. A read makes the round
// trips of a write, and bypasses the log. Call it periodically.
func (p *proposer) measureBase(reads *readRounds) {
	if !p.gate.NeedsBase() || p.isMeasuring.Swap(true) {
		return
	}

	began := time.Now()
	reads.joinNext(func(_ uint64, err error) {
		if err == nil {
			base := admission.Base{RoundTrips: time.Since(began), Sync: p.node.logs.SyncTime()}
			base.LeastRoundTrips = p.roundTrips.Update(base.RoundTrips, baseMemory)
			p.gate.ReportBase(base)
		}
		p.isMeasuring.Store(false)
	})
}

// work describes a valid transaction to a gate.
func (t *Txn) work() admission.Work {
	size := t.measure()
	return admission.Work{Bytes: size.keyBytes + size.valueBytes, IsVital: t.joinsLockQueue()}
}

// joinsLockQueue reports whether t puts a key that is named after its own lease, as our locks and etcd's do.
func (t *Txn) joinsLockQueue() bool {
	return slices.ContainsFunc(t.Then, func(op Op) bool {
		if op.Kind == Nested {
			return op.Txn.joinsLockQueue()
		}
		return op.Lease != 0 && strings.HasSuffix(op.Key, strconv.FormatUint(uint64(op.Lease), 16))
	})
}
