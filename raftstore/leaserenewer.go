package raftstore

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/lease"
	"github.com/clusterparts/clusterparts/raftstore/internal/lock"
)

// leaseRenewer keeps the leases of a node or a client alive.
type leaseRenewer struct {
	life      *lifecycle
	heartbeat time.Duration // the cluster's HeartbeatTimeout
	sendBatch sendLeasesFunc

	leases     lease.Renewer // of *Lease
	leaseAdded wakeup
	revoking   atomic.Int64 // leases that were given up, and are being revoked
}

// sendLeasesFunc sends requests to the leader without blocking, and calls done with a response for each, or with an
// error.
type sendLeasesFunc = func(requests []lease.Request, done func([]lease.Response, error))

func newLeaseRenewer(life *lifecycle, heartbeat time.Duration, send sendLeasesFunc) *leaseRenewer {
	return &leaseRenewer{life: life, heartbeat: heartbeat, sendBatch: send, leaseAdded: newWakeup()}
}

// startRenewing takes over a lease that was requested at the given time. It fails if the host has stopped.
func (r *leaseRenewer) startRenewing(
	ctx context.Context, h host, granted LeaseInfo, requested time.Time,
) (*Lease, error) {
	// The holder counts from its request, so a slow grant uses up the lease. A renewal needs no write, and gives a
	// later start. If it fails, the earlier start is still a safe one.
	for time.Since(requested) > granted.TTL/2 {
		sent := time.Now()
		if _, err := h.KeepAlive(ctx, granted.ID); err != nil {
			break
		}
		requested = sent
	}

	l := &Lease{host: h, renewer: r, id: granted.ID, ttl: granted.TTL, lifetime: lock.NewLifetime()}
	if !r.leases.Add(int64(l.id), l.ttl, requested, l) {
		return nil, r.life.stopReason()
	}
	r.leaseAdded.wakeLoop()
	return l, nil
}

func (r *leaseRenewer) stopRenewing(id LeaseID) { r.leases.Remove(int64(id)) }

// runRenewalLoop renews the leases, and ends those that may have expired.
func (r *leaseRenewer) runRenewalLoop() {
	period := r.heartbeat / 4
	tick := time.NewTimer(r.life.cadence.UntilTick(period))
	defer tick.Stop()

	end := time.NewTimer(0) // fires when the first lease expires
	defer end.Stop()

	for {
		select {
		case now := <-tick.C:
			tick.Reset(r.life.cadence.UntilTick(period))
			r.endOverdueLeases(end)
			r.renewDueLeases(now)
		case <-end.C:
		case <-r.leaseAdded:
		case <-r.life.stopping:
			for _, l := range r.leases.Close() {
				l.(*Lease).endLocally(r.life.stopReason())
			}
			return
		}

		r.endOverdueLeases(end)
	}
}

// endOverdueLeases ends the leases that were not renewed in time, and sets the timer for the next one.
func (r *leaseRenewer) endOverdueLeases(next *time.Timer) {
	now := time.Now()
	over, at := r.leases.TakeExpired(now)
	for _, l := range over {
		l.(*Lease).endLocally(ErrLost)
	}
	if !at.IsZero() {
		next.Reset(at.Sub(now))
	}
}

// renewDueLeases sends one request for all leases that have used a third of their TTL.
func (r *leaseRenewer) renewDueLeases(now time.Time) {
	requests := r.leases.DueRenewals(now, r.heartbeat/8)
	if len(requests) == 0 {
		return
	}
	r.sendBatch(requests, func(responses []lease.Response, err error) {
		for _, l := range r.leases.HandleResponses(now, requests, responses) {
			l.(*Lease).endLocally(ErrLost)
		}
	})
}
