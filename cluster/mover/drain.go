package mover

import (
	"context"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// DrainOptions are the options of [Drain].
type DrainOptions struct {
	// To is the node that gets all claims. Default: a node for each claim, as with [Move].
	To string
}

// Drain is cluster.Node.Drain for a node whose claims go too. Drain first finds a target for each claim, and changes
// nothing if a claim has none. Drain then cordons the node, moves the claims as [Move] does, and drains the node.
// Paths, CSI volumes, and volumes without a claim stay.
//
// If a move fails, Drain takes its cordon back; the claims that have moved stay where they are. If ctx ends, the moves
// go on and the node stays cordoned. Call Drain again to complete the drain.
//
// Errors: the errors of [Move] and of cluster.Node.Drain.
func Drain(ctx context.Context, n *cluster.Node, node string, opts DrainOptions) error {
	s, err := asServer(n)
	if err != nil {
		return err
	}

	if err := s.drain(ctx, node, opts.To); err != nil {
		return fmt.Errorf("mover: draining node %.63s: %w", node, err)
	}

	return nil
}

func (s server) drain(ctx context.Context, node, to string) error {
	if to == node && to != "" {
		return errorOf(ErrNoTarget, "its claims cannot move to itself")
	}

	if err := s.evacuate(ctx, node, to); err != nil {
		return err
	}
	if err := s.Drain(ctx, node); err != nil {
		return err
	}

	return s.evacuate(ctx, node, to) // a node without claims was not cordoned, and may have got one
}

// evacuate returns when a node has no claim that can be moved.
func (s server) evacuate(ctx context.Context, node, to string) (err error) {
	row, err := s.Nodes.Get(ctx, node)
	if err != nil {
		return fmt.Errorf("reading the node: %w", err)
	}

	hasBegun := false
	for isEmpty := false; !isEmpty && err == nil; {
		isEmpty, err = s.moveClaimsOnce(ctx, node, to, &hasBegun)
	}

	if err != nil && ctx.Err() == nil && hasBegun && !row.Value.Cordoned {
		return errors.Join(err, s.uncordon(ctx, node))
	}

	return err
}

func (s server) uncordon(ctx context.Context, node string) error {
	_, err := s.Store.Update(ctx, func(tx *raftstore.Tx) error { return s.cordonTx(tx, node, false) })
	return err
}

func (s server) cordonTx(tx *raftstore.Tx, node string, isCordoned bool) error {
	return s.Nodes.UpdateTx(tx, node, func(i *cluster.NodeInfo) error {
		i.Cordoned = isCordoned
		return nil
	})
}

// moveClaimsOnce waits for the node's transfers that are under way or, if there are none, for new ones.
func (s server) moveClaimsOnce(ctx context.Context, node, to string, hasBegun *bool) (isEmpty bool, _ error) {
	all, err := s.listRecords(ctx)
	if err != nil {
		return false, err
	}

	for _, r := range all {
		if r.HasEnded() || r.From != node && r.To != node {
			continue
		}

		t, err := s.await(ctx, r)
		if t.HasEnded() && r.To == node { // whatever has become of it, the next round finds the claim
			return false, nil
		}

		return false, err
	}

	planned, err := s.planAll(ctx, node, to)
	if err != nil || len(planned) == 0 {
		return err == nil, err
	}

	var begun []record
	var errs []error
	for _, r := range planned {
		_, err := s.Store.Update(ctx, func(tx *raftstore.Tx) error {
			return errors.Join(s.cordonTx(tx, node, true), s.beginTx(tx, r))
		})

		if err != nil {
			errs = append(errs, err)
			break
		}

		begun, *hasBegun = append(begun, r), true
	}

	return false, errors.Join(append(errs, s.awaitAll(ctx, begun))...)
}

func (s server) planAll(ctx context.Context, node, to string) (planned []record, _ error) {
	p, err := s.newPlanner(ctx)
	if err != nil {
		return nil, err
	}

	groups, err := p.groupAll(ctx, node)
	if err != nil || len(groups) == 0 {
		return nil, err
	}
	if err := p.checkServers(ctx); err != nil {
		return nil, err
	}

	for _, g := range groups {
		r, err := p.planMove(ctx, g, to)
		if err != nil {
			return nil, err
		}
		planned = append(planned, r)
	}

	return planned, nil
}

// awaitAll returns the first error.
func (s server) awaitAll(ctx context.Context, transfers []record) (first error) {
	for _, r := range transfers {
		if _, err := s.await(ctx, r); err != nil && first == nil {
			first = fmt.Errorf("moving claim %s: %w", r.Claims[0], err)
		}
	}
	return first
}

// Leave is cluster.Node.LeaveWith for a node whose claims first move to other nodes, as with [Drain]. Leave works on
// servers and on workers.
//
// If something else would be lost, such as a volume without a claim, Leave changes nothing, and returns a
// *cluster.LossError without the movable claims. opts.Force overrides the LossError, but never leaves a movable claim
// behind. If a move fails, the node stays in the cluster.
//
// Errors: the errors of [Drain] and of cluster.Node.Leave.
func Leave(ctx context.Context, n *cluster.Node, opts cluster.RemoveOptions) error {
	if n == nil {
		return cluster.ErrNoStore
	}

	err := n.Leave(ctx)
	loss, isLoss := errors.AsType[*cluster.LossError](err)
	if !isLoss {
		return err
	}

	if rest := withoutMovable(ctx, n, loss); rest != nil && !opts.Force {
		return rest
	}

	if !n.IsWorker() {
		return server{n}.evacuateAndLeave(ctx, opts)
	}

	if err := evacuateWorker(ctx, n); err != nil {
		return fmt.Errorf("mover: %s stays: %w", n.Name(), err)
	}

	return n.LeaveWith(ctx, opts)
}

// evacuateAndLeave takes its cordon back if the server is refused after the moves, as when the others have just left.
func (s server) evacuateAndLeave(ctx context.Context, opts cluster.RemoveOptions) error {
	before, err := s.Nodes.Get(ctx, s.Name())
	if err != nil {
		return fmt.Errorf("mover: %s stays: reading the node: %w", s.Name(), err)
	}

	if err := s.evacuateSelf(ctx); err != nil {
		return fmt.Errorf("mover: %s stays: %w", s.Name(), err)
	}

	err = s.LeaveWith(ctx, opts)
	isRefused := errors.Is(err, cluster.ErrNodeInUse) || errors.Is(err, raftstore.ErrNoMajority)
	if !isRefused || before.Value.Cordoned || s.Err() != nil {
		return err
	}

	return errors.Join(err, s.uncordon(ctx, s.Name()))
}

// withoutMovable returns nil if moving the claims leaves nothing to lose.
func withoutMovable(ctx context.Context, n *cluster.Node, loss *cluster.LossError) *cluster.LossError {
	rest := &cluster.LossError{Node: loss.Node, Workers: loss.Workers, AddonData: loss.AddonData}
	rest.PodFiles, rest.Unreplaced = loss.PodFiles, loss.Unreplaced

	for _, name := range loss.Volumes {
		row, _ := n.Share.PersistentVolumes.Get(ctx, name) // one that cannot be read counts as lost
		if !isBuiltIn(row.Value) || row.Value.Status.Phase != workload.VolumeBound {
			rest.Volumes = append(rest.Volumes, name)
		}
	}

	if len(rest.Volumes)+len(rest.Workers)+len(rest.AddonData)+len(rest.PodFiles)+len(rest.Unreplaced) == 0 {
		return nil
	}

	return rest
}

// evacuateSelf moves nothing for a server that could not leave afterwards.
func (s server) evacuateSelf(ctx context.Context) error {
	if len(s.Store.Peers()) > 1 {
		if err := s.Store.CheckForget(ctx, s.Name()); errors.Is(err, raftstore.ErrNoMajority) {
			return fmt.Errorf("too few of the other servers are up and vote: %w", raftstore.ErrNoMajority)
		}
	}

	return s.evacuate(ctx, s.Name(), "")
}
