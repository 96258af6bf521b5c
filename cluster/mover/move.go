package mover

import (
	"context"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
)

// MoveOptions are the options of [Move].
type MoveOptions struct {
	// To is the node that gets the claim. Default: a node that has room for the data, and on which the claim's pods
	// fit.
	To string
	// Adopt copies nothing, and gives the claim to the node To, which must have the claim's data already. Use Adopt
	// after the store was restored from a backup that is older than a move. The claim's present node must lack the
	// data, or must have been removed from the cluster.
	Adopt bool
	// Force moves the claim although that deletes a pod that nothing would replace: see cluster.LossError.Unreplaced.
	// Default: the move is refused with [ErrInUse].
	Force bool
}

// Move moves the claim with the given namespace/name to another node, and returns when the transfer has ended. Other
// claims of the same node that share a pod with the claim move with the claim. The claim's pods are evicted for the
// final copy, within their disruption budgets, and are then placed on the new node.
//
// Move first checks the nodes, the room on the target, and whether the pods fit there; a refusal changes nothing. From
// then on the transfer does not depend on the call. The transfer waits while its source or its target is down, until
// [Cancel]. A further call waits for the same transfer. If the claim is on opts.To already, Move does nothing.
//
// Errors: [ErrNoTarget], [ErrNoRoom], [ErrUnavailable], [ErrNoData], [ErrAbandoned]; [ErrNotEmpty] for Adopt;
// [ErrInUse] if nothing would replace a pod of the claim;
// errors.ErrUnsupported for a shared claim, a path or a CSI volume; raftstore.ErrNotFound; raftstore.ErrConflict if the
// claim is being deleted or is part of a different transfer; a *clusterparts.FieldError; cluster.ErrNoStore on a
// worker; ctx's error, with what the transfer waits for.
func Move(ctx context.Context, n *cluster.Node, claim string, opts MoveOptions) (Transfer, error) {
	s, err := asServer(n)
	if err != nil {
		return Transfer{}, err
	}

	if opts.Adopt && opts.To == "" {
		return Transfer{}, &clusterparts.FieldError{
			Object: "mover.MoveOptions",
			Path:   "To",
			Reason: "is required with Adopt",
		}
	}

	t, err := s.move(ctx, claim, opts)
	if err != nil {
		return t, fmt.Errorf("mover: moving claim %.200s: %w", claim, err)
	}

	return t, nil
}

func (s server) move(ctx context.Context, claim string, opts MoveOptions) (Transfer, error) {
	kind := KindMove
	if opts.Adopt {
		kind = KindAdopt
	}

	active, isActive, err := s.findActive(ctx, claim)
	switch {
	case err != nil:
		return Transfer{}, err
	case isActive && (active.Kind != kind || opts.To != "" && opts.To != active.To):
		return Transfer{}, conflictError(active)
	case isActive:
		return s.await(ctx, active)
	}

	_, from, err := s.locate(ctx, claim)
	if err != nil {
		return Transfer{}, err
	}
	if from == opts.To {
		return Transfer{Kind: kind, Claims: []string{claim}, From: from, To: from, Phase: Succeeded}, nil
	}

	r, err := s.planOne(ctx, claim, from, opts)
	if err != nil {
		return Transfer{}, err
	}
	if err := s.begin(ctx, r); err != nil {
		return Transfer{}, err
	}

	return s.await(ctx, r)
}

func (s server) planOne(ctx context.Context, claim, from string, opts MoveOptions) (record, error) {
	p, err := s.newPlanner(ctx)
	if err != nil {
		return record{}, err
	}
	if err := p.checkServers(ctx); err != nil {
		return record{}, err
	}

	g, err := p.groupAround(ctx, from, claim)
	if err != nil {
		return record{}, err
	}

	if !opts.Force {
		if err := p.checkPodsReturn(ctx, g.pods, from); err != nil {
			return record{}, err
		}
	}

	if opts.Adopt {
		return p.planAdoption(ctx, g, opts.To)
	}

	return p.planMove(ctx, g, opts.To)
}

// planAdoption does not ask whether the pods fit, since the data can be nowhere else.
func (p *planner) planAdoption(ctx context.Context, g group, to string) (record, error) {
	if err := p.checkUp(to); err != nil {
		return record{}, err
	}

	for _, member := range g.parts {
		if _, err := p.askNode(ctx, to, request{Op: opFind, Place: member.Place}); err != nil {
			return record{}, err
		}
		if err := p.checkLacksData(ctx, g.from, member); err != nil {
			return record{}, err
		}
	}

	return p.newRecord(KindAdopt, g.from, to, g.parts), nil
}

func (p *planner) checkLacksData(ctx context.Context, node string, member part) error {
	if _, exists := p.nodes[node]; !exists {
		return nil
	}
	if err := p.checkUp(node); err != nil {
		return fmt.Errorf("%w, and may have the data; start it, or forget it", err)
	}

	_, err := p.askNode(ctx, node, request{Op: opFind, Place: member.Place})
	if errors.Is(err, ErrNoData) {
		return nil
	}
	if err != nil {
		return err
	}

	return errorOf(ErrNotEmpty, "node %s has data of %s too; if that is not wanted, move %s out of its directory",
		node, member.Claim, member.Dir(""))
}
