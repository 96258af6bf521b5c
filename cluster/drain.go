package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/leader"
	"github.com/clusterparts/clusterparts/cluster/internal/pressure"
	"github.com/clusterparts/clusterparts/cluster/internal/view"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Cordon keeps new pods off the named node, except those of DaemonSets. Errors: raftstore.ErrNotFound if there is no
// such node, and those of the store.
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
	if n.KV == nil {
		return 0, ErrNoStore
	}
	return n.Nodes.Update(ctx, name, func(i *NodeInfo) error { change(i); return nil })
}

// Drain cordons the named node and moves its pods away, within their disruption budgets. It returns when only those of
// DaemonSets and finished ones are left. A Deployment that may surge starts each new pod before the old one stops: see
// workload.Env.Drain. A pod whose claim is on that node then waits for it. Draining a node that is Down overrides the
// eviction pause.
//
// The drain goes on after ctx has ended and across restarts, until [Node.Uncordon]. Errors: those of Cordon; ErrNoStore
// on a worker; ctx's error with what the drain waits for.
func (n *Node) Drain(ctx context.Context, name string) error { return n.wiring.drain(ctx, name) }

func (w *wiring) drain(ctx context.Context, name string) error {
	if w.Store == nil {
		return ErrNoStore
	}
	rev, err := w.updateNode(ctx, name, func(i *NodeInfo) { i.Draining = true })
	if err != nil {
		return err
	}
	return w.awaitDrain(ctx, name, rev, false)
}

// drainSelf uses a worker's own attributes, since the rest of its row is the operator's.
func (w *wiring) drainSelf(ctx context.Context) error {
	if w.worker == nil {
		return w.drain(ctx, w.name)
	}
	err := cmp.Or(w.waitReady(ctx), w.setAttributes(func(a *membership.Attributes) { a.Draining = true }))
	if err != nil {
		return err
	}
	return w.awaitDrain(ctx, w.name, 0, true)
}

func (w *wiring) awaitDrain(ctx context.Context, name string, rev raftstore.Revision, byOwnWish bool) error {
	return w.awaitNode(ctx, name, rev, func(v *view.View, i NodeInfo) (string, error) {
		left := slices.DeleteFunc(v.Pods.By(workload.ByNode, name), func(p table.Row[*workload.Pod]) bool {
			return !leader.LeavesOnDrain(p.Value)
		})

		switch {
		case byOwnWish && !i.Status.Draining:
			return "its server has yet to hear of it", nil
		case len(left) == 0:
			return "", nil
		case !i.Draining && !byOwnWish:
			return "", fmt.Errorf("cluster: %s was uncordoned during its drain: %w", name, raftstore.ErrConflict)
		}

		return fmt.Sprintf("%d pods are left, such as %s", len(left), left[0].Key), nil
	})
}

// awaitNode waits until waitingFor has nothing to say about a node.
func (w *wiring) awaitNode(
	ctx context.Context, name string, rev raftstore.Revision, waitingFor func(*view.View, NodeInfo) (string, error),
) error {
	ctx, cancel := w.untilStopped(ctx)
	defer cancel()

	v, err := w.awaitCaches(ctx)
	if err == nil {
		err = errors.Join(v.Nodes.WaitRevision(ctx, rev), v.Pods.WaitRevision(ctx, rev))
	}

	for err == nil {
		row, _ := v.Nodes.Get(name)
		var waiting string

		waiting, err = waitingFor(v, row.Value)
		if waiting == "" {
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

// Forget removes a node that is gone for good, from the Nodes, from the store's voters and from gossip, and revokes the
// key that it has joined with. Its pods move, even while evictions are paused. Its claims stay until they are deleted.
// A node that it does not know is no error. A worker may still be Up: it is shut out at once, and Forget returns when
// its lease has ended and its pods have moved.
//
// Errors: ErrNodeInUse if a server is not Down or Lost, or a new node is taking the name; ErrNoStore on a worker;
// those of raftstore.Store.Forget.
func (n *Node) Forget(ctx context.Context, name string) error { return n.wiring.forget(ctx, name) }

func (w *wiring) forget(ctx context.Context, name string) error {
	if err := w.shutOutWorker(ctx, name); err != nil {
		return err
	}
	if err := w.deleteNodeRow(ctx, name); err != nil {
		return err
	}

	if w.credentials != nil {
		if err := w.credentials.Forget(ctx, name); err != nil {
			return err
		}
	}

	if err := w.withdrawDirectories(ctx, name); err != nil {
		return err
	}

	if w.parts.Store != nil { // first: see memberAsPeer
		if err := w.Store.Forget(ctx, name); err != nil {
			return err
		}
	}
	if w.Members != nil { // gossip may be slower than the lease to notice, and forgets a failed member by itself
		if err := w.Members.Forget(ctx, name); !errors.Is(err, membership.ErrAlive) {
			return err
		}
	}

	return nil
}

// shutOutWorker takes a worker's key and its pods' traffic, and waits for the end of its lease, which its pods with
// AtMostOne rely on.
func (w *wiring) shutOutWorker(ctx context.Context, name string) error {
	if w.Store == nil {
		return ErrNoStore
	}

	if row, _ := w.Nodes.Get(ctx, name); w.credentials == nil || name == "" || row.Value.Status.Replaced {
		// deleteNodeRow has the error.
		return nil
	}

	rev, err := w.credentials.ForgetWorker(ctx, name)
	if err != nil {
		return err
	}

	return w.awaitNode(ctx, name, rev, func(v *view.View, i NodeInfo) (string, error) {
		if !i.Status.Worker || !i.Status.State.HasLease() {
			return "", nil
		}
		if !i.Cordoned { // what fails here is tried again in a moment
			_ = w.Cordon(ctx, name)
		}

		for _, row := range v.Pods.By(workload.ByNode, name) {
			if row.Value.Status.Ready {
				_, _ = w.Pods.Report(ctx, row.Value, func(s *workload.PodStatus) {
					s.Ready, s.Message = false, "node "+name+" is shut out"
				})
			}
		}

		return "it is shut out, and its lease has yet to end", nil
	})
}

// deleteNodeRow drains a node that is Down, which overrides the eviction pause, and deletes its row once it is Lost.
func (w *wiring) deleteNodeRow(ctx context.Context, name string) error {
	var before NodeInfo
	rev, err := w.updateNode(ctx, name, func(i *NodeInfo) {
		before, i.Draining = *i, i.Draining || i.Status.State == Down && !i.Status.Replaced
	})

	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}
	if err == nil && before.Status.Replaced { // the store would forget the new one
		return fmt.Errorf("%w: a new node is taking the name %s", ErrNodeInUse, name)
	}

	if err == nil && before.Status.State == Down {
		err = w.awaitNode(ctx, name, rev, func(_ *view.View, i NodeInfo) (string, error) {
			if i.Status.State == Down {
				return "its pods may still be stopping", nil
			}
			return "", nil
		})
	}

	if err == nil {
		_, err = w.Nodes.Delete(ctx, name)
	}

	if err != nil && before.Status.State == Down && !before.Draining { // it has come back, or may yet
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), w.timings.Lease)
		defer cancel()
		_, _ = w.updateNode(ctx, name, func(i *NodeInfo) { i.Draining = false }) // err is the one to report
	}

	return err
}

// Leave takes this node out of the cluster for good, and closes it: it drains the node, stops the pods of DaemonSets,
// removes the node's row, rules and routes, and gives up its vote and its credentials. Dir stays, with the directories
// of its claims.
//
// Leave first checks that the other servers would have a majority. If not, Leave fails with raftstore.ErrNoMajority and
// changes nothing. If a voter fails during the drain, Leave ends the drain and fails with the same error. If the drain
// fails, Leave returns its error, and the node keeps running and draining. After the drain the node always closes. A
// server that could not give up its vote keeps its credentials, so that it can open again.
func (n *Node) Leave(ctx context.Context) error { return n.wiring.leave(ctx) }

func (w *wiring) leave(ctx context.Context) error {
	if err := w.checkMajorityRemains(ctx); err != nil {
		return err
	}

	hasRow := w.KV != nil && !w.parts.WatchOnly
	if hasRow {
		if err := w.drainForLeave(ctx); err != nil {
			return err
		}
	}

	w.shuttingDown.Store(true)
	errs := w.shutDownAddons(ctx)
	if hasRow {
		if err := w.heartbeat.AnnounceAbsence(ctx); err != nil {
			return errors.Join(fmt.Errorf("cluster: announcing the departure: %w", err), w.Close())
		}

		if w.agent != nil {
			errs = append(errs, w.agent.EvictAll(ctx))
		}
		if w.election != nil {
			w.election.Resign(ctx)
		}

		errs = append(errs, w.heartbeat.RemoveRow(ctx))
	}

	others := w.otherPeers()
	if err := w.giveUpVote(ctx); err != nil { // the cluster may need this server again
		return errors.Join(append(errs, err, w.Close())...)
	}

	errs = append(errs, w.leaveGossip(ctx), w.Close())
	if w.network != nil {
		errs = append(errs, w.network.Remove(), pressure.RemoveReserve(w.cfg.Dir), w.retireCredentials(ctx, others))
	}

	return errors.Join(errs...)
}

// hasOtherPeers reports whether the node has a store of its own, which it shares with other servers.
func (w *wiring) hasOtherPeers() bool { return w.parts.Store != nil && len(w.Store.Peers()) > 1 }

// checkMajorityRemains fails if the store would refuse to remove this node.
func (w *wiring) checkMajorityRemains(ctx context.Context) error {
	if !w.hasOtherPeers() {
		return nil
	}

	err := w.Store.CheckForget(ctx, w.cfg.Name)
	if errors.Is(err, raftstore.ErrNoMajority) {
		return fmt.Errorf("cluster: %s stays, since too few of the other servers are up and vote: %w",
			w.cfg.Name, raftstore.ErrNoMajority)
	}

	return err
}

// drainForLeave checks the majority again after the drain, which can take long.
func (w *wiring) drainForLeave(ctx context.Context) error {
	if !w.hasOtherPeers() {
		return w.drainSelf(ctx)
	}

	before, err := w.Nodes.Get(ctx, w.name)
	if err != nil {
		return fmt.Errorf("cluster: reading the row of node %s: %w", w.name, err)
	}

	if err := w.drainSelf(ctx); err != nil {
		return err
	}

	refusal := w.checkMajorityRemains(ctx)
	if !errors.Is(refusal, raftstore.ErrNoMajority) {
		return refusal
	}

	_, err = w.updateNode(ctx, w.name, func(i *NodeInfo) { i.Draining = before.Value.Draining })
	return errors.Join(refusal, err)
}

// giveUpVote takes the node out of the store's peers, while the node still counts towards the majority that has to
// agree.
func (w *wiring) giveUpVote(ctx context.Context) error {
	w.stoppingParts.Store(true)
	if !w.hasOtherPeers() {
		return nil
	}

	err := w.Store.Forget(ctx, w.cfg.Name)
	if errors.Is(err, raftstore.ErrRemoved) {
		return nil
	}

	return err
}

// leaveGossip comes after giveUpVote, since the store takes a member that has left for one that may be removed.
func (w *wiring) leaveGossip(ctx context.Context) error {
	if w.parts.Gossip == nil {
		return nil
	}
	return w.Members.Leave(ctx)
}
