package raftstore

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net"
	"slices"

	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// Guest is a client that the program has authenticated itself, and does not trust. See [Store.ServeGuest].
type Guest struct {
	// Name identifies the guest. Guests with the same name share their leases, on all nodes. The name is unrelated to
	// the names of nodes and Permissions. Required, at most 255 bytes.
	Name string
	// Check decides each call before it runs, and each batch of a watch before it is sent. An error from Check reaches
	// the client as ErrDenied, with the error's text. Check is called concurrently, and must neither change nor keep t.
	// Required.
	//
	// t is valid. A read or a watch is passed as a transaction that only reads, even if it reads an earlier revision,
	// and a call without keys as an empty transaction. A prefix may be passed as From and To. The reads of
	// [Remote.Update] are passed as conditions that Mod is Less than a revision. Check must examine the conditions,
	// both branches, nested transactions and Op.Query, as [Permissions.Check] does. An add is passed as a nested
	// transaction that reads and puts its key, and a write with a TTL as one that puts or deletes its key.
	Check func(ctx context.Context, t Txn) error
	// Leases is how many leases the guest may own; a lock takes one. Grants that are under way on other nodes, or whose
	// outcome is unknown, are not counted yet. Default: none.
	Leases int
}

const (
	// Every node evaluates a transaction while all other writes wait.
	maxGuestParts  = 1024
	maxGuestRanges = 32
	// maxGuestArguments bounds the calls that carry no values, in bytes.
	maxGuestArguments = 32 << 10
)

// ServeGuest serves one client of package client on c, until ctx ends, the connection ends or the store stops.
// ServeGuest closes c, and returns when the client's calls have ended. The client is opened without TLS, with
// OnlyServers, and with a Network that leads here. Guest.Check takes the place of Config.TLS, Config.Permissions and
// Config.CheckClients.
//
// A guest reads, watches and writes keys, and uses its own leases, whose IDs the store chooses. Every other call fails
// with ErrDenied. A guest's writes leave no receipts, which would displace the receipts of other clients. So a write
// that loses its connection ends with ErrUnknownOutcome.
//
// A connection runs 64 calls and watches at a time, and begins no new call while their requests take 1 MiB; further
// calls wait in the client. The connection is closed when one call has waited a minute in all for the guest to read.
// A watch's snapshot may take longer, if the guest reads at least 8 KB a second, and less than a minute's worth of
// changes piles up. A transaction with more than 1024 conditions and operations, or more than 32 on ranges, fails with
// ErrTooLarge. The caller limits the number of connections.
//
// The error is nil if the connection has ended after a client's greeting. Otherwise the error is ctx's error, the
// reason why the store stopped, joined *clusterparts.FieldErrors, ErrDenied if this node may not write all keys or the
// guest greets as a node, or why the greeting failed.
func (s *Store) ServeGuest(ctx context.Context, c net.Conn, g Guest) error {
	if c == nil {
		return argumentError("ServeGuest", "c", "is nil")
	}

	err := g.validate()
	if name := s.node.cfg.Name; err == nil && !s.node.acl.CanWriteAll(name) {
		err = fmt.Errorf("%w: %s serves no guests, because it may not write all keys", ErrDenied, name)
	}

	if err != nil {
		_ = c.Close()
		return err
	}

	err = s.node.rpc.ServeGuest(ctx, c, newClientServer(s, &g).serveCall)
	return cmp.Or(ctx.Err(), s.life.errIfStopping(), err)
}

func (g *Guest) validate() error {
	faults := validation.FieldErrors{Object: "raftstore.Guest"}
	if g.Name == "" || len(g.Name) > 255 {
		faults.Add("Name", "must have 1 to 255 bytes")
	}
	if g.Check == nil {
		faults.Add("Check", "is required")
	}
	if g.Leases < 0 {
		faults.Add("Leases", "is negative")
	}

	return faults.Err()
}

// leaseOwner cannot be the name of a node.
func (g *Guest) leaseOwner() string { return "\x00guest " + g.Name }

// admitGuestCall names the calls that are open, so that one that is added later is not.
func (c *clientCall) admitGuestCall() error {
	switch c.Kind {
	case callWrite, callTxn:
		return nil
	case callGet, callRange, callQuery, callCount, callRevision, callHistory, callHistoryInOpOrder, callChildren,
		callGrant, callLeaseRequests, callRevoke, callLeaseKeys,
		callHasContenders, callAwaitTurn, callAwaitDeparture, callLeader, callList:
		return checkSize(len(c.Body), maxGuestArguments)
	}
	return fmt.Errorf("%w: a guest has only keys and its own leases", ErrDenied)
}

func (c *clientCall) authorizeGuest(ctx context.Context, t *Txn) error {
	if t.measure().parts > maxGuestParts {
		return fmt.Errorf("%w: a guest's transaction has at most %d conditions and operations",
			ErrTooLarge, maxGuestParts)
	}

	if _, err := t.validateAndConvert(); err != nil {
		return err
	}

	var uses guestUses
	shown := uses.survey(*t)
	if uses.ranges > maxGuestRanges {
		return fmt.Errorf("%w: a guest's transaction has at most %d ranges", ErrTooLarge, maxGuestRanges)
	}

	if err := c.guest.Check(ctx, shown); err != nil {
		// It is not wrapped: a client would take ErrNotFound for its call's outcome.
		return cmp.Or(c.store.life.errIfStopping(), ctx.Err(), fmt.Errorf("%w: %s", ErrDenied, err.Error()))
	}

	return c.requireGuestLeases(ctx, uses.leases...)
}

// guestUses is what a transaction needs besides its keys.
type guestUses struct {
	leases []int64
	ranges int
}

// survey returns t as Guest.Check sees it. A condition of Update becomes one that it implies, since its exported fields
// can say anything.
func (u *guestUses) survey(t Txn) Txn {
	t = Txn{slices.Clone(t.If), slices.Clone(t.Then), slices.Clone(t.Else)}
	for i, c := range t.If {
		u.countRange(c.Range)
		if c.unchanged {
			t.If[i] = Cond{
				Key:    c.Key,
				Range:  c.Range,
				Field:  Mod,
				Is:     Less,
				Number: min(c.Number, math.MaxUint64-1) + 1,
			}
		}
	}

	for _, ops := range [...][]Op{t.Then, t.Else} {
		for i, o := range ops {
			u.countRange(o.Range)
			switch {
			case o.Kind == Nested:
				ops[i] = Op{Kind: Nested, Txn: new(u.survey(*o.Txn))}
			case o.Query != nil:
				u.countRange(&o.Query.Range)
			case o.Kind == PutKey || o.Kind == AddKey:
				ops[i] = spellOutWrite(o)
				if o.Lease != 0 {
					u.leases = append(u.leases, int64(o.Lease))
				}
			}
		}
	}

	return t
}

// spellOutWrite shows all that a put or an add can do, so that a Guest.Check that knows neither TTLs nor adds fails
// closed.
func spellOutWrite(o Op) Op {
	if o.Kind == PutKey && o.TTL == 0 {
		return o
	}

	effects := Txn{Then: []Op{o}}
	if o.Kind == AddKey {
		effects.Then = []Op{{Kind: GetKey, Key: o.Key}, {Kind: PutKey, Key: o.Key, Lease: o.Lease, TTL: o.TTL}}
	}
	if o.TTL != 0 {
		effects.Else = []Op{{Kind: DeleteKey, Key: o.Key}}
	}
	return Op{Kind: Nested, Txn: &effects}
}

func (u *guestUses) countRange(r *Range) {
	if r == nil {
		return
	}
	if _, isSingle := r.toKeySpan().SingleKey(); !isSingle {
		u.ranges++
	}
}

// requireGuestLeases also refuses a lease that does not exist, since somebody else may be about to get its ID.
func (c *clientCall) requireGuestLeases(ctx context.Context, ids ...int64) error {
	isMissing, err := c.lookUpGuestLeases(ctx, ids)
	if err == nil && isMissing {
		return ErrNoLease
	}
	return err
}

// lookUpGuestLeases fails if one of the leases is somebody else's.
func (c *clientCall) lookUpGuestLeases(ctx context.Context, ids []int64) (isMissing bool, err error) {
	if c.guest == nil || len(ids) == 0 {
		return false, nil
	}

	v, err := c.store.reads.linearizableView(ctx)
	if err != nil {
		return false, err
	}

	owner := c.guest.leaseOwner()
	for _, id := range ids {
		if l, ok := v.Lease(id); !ok {
			isMissing = true
		} else if l.Owner != owner {
			return false, fmt.Errorf("%w: lease %d does not belong to %q", ErrDenied, id, c.guest.Name)
		}
	}

	return isMissing, nil
}

// grantToGuest ignores the ID that is asked for. With that of a lease that has just ended, a guest would make the
// renewals of its former holder succeed.
func (c *clientCall) grantToGuest(ctx context.Context, asked LeaseInfo) (LeaseInfo, error) {
	owner, granting, owned := c.guest.leaseOwner(), &c.store.leases.guestsGranting, 0
	if c.guest.Leases > 0 {
		if granting.TryLock(owner) != nil {
			return LeaseInfo{}, errElsewhere // the client asks again
		}

		defer granting.Unlock(owner)
		v, err := c.store.reads.linearizableView(ctx)
		if err != nil {
			return LeaseInfo{}, err
		}

		v.Leases(func(l mvcc.Lease) bool {
			if l.Owner == owner {
				owned++
			}
			return owned < c.guest.Leases
		})
	}

	if owned >= c.guest.Leases {
		return LeaseInfo{}, fmt.Errorf("%w: %q may own %d leases", ErrDenied, c.guest.Name, c.guest.Leases)
	}

	return c.store.grantLeaseTo(ctx, mvcc.Ticket{}, owner, 0, asked.TTL)
}
