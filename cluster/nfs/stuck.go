package nfs

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	watchInterval = 2 * time.Second

	// A process whose request has failed may make another, as when it flushes the next file. So requests are failed
	// several times.
	abortRounds   = 20
	abortInterval = 100 * time.Millisecond
)

// watchStoppingPods frees the pods that should have ended and wait for their server. It also removes the directories
// that no undo will come for. It runs until ctx ends.
func (a *addon) watchStoppingPods(ctx context.Context) error {
	var freeing sync.WaitGroup
	defer freeing.Wait()

	var busy chans.Locks
	stoppingSince := map[directory]time.Time{}

	for retry.Sleep(ctx, watchInterval) {
		dirs := a.listDirectories()
		maps.DeleteFunc(stoppingSince, func(d directory, _ time.Time) bool { return !slices.Contains(dirs, d) })

		for _, d := range dirs {
			grace, isStopping := a.findGrace(ctx, d)
			if !isStopping {
				delete(stoppingSince, d)
				continue
			}

			// The node's own clock counts, and a directory that is just being made has one more round.
			stoppingSince[d] = cmp.Or(stoppingSince[d], time.Now())
			if time.Since(stoppingSince[d]) > max(grace, watchInterval/2) && busy.TryLock(string(d)) == nil {
				freeing.Go(func() {
					defer busy.Unlock(string(d))
					a.free(ctx, d)
				})
			}
		}

		if len(dirs) == 0 {
			select {
			case <-a.mounted:
			case <-ctx.Done():
			}
		}
	}

	return nil
}

// findGrace reports whether the pod of a directory is to stop, and how long it may take.
func (a *addon) findGrace(ctx context.Context, d directory) (grace time.Duration, isStopping bool) {
	o, found := d.readOwner()
	if !found {
		return 0, true
	}

	row, err := a.node.Share.Pods.Get(ctx, o.Pod, raftstore.Local())
	switch p := row.Value; {
	case err != nil && !errors.Is(err, raftstore.ErrNotFound):
		return 0, false
	case err != nil || p.Status.Placement != o.Placement:
		return 0, true
	default:
		return cmp.Or(p.Status.Grace, p.GracePeriod()) + p.StopDelay, p.Status.Stop != "" || p.Finished()
	}
}

func (a *addon) free(ctx context.Context, d directory) {
	if o, found := d.readOwner(); found && a.pods.Holds(o.Pod, o.Placement) {
		for _, target := range d.mountPoints() {
			d.abortUnlessAnswered(ctx, target, a.log)
		}
		return
	}

	if err := d.remove(ctx, a.log); err != nil && ctx.Err() == nil {
		a.log.Warn("the NFS volumes of a pod that is gone are not unmounted", "dir", string(d), "error", err)
	}
}

// abortUnlessAnswered makes the requests of a mount fail, if its server does not answer one more. The mount stays.
func (d directory) abortUnlessAnswered(ctx context.Context, target string, log *slog.Logger) {
	if mounted, _ := isMountPoint(target); !mounted {
		return
	}

	answered := make(chan struct{})
	go func() {
		defer close(answered)
		askServer(target)
	}()

	select {
	case <-answered:
		return
	case <-ctx.Done():
		return
	case <-time.After(answerPatience):
	}

	o, _ := d.readOwner()
	log.Warn("an NFS server does not answer, so the requests of a pod that ends are made to fail",
		"pod", o.Pod, "dir", target)

	for range abortRounds {
		if abortRequests(target) != nil || !retry.Sleep(ctx, abortInterval) {
			return
		}
	}
}
