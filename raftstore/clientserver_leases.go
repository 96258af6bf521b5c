package raftstore

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore/internal/lease"
	"github.com/clusterparts/clusterparts/raftstore/internal/lock"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// leaseOwner is the name under which the client's leases are granted.
func (c *clientCall) leaseOwner() string {
	if c.guest != nil {
		return c.guest.leaseOwner()
	}
	if len(c.Names) == 0 {
		return c.store.node.cfg.Name
	}
	return c.Names[0]
}

// checkLeaseOwner refuses to renew or revoke a lease of somebody else, unless the client may write all keys.
func (c *clientCall) checkLeaseOwner(ctx context.Context, ids ...int64) error {
	if c.guest != nil {
		_, err := c.lookUpGuestLeases(ctx, ids)
		return err
	}

	if len(ids) == 0 || c.store.node.cfg.Permissions == nil || c.authorizeAdministration() == nil {
		return nil
	}

	v, err := c.store.reads.linearizableView(ctx) // a replica that lags would not know the lease
	if err != nil {
		return err
	}

	for _, id := range ids {
		if l, ok := v.Lease(id); ok && !slices.Contains(c.Names, l.Owner) {
			return fmt.Errorf("%w: lease %d does not belong to %q", ErrDenied, id, c.Names)
		}
	}

	return nil
}

func (c *clientCall) serveGrant(ctx context.Context) (err error) {
	var g grant
	c.args.grant(&g)
	if err := c.authorize(); err != nil {
		return err
	}

	switch {
	case c.guest != nil:
		g.LeaseInfo, err = c.grantToGuest(ctx, g.LeaseInfo)
	case !c.store.node.acl.CanWriteAny(c.Names):
		return fmt.Errorf("%w: %q may write no key, and so has no use for a lease", ErrDenied, c.Names)
	default:
		g.LeaseInfo, err = c.store.grantLeaseTo(ctx, c.ticket, c.leaseOwner(), g.ID, g.TTL)
	}

	g.heartbeat = c.store.node.cfg.HeartbeatTimeout
	c.reply.grant(&g)
	return err
}

func (c *clientCall) serveLeaseRequests(ctx context.Context) error {
	var batch []byte
	c.args.bytes(&batch)

	requests, err := lease.DecodeRequests(batch)
	if err := errors.Join(err, c.authorize()); err != nil {
		return err
	}

	if len(requests) > lease.MaxRenewalsPerMessage {
		return ErrTooLarge
	}

	var renewed []int64
	for _, r := range requests {
		if !r.ReadOnly || c.guest != nil {
			renewed = append(renewed, r.ID)
		}
	}

	if err := c.checkLeaseOwner(ctx, renewed...); err != nil {
		return err
	}

	responses, err := c.routeLeaseRequests(ctx, requests)
	batch = lease.AppendResponses(nil, responses)
	c.reply.bytes(&batch)
	return err
}

// routeLeaseRequests lets single requests of all clients share a message to the leader.
func (c *clientCall) routeLeaseRequests(ctx context.Context, requests []lease.Request) ([]lease.Response, error) {
	if len(requests) == 1 {
		info, err := c.store.leases.requestFromLeader(ctx, requests[0])
		if errors.Is(err, ErrNoLease) {
			err = nil
		}
		return []lease.Response{{TTL: info.TTL, Left: info.Left}}, err
	}

	answered := make(chan []lease.Response, 1)
	c.store.leases.router.SendBatch(requests, func(responses []lease.Response, _ error) { answered <- responses })
	select {
	case responses := <-answered:
		if len(responses) == len(requests) {
			return responses, nil
		}
	case <-ctx.Done():
	}

	return nil, errElsewhere
}

func (c *clientCall) serveRevoke(ctx context.Context) error {
	var id int64
	wireNumber(&c.args, &id)
	if err := c.authorize(); err != nil {
		return err
	}
	if err := c.checkLeaseOwner(ctx, id); err != nil {
		return err
	}

	owner := "" // any
	if c.guest != nil || c.authorizeAdministration() != nil {
		owner = c.leaseOwner() // the state machine checks again: the ID may have passed to another
	}

	about := proposal{Work: leaseWork, ticket: c.ticket}
	outcome, err := c.store.writes.proposeEncoded(ctx, about, mvcc.EncodeRevoke(id, owner))
	wireNumber(&c.reply, &outcome.Rev)
	return err
}

func (c *clientCall) serveLeases(ctx context.Context) error {
	ids, err := c.store.Leases(ctx)
	wireList(&c.reply, &ids, wireNumber)
	return err
}

func (c *clientCall) serveLeaseKeys(ctx context.Context) error {
	var id LeaseID
	wireNumber(&c.args, &id)
	if err := c.authorize(); err != nil {
		return err
	}
	if err := c.requireGuestLeases(ctx, int64(id)); err != nil {
		return err
	}

	keys, err := c.store.LeaseKeys(ctx, id)
	if slices.ContainsFunc(keys, func(key string) bool { return c.authorizeKey(key) != nil }) {
		return fmt.Errorf("%w: %q may not read all keys of lease %d", ErrDenied, c.Names, id)
	}

	wireList(&c.reply, &keys, (*wire).text)
	return err
}

// lockWait has the arguments of the calls that wait for a lock. Each uses some of them.
type lockWait struct {
	name      string
	contender lock.Contender
	wait      bool
}

func (w *wire) lockWait(l *lockWait) {
	w.text(&l.name)
	w.text(&l.contender.Key)
	wireNumber(w, &l.contender.Token)
	wireNumber(w, &l.contender.Lease)
	w.flag(&l.wait)
}

func (c *clientCall) serveLockWait(ctx context.Context) error {
	var l lockWait
	c.args.lockWait(&l)
	if c.Kind != callHasContenders {
		if err := c.authorizeKey(l.contender.Key); err != nil {
			return err
		}
	}
	if c.Kind == callAwaitDeparture {
		return c.store.awaitDeparture(ctx, l.contender)
	}

	if err := c.authorizeRead(Range{Prefix: lock.Prefix(l.name)}); err != nil {
		return err
	}

	if c.Kind == callHasContenders {
		isHeld, err := c.store.hasContenders(ctx, l.name)
		c.reply.flag(&isHeld)
		return err
	}

	since, err := c.store.awaitTurn(ctx, l.name, l.contender, l.wait)
	wireNumber(&c.reply, &since)
	return err
}
