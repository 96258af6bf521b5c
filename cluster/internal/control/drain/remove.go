package drain

import (
	"context"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// ShutOutWorker revokes a worker's key with revoke, takes its pods out of their services, and waits for the end of its
// lease, on which its pods with AtMostOne rely. For a node that is no worker it only calls revoke.
func (d *Drainer) ShutOutWorker(
	ctx context.Context, name string, revoke func(ctx context.Context, name string) (raftstore.Revision, error),
) error {
	row, _ := d.cfg.Nodes.Get(ctx, name)
	if name == "" || row.Value.Status.Replaced {
		return nil // DeleteRow has the error
	}

	rev, err := revoke(ctx, name)
	if err != nil {
		return err
	}

	return d.awaitNode(ctx, name, rev, func(v *view.View, i state.NodeInfo) (string, error) {
		if !i.Status.Worker || !i.Status.State.HasLease() {
			return "", nil
		}

		// A write that fails here is tried again in a moment.
		if !i.Cordoned {
			_, _ = d.update(ctx, name, func(i *state.NodeInfo) { i.Cordoned = true })
		}

		for _, row := range v.Pods.By(workload.ByNode, name) {
			if row.Value.Status.ContainersReady() {
				_, _ = d.cfg.Pods.Report(ctx, row.Value, func(s *workload.PodStatus) {
					s.Ready = false
					s.Cause, s.Message = cause.NodeNotReady, "node "+name+" is shut out"
				})
			}
		}

		return "it is shut out, and its lease has yet to end", nil
	})
}

// DeleteRow deletes the row of a node that is gone. A node that is Down is first drained, which overrides the eviction
// pause, and its row is deleted once it is Lost. A missing row is no error.
func (d *Drainer) DeleteRow(ctx context.Context, name string) error {
	var before state.NodeInfo
	rev, err := d.update(ctx, name, func(i *state.NodeInfo) {
		before = *i
		if i.Status.State == state.Down && !i.Status.Replaced {
			i.Draining = true
		}
	})

	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}
	if err == nil && before.Status.Replaced { // the store would forget the new node
		return fmt.Errorf("%w: a new node is taking the name %s", state.ErrNodeInUse, name)
	}

	wasDown := before.Status.State == state.Down
	if err == nil && wasDown {
		err = d.awaitNode(ctx, name, rev, whileDown)
	}
	if err == nil {
		_, err = d.cfg.Nodes.Delete(ctx, name)
	}

	if err != nil && wasDown && !before.Draining { // the node has come back, or may yet
		d.undoDrain(ctx, name)
	}

	return err
}

func whileDown(_ *view.View, i state.NodeInfo) (string, error) {
	if i.Status.State == state.Down {
		return "its pods may still be stopping", nil
	}
	return "", nil
}

func (d *Drainer) undoDrain(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), d.cfg.UndoTimeout)
	defer cancel()

	_, _ = d.SetDraining(retry.HideDeadline(ctx), name, false) // the caller reports the error that led here
}
