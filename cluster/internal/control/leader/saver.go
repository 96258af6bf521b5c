package leader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

const (
	saveTimeout = 30 * time.Minute // of one attempt
	savePoll    = time.Second      // how often a save looks at its node and its pod
)

// saver takes a snapshot of each pod that has stopped for workload.Save, and then takes the pod from its node. The
// files stay there until the write that gives the pod its new image.
type saver struct {
	session   func(podKey string) *session.Session
	view      *view.View
	scheduler *loop.Config // may be nil
}

// Run has the keys of pods in its queue. The names of the nodes come there too.
func (c saver) Run(ctx context.Context, env *workload.Env) error {
	savePod := func(ctx context.Context, key string) (time.Duration, error) {
		if !strings.Contains(key, "/") {
			return 0, nil
		}
		return c.savePod(ctx, env, key)
	}

	return table.Reconcile(ctx, c.view.Nodes, savePod, table.ReconcileConfig{
		Held: env.Held, Workers: 32, MinBackoff: time.Second, MaxBackoff: 5 * time.Minute, Logger: env.Logger,
		Also: []func(context.Context, func(string)) error{c.watchRequests},
	})
}

// watchRequests skips the rows that tell of a failure, which would cut its backoff short.
func (c saver) watchRequests(ctx context.Context, due func(string)) error {
	isSynced := false
	for ev, err := range table.WatchBorrowed(c.view.Pods)(ctx) {
		switch {
		case err != nil:
			return err
		case ev.Op == clusterparts.Synced:
			isSynced = true
		case ev.Op != clusterparts.Put || ev.Value.Status.Stop != workload.Save:
		case !isSynced || ev.Value.Status.Cause != cause.SaveFailed:
			due(ev.Key)
		}
	}

	return clusterparts.ErrWatchEnded
}

func (c saver) savePod(ctx context.Context, env *workload.Env, key string) (time.Duration, error) {
	if err := c.view.Pods.WaitRevision(ctx, env.Store.Revision()); err != nil { // it may lack the last attempt
		return 0, err
	}

	row, found := c.view.Pods.Get(key)
	if !found || row.Value.Status.Stop != workload.Save {
		return 0, nil
	}

	p, s := row.Value, &row.Value.Status
	change := func(f func(*workload.Pod)) error { return changeKeptPod(ctx, env, p, env.Fenced(), f) }
	explain := func(code, why string) error {
		if s.Cause == code && s.Message == why {
			return nil
		}
		return change(func(p *workload.Pod) { p.Status.Cause, p.Status.Message = code, why })
	}

	switch {
	case p.Finished() && s.Exit != nil && s.Exit.Cause == cause.FilesLost:
		return 0, change(markFilesLost)
	case !p.HoldsFiles(): // its image has all its files
		return 0, change(MarkSaved)
	case !c.isUp(s.Node):
		return savePoll, explain(cause.NodeNotReady, "it will be saved when node "+s.Node+" answers")
	case s.Cause == cause.NodeNotReady:
		return savePoll, explain(cause.Saving, "it is being saved")
	case !p.Finished():
		return savePoll, nil
	}

	image, err := c.takeSnapshot(ctx, p)
	switch {
	case errors.Is(err, schema.ErrFilesLost):
		return 0, change(markFilesLost)
	case errors.Is(err, schema.ErrNeverStarted):
		return 0, change(MarkSaved)
	case errors.Is(err, schema.ErrNotRunning): // as just after the start of the node's program
		return savePoll, explain(cause.Saving, "it will be saved when node "+s.Node+" has found its files")
	case err != nil:
		why := events.Shorten("it is not saved, and its files stay on node " + s.Node + ": " + cause.Describe(err))
		return 0, errors.Join(fmt.Errorf("saving pod %s: %w", key, err), c.noteFailure(ctx, env, p, why))
	}

	return 0, change(func(p *workload.Pod) {
		p.Image, p.PullPolicy = image, workload.PullIfNotPresent
		MarkSaved(p)
	})
}

func (c saver) noteFailure(ctx context.Context, env *workload.Env, p *workload.Pod, why string) error {
	room := ""
	if canRegainRoom(c.scheduler, p) {
		room = schema.RoomReleased
	}

	if s := &p.Status; s.Cause == cause.SaveFailed && s.Message == why && s.Room == room {
		return nil
	}

	return changeKeptPod(ctx, env, p, env.Fenced(), func(p *workload.Pod) {
		p.Status.Cause, p.Status.Message, p.Status.Room = cause.SaveFailed, why, room
	})
}

func (c saver) isUp(node string) bool {
	row, _ := c.view.Nodes.Get(node)
	return row.Value.Status.State == state.Up
}

// takeSnapshot gives up when the save is called off or the node goes down.
func (c saver) takeSnapshot(ctx context.Context, p *workload.Pod) (image string, _ error) {
	var watching sync.WaitGroup
	defer watching.Wait()

	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()

	watching.Go(func() {
		for retry.Sleep(ctx, savePoll) {
			row, found := c.view.Pods.Get(p.Key())
			if !found || row.Value.Status.Placement != p.Status.Placement || !c.isUp(p.Status.Node) {
				cancel()
			}
		}
	})

	name := schema.SaveName(p.Key(), p.Status.Created, p.Status.Placement)
	image, err := c.session(p.Key()).Snapshot(ctx, name, session.SnapshotOptions{MaxBytes: maxSavedBytes(p)})
	if err == nil && image == "" {
		return "", errors.New("its runner has named no image")
	}
	if errors.Is(err, session.ErrLimit) {
		return "", fmt.Errorf("remove some files: %w", err)
	}

	return image, err
}

// maxSavedBytes leaves room for a pod that was evicted for passing its limit, and for what a snapshot counts beyond
// the blocks on disk. Without a limit, only those of the node's images and of the registry hold.
func maxSavedBytes(p *workload.Pod) int64 {
	const slack, most = 1 << 30, 1 << 40

	limit := cmp.Or(p.Limits["ephemeral-storage"], p.TotalLimit("ephemeral-storage"))
	if limit <= 0 || limit > most/4 {
		return most
	}
	return 2*limit + slack
}
