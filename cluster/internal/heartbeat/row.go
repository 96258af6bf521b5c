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
	old, id := row.Value.Status, h.cfg.Store.Stats().ID
	if h.currentSession() != 0 && old.ID != id {
		return old, errRowRemoved
	}
	if old.State != "" && old.State != state.Lost && old.ID != id { // both would run the same pods
		return old, fmt.Errorf("cluster: the name %s belongs to the node at %v, which is %s", name, old.Addr, old.State)
	}
	s := state.NodeStatus{
		State: state.Starting, Since: time.Now().UTC(), ID: id, Session: old.Session + 1, Failover: h.cfg.Timings.Failover, Addr: h.cfg.Addr,
		RunsPods: h.cfg.RunsPods, NodeAttributes: h.cfg.Attributes(), Prefixes: old.Prefixes,
	}
	if s.RunsPods {
		if s.Prefixes, err = ipam.AllocatePrefixes(tx, h.cfg.Pods, h.cfg.Settings.NodeBits, name, old.Prefixes); err != nil {
			return s, err
		}
	}
	tx.Put(schema.Leases+name, nil, raftstore.OnLease(lease))
	return s, h.rows.UpdateTx(tx, name, func(i *state.NodeInfo) error { i.Status = s; return nil })
}

var (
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

// followAttributes copies the changes of the node's gossip attributes to its row, until ctx ends.
func (h *Heartbeat) followAttributes(ctx context.Context) error {
	if h.cfg.Members != nil {
		for ev, err := range h.cfg.Members.Watch(ctx) {
			if err != nil { // the row keeps the last attributes
				break
			}
			if ev.Op == clusterparts.Put && ev.Key == h.cfg.Members.Self().Name {
				if _, err := h.changeStatus(ctx, func(s *state.NodeStatus) { s.NodeAttributes = h.cfg.Attributes() }); err != nil {
					return err
				}
			}
		}
	}
	<-ctx.Done()
	return nil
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
