package heartbeat

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Registry keeps a node's row and lease. It is a [Row], or a worker's way to one.
type Registry interface {
	// Register begins a session in the state Starting. Its lease's Left counts from the start of the call.
	Register(context.Context, Registration) (Session, error)
	// Renew returns how long the lease lives from the start of the call. It goes on beyond validUntil, with less haste.
	Renew(ctx context.Context, lease raftstore.LeaseID, validUntil time.Time) (time.Duration, error)
	SetUp(ctx context.Context, session uint64) (raftstore.Revision, error)
	SetAttributes(ctx context.Context, session uint64, a func() state.NodeAttributes) error
	// SetAway moves the node to a long lease, of which Timings.Restart is left when it closes. That is zero if it was
	// Away before.
	SetAway(ctx context.Context, session uint64) (raftstore.LeaseInfo, error)
	// Remove deletes the row of a node that is Away.
	Remove(ctx context.Context, session uint64) error
}

// Registration is what a node says of itself.
type Registration struct {
	Addr       netip.AddrPort       `json:"addr"`
	RunsPods   bool                 `json:"runsPods"`
	VXLAN      state.VXLAN          `json:"vxlan"`
	Attributes state.NodeAttributes `json:"attributes"`
	Rejoins    bool                 `json:"rejoins"` // this node process has had a session before

	// These are as in state.NodeStatus.
	RunsImages       bool `json:"runsImages,omitempty"`
	RunsOnlyImages   bool `json:"runsOnlyImages,omitempty"`
	RefusesImages    bool `json:"refusesImages,omitempty"`
	RefusesLocalhost bool `json:"refusesLocalhost,omitempty"`

	// KnowsKeepFiles is true since v0.5.0. A server rejects a worker without it.
	KnowsKeepFiles bool `json:"knowsKeepFiles,omitempty"`

	// InitialTaints count only if no node has joined under this name.
	InitialTaints []scheduler.Taint `json:"initialTaints,omitempty"`
}

// Session is the life of one lease.
type Session struct {
	Number   uint64              `json:"number"`
	Lease    raftstore.LeaseInfo `json:"lease"`
	Prefixes []netip.Prefix      `json:"prefixes"`
	Revision raftstore.Revision  `json:"revision"`
}

// Row is the Registry of one node in a server's store. Set the fields before the first call. It is safe for concurrent
// use.
type Row struct {
	Store      *raftstore.Store
	Nodes      *table.Table[state.NodeInfo]
	Node       string
	SecretKey  string // its public half
	Credential string // the ID of its key, or ""
	Timings    timing.Timings
	Settings   schema.Agreed
	Pods       []netip.Prefix // the ranges that the node takes its prefixes from

	// Server is that of a worker, or "".
	Server string
	// WasWorker is the Credential that a server had before its promotion, or "".
	WasWorker string
	// TLS means that a server has Config.TLS.
	TLS bool
}

var (
	errNameTaken   = errors.New("cluster: the name is taken")
	errSessionOver = errors.New("cluster: the leader has found the node down")
	// The node cannot go on, since the prefixes of its pods may be another node's by now.
	errRowRemoved = fmt.Errorf("cluster: the node's row was deleted while it was cut off: %w", raftstore.ErrRemoved)
)

// unguardedRows is Nodes without Admit.
func (r *Row) unguardedRows() *table.Table[state.NodeInfo] {
	return table.New[state.NodeInfo](r.Store, schema.Nodes)
}

// Register is that of a Registry.
func (r *Row) Register(ctx context.Context, node Registration) (s Session, err error) {
	ttl := r.Timings.Lease
	if r.Server != "" {
		ttl = r.Timings.WorkerLease()
	}

	began := time.Now()
	s.Lease, err = r.Store.GrantLease(ctx, 0, ttl)
	if err != nil {
		return s, err
	}

	validUntil := r.keepLeaseDuring(ctx, s.Lease, began, func() {
		s.Revision, err = r.Store.Update(ctx, func(tx *raftstore.Tx) error {
			status, err := r.registerTx(tx, node, s.Lease.ID)
			s.Number, s.Prefixes = status.Session, status.Prefixes
			return err
		})
	})
	s.Lease.Left = validUntil.Sub(began)

	if errors.Is(err, errNameTaken) {
		err = errors.Join(err, r.markReplaced(ctx))
	}

	return s, err
}

// keepLeaseDuring calls write, and meanwhile renews a lease that was asked for at began. So a write may take longer
// than the lease lasts. It returns until when the lease is sure to live.
func (r *Row) keepLeaseDuring(
	ctx context.Context, lease raftstore.LeaseInfo, began time.Time, write func(),
) (validUntil time.Time) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()

	validUntil = began.Add(lease.Left)
	var renewing sync.WaitGroup
	renewing.Go(func() {
		for retry.Sleep(ctx, time.Until(began.Add(lease.TTL/timing.WorkerRenewals))) {
			began = time.Now()
			renewed, err := r.Store.KeepAlive(ctx, lease.ID)
			if err != nil { // the write fails for the same reason, or has ended
				return
			}
			validUntil = began.Add(renewed.Left)
		}
	})

	write()
	stop()
	renewing.Wait()
	return validUntil
}

func (r *Row) registerTx(tx *raftstore.Tx, node Registration, lease raftstore.LeaseID) (state.NodeStatus, error) {
	name, rows, store := r.Node, r.unguardedRows(), r.Store.Stats()
	row, noRow := rows.GetTx(tx, name)
	id, err := r.admitTx(tx, &store, &row.Value.Status, node.Rejoins)
	if err != nil {
		return state.NodeStatus{}, err
	}

	if noRow != nil {
		if err := rows.PutTx(tx, name, state.NodeInfo{Name: name}); err != nil {
			return state.NodeStatus{}, err
		}
	}

	old := row.Value.Status
	if node.Rejoins && old.ID != id {
		return old, errRowRemoved
	}

	isSameNode := old.ID == id || old.Worker && old.ID == r.WasWorker // both are "" after a demotion
	// Whoever wrote the row cannot be in this cluster.
	restored := old.Cluster != "" && old.Cluster != store.Cluster
	if old.State != "" && old.State != state.Lost && !isSameNode && !restored { // both would run the same pods
		return old, fmt.Errorf("%w: %s is %s at %v with another directory, and is replaced once it is Lost",
			errNameTaken, name, old.State, old.Addr)
	}

	s := state.NodeStatus{
		State:      state.Starting,
		Since:      time.Now().UTC(),
		ID:         id,
		Session:    old.Session + 1,
		Failover:   r.Timings.Failover,
		Addr:       node.Addr,
		Cluster:    store.Cluster,
		RunsPods:   node.RunsPods,
		Prefixes:   old.Prefixes,
		Joined:     cmp.Or(old.Joined, time.Now().UTC().Truncate(time.Second)),
		SecretKey:  r.SecretKey,
		Credential: r.Credential,
		VXLAN:      node.VXLAN,
		Worker:     r.Server != "",
		Gateway:    old.Gateway,

		RunsImages:       node.RunsImages,
		RunsOnlyImages:   node.RunsOnlyImages,
		RefusesImages:    node.RefusesImages,
		RefusesLocalhost: node.RefusesLocalhost,
	}

	s.KeepFilesSession = s.Session
	if s.RunsImages {
		noteImageNodeTx(tx)
	}

	if s.RunsPods || s.VXLAN.Mode != "" || node.Attributes.Tunnel != "" {
		// The answers of pods come through a tunnel only to an address among theirs.
		s.Prefixes, err = r.choosePrefixesTx(tx, old.Prefixes, node.Rejoins)
		if err != nil {
			return s, err
		}
	}

	if !s.Worker && (r.TLS || r.Credential != "") {
		schema.Server{ID: id, Session: s.Session, TLS: r.TLS, SecretKey: r.SecretKey}.PutTx(tx, name)
	} else if old.Worker && old.ID == "" { // it was demoted
		tx.Delete(schema.Servers + name)
	}

	tx.Put(schema.Leases+name, []byte(r.Server), raftstore.OnLease(lease))

	return s, rows.UpdateTx(tx, name, func(i *state.NodeInfo) error {
		if old.State == "" {
			i.Taints = schema.AddTaints(i.Taints, node.InitialTaints)
		}

		i.Status = s
		return putAttributes(i, node.Attributes)
	})
}

// noteImageNodeTx writes only once, so that nodes that join together do not conflict.
func noteImageNodeTx(tx *raftstore.Tx) {
	if _, err := tx.Get(schema.HasImageNodes); err != nil {
		tx.Put(schema.HasImageNodes, nil)
	}
}

// admitTx returns the ID of the node's directory, unless the cluster refuses the node.
func (r *Row) admitTx(tx *raftstore.Tx, store *raftstore.Stats, old *state.NodeStatus, rejoins bool) (string, error) {
	if r.Server != "" {
		_, err := trust.ReadWorkerGrant(tx.Get, schema.WorkerKeys+r.Node, r.Credential)
		return r.Credential, err
	}

	// The store will never let this node vote, so the node must not take the place of one that does.
	if store.NameTaken && old.ID != store.ID {
		return "", &clusterparts.FieldError{Object: "cluster.Config", Path: "Name", Reason: fmt.Sprintf(
			"is %q, which another server had while this one joined; "+
				`move this node's subdirectories "store" and "credentials" away, `+
				"and then give it another name or stop the other server first", r.Node)}
	}

	// A running server must not stop because another one has been given wider ranges.
	if !rejoins {
		if err := r.changeRangesTx(tx, old.Prefixes, old.ID != store.ID); err != nil {
			return "", err
		}
	}

	tx.Delete(schema.WorkerKeys + r.Node)
	return store.ID, r.Settings.PutTx(tx)
}

const maxWorkerTaints = 64

// putAttributes makes a worker's taints the operator's, so that it cannot lift them.
func putAttributes(i *state.NodeInfo, a state.NodeAttributes) error {
	i.Status.NodeAttributes = a
	if !i.Status.Worker || len(a.Taints) == 0 {
		return nil
	}

	i.Taints, i.Status.Taints = schema.AddTaints(i.Taints, a.Taints), nil
	if len(i.Taints) > maxWorkerTaints {
		return &clusterparts.FieldError{
			Object: "cluster.Config",
			Path:   "Taints",
			Reason: fmt.Sprintf("would give the worker's row more than %d", maxWorkerTaints),
		}
	}

	return nil
}

// markReplaced overrides the eviction pause for the node that had the name, which would otherwise wait for ever for
// that node.
func (r *Row) markReplaced(ctx context.Context) error {
	_, err := r.unguardedRows().Update(ctx, r.Node, func(i *state.NodeInfo) error {
		i.Status.Replaced = i.Status.Replaced || i.Status.State == state.Down
		return nil
	})
	return err
}

// Renew is that of a Registry.
func (r *Row) Renew(ctx context.Context, lease raftstore.LeaseID, _ time.Time) (time.Duration, error) {
	renewed, err := r.Store.KeepAlive(ctx, lease)
	return renewed.Left, err
}

// changeRow changes the node's row, provided that the session still lasts.
func (r *Row) changeRow(
	ctx context.Context, session uint64, change func(*state.NodeInfo) error,
) (raftstore.Revision, error) {
	return r.Store.Update(ctx, func(tx *raftstore.Tx) error { return r.changeRowTx(tx, session, change) })
}

func (r *Row) changeRowTx(tx *raftstore.Tx, session uint64, change func(*state.NodeInfo) error) error {
	if r.Server != "" { // a call that was on its way must not undo a revocation
		if _, err := trust.ReadWorkerGrant(tx.Get, schema.WorkerKeys+r.Node, r.Credential); err != nil {
			return err
		}
	}

	return r.unguardedRows().UpdateTx(tx, r.Node, func(i *state.NodeInfo) error {
		if s := i.Status; s.Session != session || !s.State.HasLease() || s.Credential != r.Credential {
			return errSessionOver
		}
		return change(i)
	})
}

// SetUp is that of a Registry.
func (r *Row) SetUp(ctx context.Context, session uint64) (raftstore.Revision, error) {
	return r.changeRow(ctx, session, func(i *state.NodeInfo) error {
		if i.Status.State == state.Starting { // a worker's call may come twice, or late
			i.Status.State, i.Status.Since = state.Up, time.Now().UTC()
		}
		return nil
	})
}

// SetAttributes is that of a Registry.
func (r *Row) SetAttributes(ctx context.Context, session uint64, a func() state.NodeAttributes) error {
	_, err := r.changeRow(ctx, session, func(i *state.NodeInfo) error { return putAttributes(i, a()) })
	return err
}

// SetAway is that of a Registry.
func (r *Row) SetAway(ctx context.Context, session uint64) (raftstore.LeaseInfo, error) {
	lease, err := r.Store.GrantLease(ctx, 0, r.Timings.Restart*6/5)
	if err != nil {
		return lease, err
	}

	first := false // of several calls at once
	_, err = r.Store.Update(ctx, func(tx *raftstore.Tx) error {
		if _, err := tx.Get(schema.Leases + r.Node); err != nil {
			return errSessionOver
		}

		return r.changeRowTx(tx, session, func(i *state.NodeInfo) error {
			first = i.Status.State != state.Away
			if first {
				i.Status.State, i.Status.Since = state.Away, time.Now().UTC()
				tx.Put(schema.Leases+r.Node, nil, raftstore.OnLease(lease.ID))
			}
			return nil
		})
	})

	if err != nil || !first {
		return raftstore.LeaseInfo{}, err
	}

	return lease, nil
}

// Remove is that of a Registry. A worker's key goes with its row, or it could come back without its taints.
func (r *Row) Remove(ctx context.Context, session uint64) error {
	_, err := r.Store.Update(ctx, func(tx *raftstore.Tx) error {
		err := r.changeRowTx(tx, session, func(i *state.NodeInfo) error { i.Status.State = state.Lost; return nil })
		if err != nil {
			return err
		}
		tx.Delete(schema.Leases + r.Node)
		trust.DropWorkerTx(tx, r.Node)
		tx.Delete(schema.Servers + r.Node)
		return r.Nodes.DeleteTx(tx, r.Node)
	})

	return err
}

// Demote leaves a server's row, with its pods, to the worker that joins under its name.
func (r *Row) Demote(ctx context.Context, session uint64) error {
	_, err := r.changeRow(ctx, session, func(i *state.NodeInfo) error {
		i.Status.Worker, i.Status.ID, i.Status.SecretKey = true, "", ""
		return nil
	})
	return err
}
