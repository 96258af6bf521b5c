package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/ipam"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
	"golang.org/x/sync/errgroup"
)

// heartbeat keeps the node's row and lease. A session is the life of one lease. While it lasts, nobody evicts the node's pods.
type heartbeat struct {
	node    *Node
	rows    *table.Table[NodeInfo] // without Admit
	stop    context.CancelFunc
	stopped chan struct{}
	away    chan raftstore.LeaseInfo // the lease that takes over from the sessions
	behind  bool                     // the last session has failed to catch up

	mu         sync.Mutex
	session    uint64
	endSession context.CancelCauseFunc
	validUntil time.Time // the lease lives at least that long
	up         bool      // the node has caught up in this session
	expiry     *time.Timer
	lastErr    error
}

func newHeartbeat(n *Node) *heartbeat {
	return &heartbeat{node: n, rows: table.New[NodeInfo](n.Store, schema.Nodes), stopped: make(chan struct{}), away: make(chan raftstore.LeaseInfo, 1)}
}

func (h *heartbeat) startHeartbeat() {
	n := h.node
	ctx, stop := context.WithCancel(n.ctx)
	h.stop = stop
	n.loops.Go(func() {
		n.repeatLoop(ctx, "heartbeat", h.runSession)
		close(h.stopped)
		select {
		case lease := <-h.away: // a pod may have a longer grace period than that lease
			_ = h.renewLease(n.ctx, lease) // if that fails, it runs out
		case <-n.ctx.Done():
		}
		<-n.ctx.Done()
		h.extendLease(time.Time{})
	})
}

// leaseEnd returns until when the node is sure that its pods are its own, or the zero time if it is not sure now.
func (h *heartbeat) leaseEnd() time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.up || !time.Now().Before(h.validUntil) {
		return time.Time{}
	}
	return h.validUntil
}

func (h *heartbeat) describeLease() string {
	if !h.leaseEnd().IsZero() {
		return ""
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.lastErr != nil {
		return "it has no lease: " + h.lastErr.Error()
	}
	return "it is catching up with the cluster"
}

// extendLease records how long the lease lives. The timer does not depend on any call to the store coming back.
func (h *heartbeat) extendLease(until time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.expiry != nil {
		h.expiry.Stop()
	}
	if h.validUntil = until; !until.IsZero() && h.node.agent != nil {
		h.expiry = time.AfterFunc(time.Until(until), h.node.agent.reconsiderAllPods)
	}
}

func (h *heartbeat) setUp(up bool, err error) {
	h.mu.Lock()
	h.up, h.lastErr = up, err
	h.mu.Unlock()
	if h.node.agent != nil {
		h.node.agent.reconsiderAllPods()
	}
}

// runSession gets a lease, and renews it until that fails.
func (h *heartbeat) runSession(parent context.Context) (err error) {
	n := h.node
	ctx, end := context.WithCancelCause(parent)
	defer end(nil)
	defer func() {
		if parent.Err() == nil { // otherwise the node shuts down, and the lease still covers its pods
			h.setUp(false, err)
		}
	}()
	if err := n.Store.WaitReady(ctx); err != nil {
		return err
	}
	if h.behind { // with a lease the node would keep pods that it cannot run
		if err := n.waitLocally(ctx, n.Store.Revision()); err != nil {
			return err
		}
	}
	began := time.Now()
	lease, err := n.Store.GrantLease(ctx, 0, n.timings.lease)
	if err != nil {
		return err
	}
	h.extendLease(began.Add(lease.TTL))
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return h.renewLease(ctx, lease) })
	g.Go(func() error {
		if err := h.joinCluster(ctx, lease.ID, end); err != nil {
			return err
		}
		return h.followAttributes(ctx)
	})
	return cmp.Or(g.Wait(), context.Cause(ctx))
}

func (h *heartbeat) renewLease(ctx context.Context, lease raftstore.LeaseInfo) error {
	for retry.Sleep(ctx, lease.TTL/6) {
		began := time.Now()
		h.mu.Lock()
		deadline := h.validUntil
		h.mu.Unlock()
		attempt, cancel := context.WithDeadline(ctx, deadline)
		renewed, err := h.node.Store.KeepAlive(attempt, lease.ID)
		cancel()
		if err != nil {
			return fmt.Errorf("cluster: renewing the node's lease: %w", err)
		}
		h.extendLease(began.Add(renewed.Left))
	}
	return nil
}

// joinCluster registers the node, and calls it Up once it knows all that was decided while it was gone.
func (h *heartbeat) joinCluster(ctx context.Context, lease raftstore.LeaseID, end context.CancelCauseFunc) error {
	n := h.node
	var status NodeStatus
	rev, err := n.Store.Update(ctx, func(tx *raftstore.Tx) (err error) {
		status, err = h.registerTx(tx, lease)
		return err
	})
	if _, contradicts := errors.AsType[*clusterparts.FieldError](err); contradicts || errors.Is(err, raftstore.ErrVersion) || errors.Is(err, errRowRemoved) {
		n.stopForFault(err)
	}
	if err != nil {
		return err
	}
	h.mu.Lock()
	h.session, h.endSession = status.Session, end
	h.mu.Unlock()
	catchUp, cancel := context.WithTimeout(ctx, n.timings.restart)
	defer cancel()
	err = n.waitLocally(catchUp, rev)
	if h.behind = err != nil && ctx.Err() == nil; err != nil {
		return fmt.Errorf("cluster: catching up: %w", err)
	}
	if n.agent != nil {
		n.agent.startAgent(status.Prefixes)
	}
	n.barrier.reconnectToHub()
	if rev, err = h.changeStatus(ctx, func(s *NodeStatus) { s.State, s.Since = Up, time.Now().UTC() }); err != nil {
		return err
	}
	h.setUp(true, nil)
	if err := n.waitLocally(ctx, rev); err != nil || isClosed(n.ready) {
		return err
	}
	close(n.ready)
	return nil
}

func (h *heartbeat) registerTx(tx *raftstore.Tx, lease raftstore.LeaseID) (NodeStatus, error) {
	n, name := h.node, h.node.cfg.Name
	if kv, err := tx.Get(schema.Settings); err != nil {
		data, _ := json.Marshal(n.cfg.agreedSettings()) // plain fields
		tx.Put(schema.Settings, data)
	} else if err := n.cfg.agreedSettings().Check(kv.Value); err != nil {
		return NodeStatus{}, err
	}
	row, err := h.rows.GetTx(tx, name)
	if err != nil {
		if err := h.rows.PutTx(tx, name, NodeInfo{Name: name}); err != nil {
			return NodeStatus{}, err
		}
	}
	old, id := row.Value.Status, n.Store.Stats().ID
	if h.currentSession() != 0 && old.ID != id {
		return old, errRowRemoved
	}
	if old.State != "" && old.State != Lost && old.ID != id { // both would run the same pods
		return old, fmt.Errorf("cluster: the name %s belongs to the node at %v, which is %s", name, old.Addr, old.State)
	}
	s := NodeStatus{
		State: Starting, Since: time.Now().UTC(), ID: id, Session: old.Session + 1, Failover: n.cfg.Failover, Addr: n.addr,
		RunsPods: n.agent != nil, NodeAttributes: n.currentAttributes(), Prefixes: old.Prefixes,
	}
	if s.RunsPods {
		if s.Prefixes, err = ipam.AllocatePrefixes(tx, n.cfg.PodNetwork.Pods, n.cfg.PodNetwork.NodeBits, name, old.Prefixes); err != nil {
			return s, err
		}
	}
	tx.Put(schema.Leases+name, nil, raftstore.OnLease(lease))
	return s, h.rows.UpdateTx(tx, name, func(i *NodeInfo) error { i.Status = s; return nil })
}

var (
	errSessionOver = errors.New("cluster: the leader has found the node down")
	// The node cannot go on, since the prefixes of its pods may be another node's by now.
	errRowRemoved = fmt.Errorf("cluster: the node's row was deleted while it was cut off: %w", raftstore.ErrRemoved)
)

func (h *heartbeat) currentSession() uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.session
}

// changeStatus changes the node's row, provided that the session still lasts.
func (h *heartbeat) changeStatus(ctx context.Context, change func(*NodeStatus)) (raftstore.Revision, error) {
	return h.node.Store.Update(ctx, func(tx *raftstore.Tx) error { return h.changeStatusTx(tx, change) })
}

func (h *heartbeat) changeStatusTx(tx *raftstore.Tx, change func(*NodeStatus)) error {
	session := h.currentSession()
	return h.rows.UpdateTx(tx, h.node.cfg.Name, func(i *NodeInfo) error {
		if i.Status.Session != session || !i.Status.State.HasLease() {
			return errSessionOver
		}
		change(&i.Status)
		return nil
	})
}

// observeOwnRow ends the session if the store says that it is over, as after somebody has deleted the lease's key.
func (h *heartbeat) observeOwnRow(s NodeStatus) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.endSession != nil && s.Session == h.session && !s.State.HasLease() {
		h.endSession(errSessionOver)
	}
}

// followAttributes copies the changes of the node's gossip attributes to its row, until ctx ends.
func (h *heartbeat) followAttributes(ctx context.Context) error {
	n := h.node
	if n.Members != nil {
		for ev, err := range n.Members.Watch(ctx) {
			if err != nil { // the row keeps the last attributes
				break
			}
			if ev.Op == clusterparts.Put && ev.Key == n.Members.Self().Name {
				if _, err := h.changeStatus(ctx, func(s *NodeStatus) { s.NodeAttributes = n.currentAttributes() }); err != nil {
					return err
				}
			}
		}
	}
	<-ctx.Done()
	return nil
}

func (n *Node) currentAttributes() NodeAttributes {
	a := n.cfg.initialAttributes()
	if n.Members != nil {
		a = n.Members.Self().Attributes
	}
	out := NodeAttributes{
		Addrs: n.machineAddrs(), Labels: a.Labels, Resources: maps.Clone(a.Resources),
		Conditions: a.Conditions, Cordoned: a.Cordoned, Draining: a.Draining,
	}
	for _, text := range a.Taints {
		if t, err := scheduler.ParseTaint(text); err == nil { // membership has validated it
			out.Taints = append(out.Taints, t)
		}
	}
	if addresses := int64(addressesPerNode(&n.cfg.PodNetwork)); addresses > 0 && n.agent != nil {
		if out.Resources == nil {
			out.Resources = map[string]int64{}
		}
		if pods, limited := out.Resources[scheduler.ResourcePods]; !limited || pods > addresses {
			out.Resources[scheduler.ResourcePods] = addresses
		}
	}
	return out
}

// machineAddrs returns the advertised address, and one of the other family if the machine has one.
func (n *Node) machineAddrs() []netip.Addr {
	addrs := []netip.Addr{n.addr.Addr().WithZone("")}
	var others []netip.Addr
	if n.Members != nil {
		others = n.Members.Self().Attributes.Addrs
	}
	if n.namespaces != nil {
		others = append(slices.Clip(others), n.namespaces.siblingAddrs(addrs[0])...)
	}
	if i := slices.IndexFunc(others, func(a netip.Addr) bool { return a.Is4() != addrs[0].Is4() }); i >= 0 {
		addrs = append(addrs, others[i])
	}
	return addrs
}

// announceAbsence ends the sessions, and moves the node to a long lease, of which timings.restart is left when the node closes.
func (h *heartbeat) announceAbsence(ctx context.Context) error {
	n := h.node
	ctx, cancel := context.WithTimeout(ctx, 2*n.timings.lease) // the last nodes of a cluster to stop have no majority
	defer cancel()
	h.stop()
	<-h.stopped
	began := time.Now()
	lease, err := n.Store.GrantLease(ctx, 0, n.timings.restart*6/5)
	if err != nil {
		return err
	}
	first := false // of several calls at once
	_, err = n.Store.Update(ctx, func(tx *raftstore.Tx) error {
		if _, err := tx.Get(schema.Leases + n.cfg.Name); err != nil {
			return errSessionOver
		}
		return h.changeStatusTx(tx, func(s *NodeStatus) {
			if first = s.State != Away; first {
				s.State, s.Since = Away, time.Now().UTC()
				tx.Put(schema.Leases+n.cfg.Name, nil, raftstore.OnLease(lease.ID))
			}
		})
	})
	if err == nil && first {
		h.extendLease(began.Add(lease.TTL))
		h.away <- lease
	}
	return err
}
