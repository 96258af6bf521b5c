package heartbeat

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/ipam"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
)

func (h *Heartbeat) registerTx(tx *raftstore.Tx, lease raftstore.LeaseID) (state.NodeStatus, error) {
	name := h.cfg.Node
	if err := h.cfg.Settings.PutTx(tx); err != nil {
		return state.NodeStatus{}, err
	}
	row, err := h.rows.GetTx(tx, name)
	if err != nil {
		if err := h.rows.PutTx(tx, name, state.NodeInfo{Name: name}); err != nil {
			return state.NodeStatus{}, err
		}
	}
	store := h.cfg.Store.Stats()
	old, id := row.Value.Status, store.ID
	if h.currentSession() != 0 && old.ID != id {
		return old, errRowRemoved
	}
	restored := old.Cluster != "" && old.Cluster != store.Cluster                // whoever wrote the row cannot be in this cluster
	if old.State != "" && old.State != state.Lost && old.ID != id && !restored { // both would run the same pods
		return old, fmt.Errorf("%w: %s is %s at %v with another directory, and is replaced once it is Lost", errNameTaken, name, old.State, old.Addr)
	}
	s := state.NodeStatus{
		State: state.Starting, Since: time.Now().UTC(), ID: id, Session: old.Session + 1, Failover: h.cfg.Timings.Failover, Addr: h.cfg.Addr,
		Cluster: store.Cluster, RunsPods: h.cfg.RunsPods, NodeAttributes: h.cfg.Attributes(), Prefixes: old.Prefixes,
		SecretKey: h.cfg.SecretKey, Credential: h.cfg.Credential, VXLAN: h.cfg.VXLAN,
	}
	if s.RunsPods || s.VXLAN.Mode != "" || s.Tunnel != "" { // the answers of pods come through the tunnel only to an address among theirs
		if s.Prefixes, err = ipam.AllocatePrefixes(tx, h.cfg.Pods, h.cfg.Settings.NodeBits, name, old.Prefixes); err != nil {
			return s, err
		}
	}
	tx.Put(schema.Leases+name, nil, raftstore.OnLease(lease))
	return s, h.rows.UpdateTx(tx, name, func(i *state.NodeInfo) error { i.Status = s; return nil })
}

// markReplaced overrides the eviction pause for the node that had the name, which would otherwise wait for ever for that node.
func (h *Heartbeat) markReplaced(ctx context.Context) error {
	_, err := h.cfg.Store.Update(ctx, func(tx *raftstore.Tx) error {
		if row, _ := h.rows.GetTx(tx, h.cfg.Node); row.Value.Status.State != state.Down || row.Value.Status.Replaced {
			return nil
		}
		return h.rows.UpdateTx(tx, h.cfg.Node, func(i *state.NodeInfo) error { i.Status.Replaced = true; return nil })
	})
	return err
}

var (
	errNameTaken   = errors.New("cluster: the name is taken")
	errSessionOver = errors.New("cluster: the leader has found the node down")
	// The node cannot go on, since the prefixes of its pods may be another node's by now.
	errRowRemoved = fmt.Errorf("cluster: the node's row was deleted while it was cut off: %w", raftstore.ErrRemoved)
)

// changeStatus changes the node's row, provided that the session still lasts.
func (h *Heartbeat) changeStatus(ctx context.Context, change func(*state.NodeStatus)) (raftstore.Revision, error) {
	return h.cfg.Store.Update(ctx, func(tx *raftstore.Tx) error { return h.changeStatusTx(tx, change) })
}

func (h *Heartbeat) changeStatusTx(tx *raftstore.Tx, change func(*state.NodeStatus)) error {
	session := h.currentSession()
	return h.rows.UpdateTx(tx, h.cfg.Node, func(i *state.NodeInfo) error {
		if i.Status.Session != session || !i.Status.State.HasLease() {
			return errSessionOver
		}
		change(&i.Status)
		return nil
	})
}

// followGossip copies the changes of the node's gossip attributes to its row.
func (h *Heartbeat) followGossip(ctx context.Context) error {
	if h.cfg.Members == nil {
		return nil
	}
	for ev, err := range h.cfg.Members.Watch(ctx) {
		if err != nil { // the row keeps the last attributes
			break
		}
		if ev.Op == clusterparts.Put && ev.Key == h.cfg.Members.Self().Name {
			if err := h.WriteAttributes(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// followAttributes copies their other changes, until ctx ends.
func (h *Heartbeat) followAttributes(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-h.cfg.AttributesChanged:
			if err := h.WriteAttributes(ctx); err != nil {
				return err
			}
		}
	}
}

// WriteAttributes returns nil once the node's row has its present attributes.
func (h *Heartbeat) WriteAttributes(ctx context.Context) error {
	_, err := h.changeStatus(ctx, func(s *state.NodeStatus) { s.NodeAttributes = h.cfg.Attributes() })
	return err
}

// RemoveRow deletes the row of a node that has announced its absence.
func (h *Heartbeat) RemoveRow(ctx context.Context) error {
	name := h.cfg.Node
	_, err := h.cfg.Store.Update(ctx, func(tx *raftstore.Tx) error {
		if err := h.changeStatusTx(tx, func(s *state.NodeStatus) { s.State = state.Lost }); err != nil {
			return err
		}
		tx.Delete(schema.Leases + name)
		return h.cfg.Nodes.DeleteTx(tx, name)
	})
	return err
}
