package leader

import (
	"context"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

// binder stores the placements of one term.
type binder struct {
	schedulerController
	env        *workload.Env
	clusterID  string
	awaitNodes awaitInput
	state      *scheduler.State
}

// fillBind sets the loop's way to bind, or wraps the application's, so that claims are always checked. hasOwnPods says
// that the loop's pods are those of the table.
func (b binder) fillBind(cfg *loop.Config, hasOwnPods bool) {
	bind, commit := cfg.Bind, cfg.CommitBindings
	switch {
	case bind != nil || commit != nil:
	case hasOwnPods:
		commit = b.commitBindings
	default:
		bind = b.bindUnchecked
	}

	if bind != nil {
		cfg.Bind = func(ctx context.Context, to scheduler.Placement) error {
			if err := b.checkClaims(ctx, to.Pod); err != nil {
				return err
			}
			return bind(ctx, to)
		}
		return
	}

	cfg.CommitBindings = func(ctx context.Context, bindings []loop.Binding) error {
		for _, to := range bindings {
			if err := b.checkClaims(ctx, to.Pod); err != nil {
				return err
			}
		}
		return commit(ctx, bindings)
	}
}

func (b binder) checkClaims(ctx context.Context, pod scheduler.PodRef) error {
	return b.explainFailure(ctx, pod, b.checkNewClaims(pod, b.clusterID))
}

func (b binder) bindUnchecked(ctx context.Context, to scheduler.Placement) error {
	_, err := b.env.Pods.Bind(ctx, to, b.env.Fenced())
	return b.explainFailure(ctx, to.Pod, err)
}

// explainFailure puts the error of one write or check into the pod's status, and returns it for the loop.
func (b binder) explainFailure(ctx context.Context, pod scheduler.PodRef, err error) error {
	if err != nil && !errors.Is(err, loop.ErrOutdated) {
		b.explainPending(ctx, b.env, pod, cause.Describe(err))
	}
	return markIfNotWritten(err)
}

// markIfNotWritten tells the loop that a write has failed for certain, so that it frees the room or the budget.
func markIfNotWritten(err error) error {
	if err == nil || errors.Is(err, raftstore.ErrUnknownOutcome) || errors.Is(err, clusterparts.ErrNotWritten) {
		return err
	}
	return fmt.Errorf("%w: %w", clusterparts.ErrNotWritten, err)
}

// commitBindings uses one transaction, or several if the bindings are too large for one.
func (b binder) commitBindings(ctx context.Context, bindings []loop.Binding) error {
	last := bindings[0].Pod // that the transaction has tried
	_, err := b.env.Store.Update(ctx, func(tx *raftstore.Tx) error {
		for _, to := range bindings {
			last = to.Pod
			if err := b.bindTx(ctx, tx, to); err != nil {
				return err
			}
		}
		return nil
	}, b.env.Fenced())

	if !errors.Is(err, raftstore.ErrTooLarge) || len(bindings) == 1 {
		return b.explainFailure(ctx, last, err)
	}

	half := len(bindings) / 2
	if err := b.commitBindings(ctx, bindings[:half]); err != nil {
		return err
	}
	if err := b.commitBindings(ctx, bindings[half:]); err != nil {
		// The error must not say that nothing was written, since the first half was.
		return errors.New("binding the rest of a gang: " + err.Error())
	}
	return nil
}

// bindTx reads the rows of the pod and of its node, so that a change of either is a conflict. A newer version in a
// cache is one too.
func (b binder) bindTx(ctx context.Context, tx *raftstore.Tx, to loop.Binding) error {
	key := to.Pod.String()
	podRevision, err := readRevision(tx, b.env.Pods.Prefix()+key)
	if err != nil {
		return err
	}
	nodeRevision, err := readRevision(tx, schema.Nodes+to.Node)
	if err != nil {
		return err
	}

	if err := b.view.Pods.WaitRevision(ctx, podRevision); err != nil {
		return err
	}
	if err := b.awaitNodes(ctx, nodeRevision); err != nil {
		return err
	}

	row, exists := b.view.Pods.Get(key)
	if !exists {
		return loop.ErrOutdated
	}

	stored := podForScheduler(row.Value)
	if len(row.Value.Spread) > 0 { // no row says which pods a successor replaces
		observed, _ := b.state.Pod(to.Pod)
		stored.Replaces = observed.Replaces
	}
	if err := to.Check(stored); err != nil {
		return err
	}

	if row.Value.Status.Room == schema.RoomWanted {
		return b.regainRoomTx(tx, to.Placement)
	}
	return b.env.Pods.BindTx(tx, to.Placement)
}

// readRevision returns a revision at which a key was as the transaction sees it.
func readRevision(tx *raftstore.Tx, key string) (raftstore.Revision, error) {
	kv, err := tx.Get(key)
	if errors.Is(err, raftstore.ErrNotFound) {
		return tx.Revision(), nil
	}
	return kv.Mod, err
}
