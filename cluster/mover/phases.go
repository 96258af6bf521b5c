package mover

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// step does the work of the transfer's phase, and stores the next phase. Any step may be repeated.
func (r *run) step(ctx context.Context) error {
	if r.Cluster != r.Store.Stats().Cluster {
		return r.dropAfterRestore(ctx)
	}
	if r.Phase == Cleaning {
		return r.cleanUp(ctx)
	}
	if why := r.reasonToAbandon(); why != "" {
		return r.fail(ctx, errorOf(ErrAbandoned, "%s", why))
	}

	if absent := r.findAbsentNode(); absent != "" {
		return r.waitFor(ctx, absent)
	}

	switch r.Phase {
	case Copying:
		return r.copyWhileUsed(ctx)
	case Stopping:
		return r.stop(ctx)
	case Installing:
		return r.install(ctx)
	}

	return waitError("it is in a phase that the leader's program does not know")
}

func (r *run) needsSource() bool { return r.Kind == KindMove && r.Phase != Installing }

func (r *run) reasonToAbandon() string {
	// The node may be replacing the files at this moment.
	isReplacing := r.Kind == KindRestore && r.Phase == Installing

	switch {
	case r.isCancelled && isReplacing && r.to != up:
		return "it was cancelled, but node " + r.To + " may have replaced the files before it went down"
	case r.isCancelled && !isReplacing:
		return "it was cancelled"
	case !r.isIntact:
		return "a claim was deleted"
	case r.to == gone:
		return "node " + r.To + " was removed"
	case r.from == gone && r.needsSource():
		return "node " + r.From + " was removed"
	case r.isDraining && r.Kind != KindRestore:
		return "node " + r.To + " is being drained"
	}

	return ""
}

func (r *run) findAbsentNode() string {
	switch {
	case r.to != up:
		return r.To
	case r.from != up && r.needsSource():
		return r.From
	}
	return ""
}

// waitFor lets the pods of a move run on the source again, if the target has not got the final copy.
func (r *run) waitFor(ctx context.Context, node string) error {
	if r.Kind != KindMove || r.Phase != Stopping {
		return waitForNode(node)
	}

	return r.update(ctx, func(tx *raftstore.Tx, stored *record) error {
		stored.Phase = Copying
		return stored.releaseTx(tx)
	})
}

func (r *run) enter(ctx context.Context, next Phase) error {
	return r.update(ctx, func(_ *raftstore.Tx, stored *record) error {
		stored.Phase, stored.Message = next, ""
		return nil
	})
}

func (r *run) copyWhileUsed(ctx context.Context) error {
	select {
	case r.copying <- struct{}{}:
		defer func() { <-r.copying }()
	default:
		return waitError("it waits for other moves")
	}

	if err := r.copyParts(ctx); err != nil {
		return err
	}

	return r.enter(ctx, Stopping)
}

func (r *run) stop(ctx context.Context) error {
	err := r.update(ctx, func(tx *raftstore.Tx, stored *record) error { return stored.holdTx(tx) })
	if err != nil {
		return err
	}

	if err := r.evictPods(ctx); err != nil {
		return err
	}

	if r.Kind == KindMove {
		if err := r.copyParts(ctx); err != nil {
			return err
		}
	}

	return r.enter(ctx, Installing)
}

// evictPods returns when no pod that has a node uses the claims. It relies on the hold to keep further pods away.
func (r *run) evictPods(ctx context.Context) error {
	if err := r.env.PodCache.WaitRevision(ctx, r.Store.Revision()); err != nil {
		return err
	}

	for wait := 0; ; wait++ {
		var left []string
		for _, row := range r.env.PodCache.By(workload.ByNode, r.From) {
			if !usesAny(row.Value, r.Claims) {
				continue
			}

			left = append(left, row.Key)
			if err := r.evictPod(ctx, row.Value); err != nil {
				return err
			}
		}

		if len(left) == 0 {
			return nil
		}
		if wait >= int(recheck/pollInterval) || !retry.Sleep(ctx, pollInterval) {
			return waitError("it waits for the pod " + left[0] + " to stop")
		}
	}
}

func (r *run) evictPod(ctx context.Context, p *workload.Pod) error {
	if p.Status.Stop != "" {
		return nil
	}

	err := r.env.Evict(ctx, p.Key(), "the data of its claim is being moved or restored")
	if errors.Is(err, workload.ErrBudget) || errors.Is(err, workload.ErrProtected) {
		return waitError(fmt.Sprintf("the pod %s cannot be evicted: %v", p.Key(), err))
	}

	return err
}

func usesAny(p *workload.Pod, claims []string) bool {
	return !p.Finished() && slices.ContainsFunc(p.Claims, func(name string) bool {
		return slices.Contains(claims, p.Namespace+"/"+name)
	})
}

// askForEach sends one request for each claim.
func (r *run) askForEach(ctx context.Context, node, op string) error {
	for i, p := range r.Parts {
		if _, err := r.askNode(ctx, node, r.request(op, i)); err != nil {
			return fmt.Errorf("claim %s on %w", p.Claim, err)
		}
	}
	return nil
}

func (r *run) install(ctx context.Context) error {
	if r.from == up { // a pod that was placed there despite the hold must not write on
		if err := r.evictPods(ctx); err != nil {
			return err
		}
	}

	op := map[Kind]string{KindMove: opInstall, KindAdopt: opFind, KindRestore: opReplace}[r.Kind]
	if err := r.askForEach(ctx, r.To, op); err != nil {
		return err
	}

	return r.update(ctx, func(tx *raftstore.Tx, stored *record) error {
		stored.Phase, stored.Message = Cleaning, ""
		if r.Kind == KindRestore {
			return stored.releaseTx(tx)
		}
		return r.handOverTx(tx, stored)
	})
}

// handOverTx is the moment at which the claims change their node, all at once. A move holds them on until the old copy
// is retired: a store that is restored from an earlier backup would otherwise run the pods on that stale copy.
func (r *run) handOverTx(tx *raftstore.Tx, stored *record) error {
	if r.observeTx(tx, *stored) != r.situation {
		return waitError("a node or a claim has changed")
	}

	for _, p := range r.Parts {
		if claim, _ := claimRows.GetTx(tx, p.Claim); claim.Value.Status.HeldSince == 0 {
			return describeFailure(errorOf(ErrAbandoned, "the hold on %s has been released", p.Claim))
		}
		if err := p.assignTx(tx, r.To); err != nil {
			return err
		}
	}

	if r.Kind == KindAdopt {
		return stored.releaseTx(tx)
	}

	stored.Discard = r.From
	return nil
}

// fail gives up a transfer whose claims are still on the source.
func (r *run) fail(ctx context.Context, reason error) error {
	if r.Phase == Cleaning {
		return reason
	}

	return r.update(ctx, func(tx *raftstore.Tx, stored *record) error {
		if r.Kind == KindMove && r.Phase == Installing {
			stored.Discard = r.To
		}

		stored.Phase, stored.Failure = Cleaning, describeFailure(reason)
		return stored.releaseTx(tx)
	})
}
