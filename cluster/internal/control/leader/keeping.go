package leader

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// A pod that holds files leaves its node in three ways: it is saved, its files are lost, or it has never begun there.

// changeKeptPod changes the row of p, unless the pod has another placement by now or is being deleted. It ends the
// placement if change takes the node away.
func changeKeptPod(
	ctx context.Context, env *workload.Env, p *workload.Pod, fence raftstore.WriteOption, change func(*workload.Pod),
) error {
	rows := schema.Unchecked[workload.Pod](env.Store, schema.Pods)
	_, err := env.Store.Update(ctx, func(tx *raftstore.Tx) error {
		return rows.UpdateTx(tx, p.Key(), func(stored *workload.Pod) error {
			s := &stored.Status
			if s.Placement != p.Status.Placement || s.Serial != p.Status.Serial || s.Stop == workload.Delete {
				return nil
			}

			change(stored)
			if s.Node == "" {
				s.Serial = tx.Revision()
				tx.Delete(p.PlacementFence().Key)
			}
			return nil
		})
	}, fence)

	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}
	return err
}

// leaveNode reduces a status to what does not belong to a placement.
func leaveNode(s *workload.PodStatus, code, why string) {
	*s = workload.PodStatus{
		Created:  s.Created,
		Held:     s.Held,
		Stopping: s.Stopping,
		Resize:   s.Resize,
		Written:  s.Written,
		Taken:    s.Taken,
		Restored: s.Restored,
		Cause:    code,
		Message:  why,
	}
}

// MarkSaved gives a pod the status of one whose files are in its image.
func MarkSaved(p *workload.Pod) {
	s := &p.Status
	leaveNode(s, cause.Saved, "its files are saved, and it has left its node")
	s.Phase = workload.Succeeded
	s.Exit = &workload.Exit{Reason: s.Cause, Cause: s.Cause, Message: s.Message, Time: time.Now().UTC()}
}

func markFilesLost(p *workload.Pod) {
	s := &p.Status
	leaveNode(s, cause.FilesLost, "its files were lost with node "+s.Node)
	s.Phase = workload.Failed
	s.Stopping = cmp.Or(s.Stopping, time.Now().UTC().Truncate(time.Second))
	s.Exit = &workload.Exit{Code: 137, Reason: s.Cause, Cause: s.Cause, Message: s.Message, Time: time.Now().UTC()}
}

// hasBegun reports whether a pod may have files. A node starts no pod before the row has the pod's addresses.
func hasBegun(p *workload.Pod) bool {
	return p.Status.Phase != workload.Pending || p.Status.Restarts > 0
}

// settleKeptPod is for a pod whose node runs no pods at present, and that may have been removed for good.
func (r *nodeReconciler) settleKeptPod(
	ctx context.Context, p *workload.Pod, why string, unchanged raftstore.WriteOption,
) error {
	node, _ := r.view.Nodes.Get(p.Status.Node)
	isRemoved := node.Value.Status.State == ""

	return changeKeptPod(ctx, r.env, p, unchanged, func(p *workload.Pod) {
		switch s := &p.Status; {
		case !hasBegun(p) && s.Stop == workload.Save:
			MarkSaved(p)
		case !hasBegun(p):
			leaveNode(s, cause.Evicted, why)
		case isRemoved:
			markFilesLost(p)
		case !p.Finished() && s.Stop != workload.Save: // the saver speaks for such a pod
			s.Ready, s.Cause, s.Message = false, cause.NodeNotReady, why+"; the pod waits for it, with its files"
		}
	})
}

// drainPod saves a pod that has ended and that a drain still waits for, and evicts any other.
func (r *nodeReconciler) drainPod(ctx context.Context, p *workload.Pod) error {
	if p.Finished() && p.Status.Stop != workload.Save {
		return changeKeptPod(ctx, r.env, p, r.env.Fenced(), func(p *workload.Pod) {
			s := &p.Status
			p.Expires = time.Time{}
			s.Stop, s.Stopping = workload.Save, time.Now().UTC().Truncate(time.Second)
			s.Cause, s.Message = cause.Saving, "it is being saved, since node "+s.Node+" is drained"
		})
	}

	if p.Status.Stop != "" {
		return nil
	}
	return r.env.Drain(ctx, p.Key(), "node "+p.Status.Node+" is drained")
}
