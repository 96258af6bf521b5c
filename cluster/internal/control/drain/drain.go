// Package drain is the operator's side of emptying a node and of removing its row. It marks the node in the store and
// waits for the result. The leader moves the pods, so a drain goes on when its caller has stopped waiting.
package drain

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/control/leader"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

const pollInterval = 20 * time.Millisecond

// Config is what a [Drainer] needs of its node. All fields are required.
type Config struct {
	Nodes *table.Table[state.NodeInfo]
	Pods  *workload.Pods
	// AwaitCaches waits until the node's caches are loaded.
	AwaitCaches func(context.Context) (*view.View, error)
	// UntilStopped returns a context that also ends when the node stops.
	UntilStopped func(context.Context) (context.Context, context.CancelFunc)
	// UndoTimeout limits the write that takes back a drain after the caller's context has ended.
	UndoTimeout time.Duration
}

// Drainer drains nodes and removes their rows. It is safe for concurrent use.
type Drainer struct{ cfg Config }

// New returns a Drainer.
func New(cfg Config) *Drainer { return &Drainer{cfg: cfg} }

// Drain marks a node as draining, and waits until the pods that a drain moves have left it.
func (d *Drainer) Drain(ctx context.Context, name string) error {
	rev, err := d.SetDraining(ctx, name, true)
	if err != nil {
		return err
	}

	return d.awaitNode(ctx, name, rev, func(v *view.View, i state.NodeInfo) (string, error) {
		waiting := describePodsLeft(v.Pods.By(workload.ByNode, name))
		if waiting != "" && !i.Draining {
			return "", fmt.Errorf("cluster: %s was uncordoned during its drain: %w", name, raftstore.ErrConflict)
		}
		return waiting, nil
	})
}

// AwaitOwnDrain waits for the drain that a worker has asked for in its own attributes.
func (d *Drainer) AwaitOwnDrain(ctx context.Context, name string) error {
	return d.awaitNode(ctx, name, 0, func(v *view.View, i state.NodeInfo) (string, error) {
		if !i.Status.Draining {
			return "its server has yet to hear of it", nil
		}
		return describePodsLeft(v.Pods.By(workload.ByNode, name)), nil
	})
}

// SetDraining begins or ends the drain of a node, and does not wait.
func (d *Drainer) SetDraining(ctx context.Context, name string, draining bool) (raftstore.Revision, error) {
	return d.update(ctx, name, func(i *state.NodeInfo) { i.Draining = draining })
}

func (d *Drainer) update(ctx context.Context, name string, change func(*state.NodeInfo)) (raftstore.Revision, error) {
	return d.cfg.Nodes.Update(ctx, name, func(i *state.NodeInfo) error {
		change(i)
		return nil
	})
}

// describePodsLeft names the pods of a node that a drain still waits for, or returns "". It modifies the slice.
func describePodsLeft(pods []table.Row[*workload.Pod]) string {
	left := slices.DeleteFunc(pods, func(p table.Row[*workload.Pod]) bool { return !leader.LeavesOnDrain(p.Value) })
	if len(left) == 0 {
		return ""
	}
	return fmt.Sprintf("%d pods are left, such as %s", len(left), left[0].Key)
}

// DescribeWait says what the drain of a node waits for, or returns "" if the node has no drain, or nothing to wait for.
func (d *Drainer) DescribeWait(ctx context.Context, name string) (string, error) {
	v, err := d.cfg.AwaitCaches(ctx)
	if err != nil {
		return "", err
	}

	row, _ := v.Nodes.Get(name)
	if !row.Value.IsDraining() {
		return "", nil
	}

	var pods []string
	for _, p := range v.Pods.By(workload.ByNode, name) {
		if leader.LeavesOnDrain(p.Value) {
			pods = append(pods, describePod(p.Value))
		}
	}
	if len(pods) == 0 {
		return "", nil
	}

	const maxNamed = 5
	slices.Sort(pods)
	text := name + " still has the pods " + strings.Join(pods[:min(len(pods), maxNamed)], ", ")
	if len(pods) > maxNamed {
		text += fmt.Sprintf(" and %d more", len(pods)-maxNamed)
	}

	status := row.Value.Status
	if status.State != state.Up {
		text += fmt.Sprintf("; the node is %s", status.State)
	}
	if status.Message != "" {
		text += "; " + status.Message
	}

	return text, nil
}

func describePod(p *workload.Pod) string {
	switch {
	case p.Status.Stop == workload.Save:
		return p.Key() + " (saving)"
	case p.Status.Stop != "":
		return p.Key() + " (stopping)"
	}
	return p.Key()
}

// ListScratchPods returns the sorted keys of the pods whose empty or ephemeral volumes a drain of their node deletes.
// A node that leaves also stops the pods of DaemonSets.
func (d *Drainer) ListScratchPods(ctx context.Context, name string, isLeaving bool) (keys []string, _ error) {
	v, err := d.cfg.AwaitCaches(ctx)
	if err != nil {
		return nil, err
	}

	for _, row := range v.Pods.By(workload.ByNode, name) {
		p := row.Value
		isEvicted := !p.Finished() && !p.Protected && (isLeaving || leader.LeavesOnDrain(p))
		isDeleted := func(v workload.Volume) bool {
			return (v.IsEmptyDir() || v.Ephemeral != nil) && (v.Memory || !p.KeepFiles)
		}
		if isEvicted && slices.ContainsFunc(p.Volumes, isDeleted) {
			keys = append(keys, row.Key)
		}
	}

	slices.Sort(keys)
	return keys, nil
}

// check says what a node is waited for, or returns "" if the wait is over.
type check func(*view.View, state.NodeInfo) (waiting string, err error)

// awaitNode waits until the caches have reached a revision, and then until waitingFor has nothing to say about a node.
func (d *Drainer) awaitNode(ctx context.Context, name string, rev raftstore.Revision, waitingFor check) error {
	ctx, cancel := d.cfg.UntilStopped(ctx)
	defer cancel()

	v, err := d.cfg.AwaitCaches(ctx)
	if err != nil {
		return err
	}

	if err := errors.Join(v.Nodes.WaitRevision(ctx, rev), v.Pods.WaitRevision(ctx, rev)); err != nil {
		return err
	}

	for {
		row, _ := v.Nodes.Get(name)
		waiting, err := waitingFor(v, row.Value)
		if waiting == "" {
			return err
		}

		if message := row.Value.Status.Message; message != "" {
			waiting += "; " + message
		}

		if !retry.Sleep(ctx, pollInterval) {
			return fmt.Errorf("cluster: waiting for %s (%s): %w", name, waiting, context.Cause(ctx))
		}
	}
}
