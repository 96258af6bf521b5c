package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Cordon keeps new pods off the named node, except those of DaemonSets. Errors: raftstore.ErrNotFound if there is no such node,
// and those of the store.
func (n *Node) Cordon(ctx context.Context, name string) error {
	_, err := n.updateNode(ctx, name, func(i *NodeInfo) { i.Cordoned = true })
	return err
}

// Uncordon undoes Cordon and Drain. Pods do not move back. Errors: those of Cordon.
func (n *Node) Uncordon(ctx context.Context, name string) error {
	_, err := n.updateNode(ctx, name, func(i *NodeInfo) { i.Cordoned, i.Draining = false, false })
	return err
}

func (n *Node) updateNode(ctx context.Context, name string, change func(*NodeInfo)) (raftstore.Revision, error) {
	if n.Store == nil {
		return 0, ErrNoStore
	}
	return n.Nodes.Update(ctx, name, func(i *NodeInfo) error { change(i); return nil })
}

// Drain cordons the named node and moves its pods away, within their disruption budgets. It returns when only those of DaemonSets
// and finished ones are left. A pod whose claim is on that node then waits for it. Draining a node that is Down overrides the brake.
//
// The drain goes on after ctx has ended and across restarts, until [Node.Uncordon]. Errors: those of Cordon, and ctx's error with
// what the drain waits for.
func (n *Node) Drain(ctx context.Context, name string) error {
	rev, err := n.updateNode(ctx, name, func(i *NodeInfo) { i.Draining = true })
	if err != nil {
		return err
	}
	return n.awaitNode(ctx, name, rev, func(v *clusterView, i NodeInfo) (string, error) {
		left := slices.DeleteFunc(v.pods.By(workload.ByNode, name), func(p table.Row[*workload.Pod]) bool { return !leavesOnDrain(p.Value) })
		switch {
		case len(left) == 0:
			return "", nil
		case !i.Draining:
			return "", fmt.Errorf("cluster: %s was uncordoned during its drain: %w", name, raftstore.ErrConflict)
		}
		return fmt.Sprintf("%d pods are left, such as %s", len(left), left[0].Key), nil
	})
}

// awaitNode waits until waitingFor has nothing to say about a node.
func (n *Node) awaitNode(ctx context.Context, name string, rev raftstore.Revision, waitingFor func(*clusterView, NodeInfo) (string, error)) error {
	ctx, cancel := n.untilStopped(ctx)
	defer cancel()
	v, err := n.awaitView(ctx)
	if err == nil {
		err = errors.Join(v.nodes.WaitRevision(ctx, rev), v.pods.WaitRevision(ctx, rev))
	}
	for err == nil {
		row, _ := v.nodes.Get(name)
		var waiting string
		if waiting, err = waitingFor(v, row.Value); waiting == "" {
			break
		}
		if message := row.Value.Status.Message; message != "" {
			waiting += "; " + message
		}
		if !retry.Sleep(ctx, 20*time.Millisecond) {
			err = fmt.Errorf("cluster: waiting for %s (%s): %w", name, waiting, context.Cause(ctx))
		}
	}
	return err
}

// Forget removes a node that is gone for good, from the Nodes, from the store's voters and from gossip. Its pods move, even while
// the brake holds. Its claims stay until they are deleted. A node that it does not know is no error.
//
// Errors: ErrNodeInUse if the node is not Down or Lost; those of raftstore.Store.Forget.
func (n *Node) Forget(ctx context.Context, name string) error {
	if err := n.deleteNodeRow(ctx, name); err != nil {
		return err
	}
	if n.Members != nil { // gossip may be slower than the lease to notice, and forgets a failed member by itself
		if err := n.Members.Forget(ctx, name); err != nil && !errors.Is(err, membership.ErrAlive) {
			return err
		}
	}
	if n.parts.Store == nil {
		return nil
	}
	return n.Store.Forget(ctx, name)
}

// deleteNodeRow drains a node that is Down, which overrides the brake, and deletes its row once it is Lost.
func (n *Node) deleteNodeRow(ctx context.Context, name string) error {
	var before NodeInfo
	rev, err := n.updateNode(ctx, name, func(i *NodeInfo) { before, i.Draining = *i, i.Draining || i.Status.State == Down })
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}
	if err == nil && before.Status.State == Down {
		err = n.awaitNode(ctx, name, rev, func(_ *clusterView, i NodeInfo) (string, error) {
			if i.Status.State == Down {
				return "its pods may still be stopping", nil
			}
			return "", nil
		})
	}
	if err == nil {
		_, err = n.Nodes.Delete(ctx, name)
	}
	if err != nil && before.Status.State == Down && !before.Draining { // it has come back, or may yet
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), n.timings.lease)
		defer cancel()
		_, _ = n.updateNode(ctx, name, func(i *NodeInfo) { i.Draining = false }) // err is the one to report
	}
	return err
}

// Leave takes this node out of the cluster for good, and closes it: it drains the node, stops the pods of DaemonSets, removes the
// node's row, rules and routes, and gives up its vote. Dir stays, with the directories of its claims.
//
// If the drain fails, Leave returns its error, and the node keeps running and draining. After that it always closes.
func (n *Node) Leave(ctx context.Context) error {
	hasRow := n.Store != nil && !n.parts.WatchOnly
	if hasRow {
		if err := n.Drain(ctx, n.cfg.Name); err != nil {
			return err
		}
	}
	n.shuttingDown.Store(true)
	var errs []error
	if hasRow {
		if err := n.heartbeat.announceAbsence(ctx); err != nil {
			return errors.Join(fmt.Errorf("cluster: announcing the departure: %w", err), n.Close())
		}
		if n.agent != nil {
			errs = append(errs, n.agent.evictAllPods(ctx))
		}
		n.leadership.resign(ctx)
		errs = append(errs, n.heartbeat.removeOwnRow(ctx))
	}
	n.stoppingParts.Store(true)
	if n.parts.Store != nil && len(n.Store.Peers()) > 1 { // while it still counts towards the majority that has to agree
		if err := n.Store.Forget(ctx, n.cfg.Name); !errors.Is(err, raftstore.ErrRemoved) {
			errs = append(errs, err)
		}
	}
	if n.parts.Gossip != nil {
		errs = append(errs, n.Members.Leave(ctx))
	}
	if errs = append(errs, n.Close()); n.namespaces != nil {
		errs = append(errs, n.removeKernelState())
	}
	return errors.Join(errs...)
}

func (h *heartbeat) removeOwnRow(ctx context.Context) error {
	name := h.node.cfg.Name
	_, err := h.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		if err := h.changeStatusTx(tx, func(s *NodeStatus) { s.State = Lost }); err != nil {
			return err
		}
		tx.Delete(schema.Leases + name)
		return h.node.Nodes.DeleteTx(tx, name)
	})
	return err
}
