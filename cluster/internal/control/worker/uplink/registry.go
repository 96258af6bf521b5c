package uplink

import (
	"context"
	"errors"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/control/heartbeat"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The Uplink is a heartbeat.Registry.

// Register begins a session.
func (u *Uplink) Register(ctx context.Context, r heartbeat.Registration) (s heartbeat.Session, _ error) {
	began := time.Now()
	err := u.repeatCall(ctx, func(c *connection) (err error) {
		defer c.leaveWithoutMajority(ctx, u.timings.WorkerLease())()
		waited := time.Since(began)
		s, err = workerapi.Register.Call(ctx, c.Call, r)
		s.Lease.Left += waited
		return err
	})

	if err == nil {
		u.process.Store(&workerapi.Process{ID: u.Process().ID, Lease: s.Lease.ID})
	}

	u.promised.Set(s.Revision)
	return s, err
}

// Renew goes on beyond the lease's end. A new leader gives each lease its whole time again, so after an outage of the
// servers the session is still there, and no row has to change.
func (u *Uplink) Renew(
	ctx context.Context, lease raftstore.LeaseID, validUntil time.Time,
) (left time.Duration, _ error) {
	began := time.Now()
	err := u.repeatCall(ctx, func(c *connection) (err error) {
		patience := u.timings.Failover / 5 // the longest that an election should take
		if time.Now().After(validUntil) {  // haste saves nothing now, and after an outage every server is slow
			patience = u.timings.WorkerLease()
		}
		defer c.leaveIfSilent(patience)()
		waited := time.Since(began) // the lease counts from when this attempt is sent
		left, err = workerapi.Renew.Call(ctx, c.Call, lease)
		left += waited
		return err
	})

	return left, err
}

// SetUp calls the node Up.
func (u *Uplink) SetUp(ctx context.Context, session uint64) (raftstore.Revision, error) {
	return u.notePromise(callWithin(ctx, u, 0, workerapi.SetUp, workerapi.Session{Number: session}))
}

// SetAttributes writes those of the node.
func (u *Uplink) SetAttributes(ctx context.Context, session uint64, a func() state.NodeAttributes) error {
	return u.writing.With(ctx, "", func() error {
		_, err := callWithin(ctx, u, 0, workerapi.SetAttributes, workerapi.Session{Number: session, Attributes: a()})
		return err
	})
}

// SetAway moves the node to a long lease.
func (u *Uplink) SetAway(ctx context.Context, session uint64) (raftstore.LeaseInfo, error) {
	return callWithin(ctx, u, u.timings.Lease, workerapi.SetAway, workerapi.Session{Number: session})
}

// Remove deletes the node's row and key. The latter may end the connection before the reply.
func (u *Uplink) Remove(ctx context.Context, session uint64) error {
	u.isLeaving.Store(true)
	_, err := callWithin(ctx, u, u.timings.Lease, workerapi.Remove, workerapi.Session{Number: session})
	if !errors.Is(err, errLeft) {
		return err
	}
	return nil
}
