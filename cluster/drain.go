package cluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/internal/control/drain"
	"github.com/clusterparts/clusterparts/cluster/internal/control/ledger"
	"github.com/clusterparts/clusterparts/membership"
)

// Cordon keeps new pods off the named node, except the pods of DaemonSets.
//
// Errors: raftstore.ErrNotFound if there is no such node, and the errors of the store.
func (n *Node) Cordon(ctx context.Context, name string) error {
	return n.updateNode(ctx, name, func(i *NodeInfo) { i.Cordoned = true })
}

// Uncordon undoes [Node.Cordon] and [Node.Drain]. Pods do not move back. The errors are the same as for Cordon.
func (n *Node) Uncordon(ctx context.Context, name string) error {
	return n.updateNode(ctx, name, func(i *NodeInfo) {
		i.Cordoned = false
		i.Draining = false
	})
}

func (n *Node) updateNode(ctx context.Context, name string, change func(*NodeInfo)) error {
	if n.KV == nil {
		return ErrNoStore
	}

	_, err := n.Nodes.Update(ctx, name, func(i *NodeInfo) error {
		change(i)
		return nil
	})
	return err
}

// Drain cordons the named node and moves its pods away, within their disruption budgets. Drain returns when only
// finished pods and the pods of DaemonSets are left. A Deployment that may surge starts each new pod before the old pod
// stops: see workload.Env.Drain. A pod whose claim is on the drained node then waits for that node; package
// cluster/mover has a drain that moves the claims too. Draining a node that is Down overrides the eviction pause, but
// the pod of a manifest's StatefulSet waits for its node even then.
//
// The drain waits until each pod with workload.Pod.Protected has ended. A pod with KeepFiles ends on the node, and the
// drain saves it if it has SaveAtExpiry. Otherwise its files stay there, and [Node.CheckLoss] names the pod.
//
// The drain deletes each other pod with DeleteOnEviction. CheckLoss names those that nothing would replace.
//
// The drain goes on after ctx has ended and across restarts, until [Node.Uncordon].
//
// Errors: the errors of [Node.Cordon]; [ErrNoStore] on a worker; ctx's error, with what the drain waits for.
func (n *Node) Drain(ctx context.Context, name string) error { return n.server.drain(ctx, name) }

func (w *wiring) newDrainer() *drain.Drainer {
	return drain.New(drain.Config{
		Nodes:        w.Nodes,
		Pods:         w.Pods,
		AwaitCaches:  w.awaitCaches,
		UntilStopped: w.untilStopped,
		UndoTimeout:  w.timings.Lease,
	})
}

func (s *server) drain(ctx context.Context, name string) error {
	if s.Store == nil {
		return ErrNoStore
	}
	return s.drainer.Drain(ctx, name)
}

// DescribeDrain is that of addonhost.Node.
func (w *wiring) DescribeDrain(ctx context.Context, node string) (string, error) {
	if node == w.name && w.awaitsDeparture.Load() {
		return node + " waits until no other server is leaving", nil
	}
	return w.drainer.DescribeWait(ctx, node)
}

// ListScratchPods is that of addonhost.Node.
func (w *wiring) ListScratchPods(ctx context.Context, node string, isLeaving bool) ([]string, error) {
	return w.drainer.ListScratchPods(ctx, node, isLeaving)
}

// Forget removes a node that is gone for good from the Nodes, from the store's voters and from gossip, and revokes the
// key that the node has joined with. The node's pods move, even while evictions are paused. The node's claims stay
// until they are deleted. An unknown name is no error. A worker may still be Up: the worker is shut out at once, and
// Forget returns when its lease has ended and its pods have moved.
//
// Forget first checks what it can, and changes nothing if a check fails.
//
// Errors: a *[LossError] if the node has a pod that must not run twice (see workload.Pod.WaitsForNode), or the only
// copy of a pod's kept files or of an addon's data (see Attachment.FindOnlyCopies); [ErrNodeInUse] if a server is not
// Down or Lost, or if a new node is taking the name; [ErrNoStore] on a worker; the errors of raftstore.Store.Forget.
func (n *Node) Forget(ctx context.Context, name string) error {
	return n.server.forget(ctx, name, RemoveOptions{})
}

// ForgetWith is [Node.Forget] with options. Force it only if you know that the machine is switched off.
func (n *Node) ForgetWith(ctx context.Context, name string, opts RemoveOptions) error {
	return n.server.forget(ctx, name, opts)
}

// checkMayForget comes before the first step that cannot be undone.
func (s *server) checkMayForget(ctx context.Context, name string, opts RemoveOptions) error {
	if s.Store == nil {
		return ErrNoStore
	}

	if err := s.checkServerIsMissed(ctx, name); err != nil {
		return err
	}

	if s.parts.Store != nil && s.isPeer(name) {
		if err := s.Store.CheckForget(ctx, name); err != nil {
			return fmt.Errorf("cluster: %s stays: %w", name, err)
		}
	}

	if opts.Force || name == "" {
		return nil
	}
	return s.checkNothingDependsOn(ctx, name)
}

func (s *server) forget(ctx context.Context, name string, opts RemoveOptions) error {
	if err := s.checkMayForget(ctx, name, opts); err != nil {
		return err
	}

	if s.credentials != nil {
		if err := s.drainer.ShutOutWorker(ctx, name, s.credentials.ForgetWorker); err != nil {
			return err
		}
	}

	if err := s.drainer.DeleteRow(ctx, name); err != nil {
		return err
	}

	if s.credentials != nil {
		if err := s.credentials.Forget(ctx, name); err != nil {
			return fmt.Errorf("cluster: revoking the key of %s: %w", name, err)
		}
	}

	directories := ledger.Ledger{Store: s.Store, Node: name}
	if err := directories.WithdrawDirectories(ctx); err != nil {
		return fmt.Errorf("cluster: withdrawing the directories of %s from their claims: %w", name, err)
	}

	if s.parts.Store != nil {
		if err := s.Store.Forget(ctx, name); err != nil {
			return fmt.Errorf("cluster: removing %s from the store's peers: %w", name, err)
		}
	}

	if s.Members == nil {
		return nil
	}

	// Gossip may be slower than the lease to notice, and forgets a failed member by itself.
	err := s.Members.Forget(ctx, name)
	if err != nil && !errors.Is(err, membership.ErrAlive) {
		return fmt.Errorf("cluster: removing %s from gossip: %w", name, err)
	}

	return nil
}
