package raftstore

import (
	"context"
	"errors"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/lease"
	"github.com/clusterparts/clusterparts/raftstore/internal/lock"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// Grant is [Store.Grant]. The client renews the lease, through whichever node serves it.
func (r *Remote) Grant(ctx context.Context, ttl time.Duration) (*Lease, error) {
	from := time.Now()
	g, err := r.requestGrant(ctx, 0, ttl)
	// stored: v0.2.0. A log of that release takes no tickets until it has switched its version.
	for errors.Is(err, errServerLost) { // a lease that nobody knows of just expires
		from = time.Now()
		g, err = r.requestGrant(ctx, 0, ttl)
	}

	if err != nil {
		return nil, err
	}

	r.renewerOnce.Do(func() {
		renewer := newLeaseRenewer(r.life, max(g.heartbeat, 20*time.Millisecond), r.sendRenewals)
		r.renewer.Store(renewer)
		if !r.life.goUnlessStopping(renewer.runRenewalLoop) {
			renewer.leases.Close()
		}
	})

	return r.renewer.Load().startRenewing(ctx, r, g.LeaseInfo, from)
}

func (r *Remote) grantForLock(ctx context.Context, ttl time.Duration) (*Lease, error) {
	return r.Grant(ctx, ttl)
}

// GrantLease is [Store.GrantLease].
func (r *Remote) GrantLease(ctx context.Context, id LeaseID, ttl time.Duration) (LeaseInfo, error) {
	g, err := r.requestGrant(ctx, id, ttl)
	return g.LeaseInfo, err
}

func (r *Remote) requestGrant(ctx context.Context, id LeaseID, ttl time.Duration) (g grant, err error) {
	if err := checkLeaseTTL(ttl); err != nil {
		return g, err
	}

	if id == 0 {
		id = newLeaseID() // here, so that all copies of the call have the same

		// A server that gets a second copy finds the ID taken, and only the client knows that the lease is its own.
		stopRenewing := renewWhileGranting(r, id, ttl)
		defer stopRenewing()
	}

	request := newRequest(callGrant)
	request.grant(&grant{LeaseInfo: LeaseInfo{ID: id, TTL: ttl}})
	reply, err := r.callSmallWrite(ctx, leaseWork, request)
	reply.grant(&g)
	return g, reply.finishReply(err)
}

// sendRenewals lets one call at a time wait for as long as its reply takes, so that a narrow link costs no lease. The
// other calls bypass what holds that one up. They give up soon, or they would pile up: the renewer asks again for what
// has not been answered.
func (r *Remote) sendRenewals(requests []lease.Request, done func([]lease.Response, error)) {
	r.life.goUnlessStopping(func() {
		if r.isRenewing.CompareAndSwap(false, true) {
			defer r.isRenewing.Store(false)
			done(r.sendLeaseRequests(r.life.ctx, requests, sameSession))
			return
		}

		ctx, cancel := context.WithTimeout(r.life.ctx, 4*r.renewer.Load().heartbeat)
		defer cancel()
		done(r.sendLeaseRequests(ctx, requests, (*rpc.Session).Bypass))
	})
}

func sameSession(s *rpc.Session) *rpc.Session { return s }

// sendLeaseRequests sends a batch through the session that route chooses for the current one.
func (r *Remote) sendLeaseRequests(
	ctx context.Context, requests []lease.Request, route func(*rpc.Session) *rpc.Session,
) ([]lease.Response, error) {
	request, batch := newRequest(callLeaseRequests), lease.AppendRequests(nil, requests)
	request.bytes(&batch)
	reply := readWire(nil)
	err := r.repeatCall(ctx, readsFromLeader, func(s *rpc.Session) error {
		return exchange(ctx, route(s), readsFromLeader, request, reply)
	})

	reply.bytes(&batch)
	if reply.finishReply(err) != nil {
		return nil, reply.finishReply(err)
	}
	return lease.DecodeResponses(batch, len(requests))
}

// KeepAlive is [Store.KeepAlive].
func (r *Remote) KeepAlive(ctx context.Context, id LeaseID) (LeaseInfo, error) {
	return r.askAboutLease(ctx, lease.Request{ID: int64(id)})
}

// TimeToLive is [Store.TimeToLive].
func (r *Remote) TimeToLive(ctx context.Context, id LeaseID) (LeaseInfo, error) {
	return r.askAboutLease(ctx, lease.Request{ID: int64(id), ReadOnly: true})
}

func (r *Remote) askAboutLease(ctx context.Context, request lease.Request) (LeaseInfo, error) {
	responses, err := r.sendLeaseRequests(ctx, []lease.Request{request}, sameSession)
	switch {
	case err != nil:
		return LeaseInfo{}, err
	case responses[0].TTL == 0:
		return LeaseInfo{}, ErrNoLease
	}
	return LeaseInfo{LeaseID(request.ID), responses[0].TTL, responses[0].Left}, nil
}

// Revoke is [Store.Revoke].
func (r *Remote) Revoke(ctx context.Context, id LeaseID) error {
	request := newRequest(callRevoke)
	wireNumber(request, &id)
	reply, err := r.callSmallWrite(ctx, leaseWork, request)
	var rev Revision
	wireNumber(reply, &rev)
	r.noteRevision(rev)
	return err
}

// Leases is [Store.Leases].
func (r *Remote) Leases(ctx context.Context) (ids []LeaseID, err error) {
	reply, err := r.callServer(ctx, readsFromLeader, newRequest(callLeases))
	wireList(reply, &ids, wireNumber)
	return ids, reply.finishReply(err)
}

// LeaseKeys is [Store.LeaseKeys].
func (r *Remote) LeaseKeys(ctx context.Context, id LeaseID) (keys []string, err error) {
	request := newRequest(callLeaseKeys)
	wireNumber(request, &id)
	reply, err := r.callServer(ctx, readsFromLeader, request)
	wireList(reply, &keys, (*wire).text)
	return keys, reply.finishReply(err)
}

// Lock is [Store.Lock]. The lock and a place in its queue survive the loss of a server.
func (r *Remote) Lock(ctx context.Context, name string, opts ...HoldOption) (*Held, error) {
	return acquireLock(ctx, r, "Lock", name, nil, true, opts)
}

// TryLock is [Store.TryLock].
func (r *Remote) TryLock(ctx context.Context, name string, opts ...HoldOption) (*Held, error) {
	return acquireLock(ctx, r, "TryLock", name, nil, false, opts)
}

// Campaign is [Store.Campaign].
func (r *Remote) Campaign(ctx context.Context, name string, value []byte, opts ...HoldOption) (*Held, error) {
	return acquireLock(ctx, r, "Campaign", name, value, true, opts)
}

// Lead is [Store.Lead].
func (r *Remote) Lead(
	ctx context.Context, name string, value []byte, f func(context.Context, *Held) error, opts ...HoldOption,
) error {
	return leadUntilDone(ctx, r, name, value, f, opts)
}

func (r *Remote) callLockWait(ctx context.Context, e effect, call byte, l lockWait) (*wire, error) {
	request := newRequest(call)
	request.lockWait(&l)
	return r.callServer(ctx, e, request)
}

func (r *Remote) hasContenders(ctx context.Context, name string) (isHeld bool, err error) {
	reply, err := r.callLockWait(ctx, readsFromLeader, callHasContenders, lockWait{name: name})
	reply.flag(&isHeld)
	return isHeld, reply.finishReply(err)
}

func (r *Remote) awaitTurn(ctx context.Context, name string, c lock.Contender, wait bool) (since Revision, err error) {
	reply, err := r.callLockWait(ctx, waitsOnReplica, callAwaitTurn, lockWait{name, c, wait})
	wireNumber(reply, &since)
	r.noteRevision(since)
	return since, reply.finishReply(err)
}

func (r *Remote) awaitDeparture(ctx context.Context, c lock.Contender) error {
	_, err := r.callLockWait(ctx, waitsOnReplica, callAwaitDeparture, lockWait{contender: c})
	return err
}
