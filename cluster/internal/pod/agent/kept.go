package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// The files of a pod with KeepFiles belong to its UID, and not to its placement. They stay when the pod has finished,
// and so does its reconciler. A restart is a new placement, which takes the directory over.

// keepsFiles reports whether the pod's row still asks for the files of placement p.
func (rc *reconciler) keepsFiles(p *workload.Pod) bool {
	if p == nil || !p.KeepFiles {
		return false
	}

	row, here := rc.agent.pods.Get(rc.key)
	if !here {
		return false
	}

	s := &row.Value.Status
	return row.Value.UID() == p.UID() && s.Placement != 0 && s.Stop != workload.Delete && s.Stop != workload.Move
}

// awaitPresentRow keeps rows that are older than the record from costing a pod its files. A node may start from such
// rows after a power cut. They stay older only if the cluster has been restored from a backup.
func (rc *reconciler) awaitPresentRow() {
	a := rc.agent
	for rc.record != nil && rc.record.KeepFiles && a.pods.Latest() < rc.record.Status.Placement {
		isPresent := !a.cfg.LeaseEnd().IsZero() && a.pods.CatchUp(a.ctx, 0) == nil
		if isPresent || !retry.Sleep(a.ctx, 250*time.Millisecond) {
			return
		}
	}
}

// holdFiles is finishPlacement for a pod with KeepFiles. It returns when the placement is over, or the agent stops.
func (rc *reconciler) holdFiles(p *workload.Pod) {
	if (!p.Finished() || rc.mayRun) && !rc.undo(p, whenStopped) {
		return
	}

	if rc.record == nil || !rc.record.Finished() { // as after a full disk
		rc.record, rc.mayRun = p, false
		rc.recordEnd(p.Status.Phase, p.Status.Exit)
		rc.setRun(nil)
	}

	rc.mu.Lock()
	rc.pod = rc.record
	rc.mu.Unlock()

	// First, since whoever sees the end in the row may ask for the files at once.
	withdraw := rc.offerFiles(rc.record)
	if !p.Finished() {
		rc.reportEnd(p)
	}

	chans.Signal(rc.holding)
	_, err := rc.awaitRow(rc.agent.ctx, func(row *workload.Pod) bool {
		return row.Status.Placement != p.Status.Placement || !rc.keepsFiles(p)
	})

	select {
	case <-rc.holding: // it must not count for the next placement
	default:
	}

	withdraw()
	if err == nil && rc.judgePlacement(p) == stopInOrder {
		rc.releasePlacement(p)
	}
}

// offerFiles lets sessions and the pod's account reach the kept files of a main container that does not run. The
// container must not start before withdraw has returned. offerFiles does nothing for a pod without such files.
func (rc *reconciler) offerFiles(p *workload.Pod) (withdraw func()) {
	a := rc.agent
	if !p.KeepFiles || !poddir.IsKept(a.cfg.Dirs.Of(rc.key)) {
		return func() {}
	}

	r := a.describe(p)
	offer, endOffer := context.WithCancel(context.Background())
	r.Resumed, r.Kill = true, offer.Done()
	r.VolumeDirs = a.cfg.Files.DiskVolumeDirs(p)
	a.disk.Open(r, a.cfg.RunsImages, rc.listRuns)

	var serving sync.WaitGroup
	rc.serveFiles(&serving, r)
	if rc.filesRun.Load() == nil {
		serving.Go(func() {
			wait := retry.Backoff{First: time.Second, Max: time.Minute}
			for rc.filesRun.Load() == nil && retry.Sleep(offer, wait.Next()) {
				rc.serveFiles(&serving, r)
			}
		})
	}

	return func() {
		endOffer()
		serving.Wait()
		rc.filesRun.Store(nil)
		rc.filesErr.Store(nil)
	}
}

// serveFiles calls the runner only for the files. It returns when the runner serves them, or has failed.
func (rc *reconciler) serveFiles(serving *sync.WaitGroup, offered *runner.Running) {
	a := rc.agent
	r, call := bindRunner(a.cfg.Run, *offered)

	ended, end := context.WithCancel(context.Background())
	end()
	run := a.runs.Begin(ended, r, a.cfg.Logs.Writer(&r.Pod))
	run.OnlyFiles = true

	calling, endCall := context.WithCancel(context.Background())
	serving.Go(func() {
		defer endCall()
		defer run.End()

		if err := call(ended); err != nil && rc.filesErr.Swap(&err) == nil {
			rc.log.Warn("the kept files of a pod cannot be read", "pod", rc.key, "error", err)
		}
	})

	if run.AwaitStart(calling) {
		rc.filesRun.Store(run)
	}
}

// findFilesRun returns the call of serveFiles for a container. Without one, it fails if the pod has finished and
// waiting would not help.
func (a *Agent) findFilesRun(key string, placement uint64, container string) (*podrun.Run, error) {
	row, here := a.pods.Get(key)
	p := row.Value
	if !here || !p.KeepFiles || p.Status.Placement != placement || p.MainName() != container {
		return nil, nil
	}

	a.mu.Lock()
	rc := a.reconcilers[key]
	a.mu.Unlock()

	var run *podrun.Run
	var failure *error
	if rc != nil {
		run, failure = rc.filesRun.Load(), rc.filesErr.Load()
	}

	switch {
	case run != nil && run.Pod().Status.Placement == placement:
		return run, nil
	case !p.Finished():
		return nil, nil
	case failure != nil:
		return nil, *failure
	}

	return nil, a.explainMissingFiles(p)
}

// explainMissingFiles returns nil if the node has the files of a finished pod.
func (a *Agent) explainMissingFiles(p *workload.Pod) error {
	dir := a.cfg.Dirs.Of(p.Key())
	_, isRecorded := poddir.ReadRecord(dir)

	switch {
	case poddir.IsKept(dir):
		return nil
	case slices.Contains(a.cfg.Guards.Waived, schema.GuardKeepFiles):
		return fmt.Errorf("cluster: node %s waives %s: %w", a.cfg.Node, schema.GuardKeepFiles, errors.ErrUnsupported)
	case isRecorded && p.Status.ReadySince.IsZero():
		return schema.ErrNeverStarted
	}

	return schema.ErrFilesLost
}

// passFilesOn ends the recorded placement, and leaves its directory to the next. It fails only when the agent stops.
// The record stays on the disk until the next placement has written its own, so a crash repeats all this.
func (rc *reconciler) passFilesOn() bool {
	last := rc.record
	rc.beginPlacement(last)
	rc.stopLeftover(last)
	if rc.mayRun || !rc.undo(last, whenFinished) {
		return false
	}

	// With this file, the containers would count as done.
	if err := platform.RemoveAll(filepath.Join(rc.agent.cfg.Dirs.Of(rc.key), groupRecordFile)); err != nil {
		rc.log.Warn("the containers of a pod may not run again", "pod", rc.key, "error", err)
	}

	rc.record = nil
	return true
}

// failIfFilesLost keeps a pod that has run from starting without its files, as on a node that has got a new disk.
func (rc *reconciler) failIfFilesLost(p *workload.Pod) {
	hasRun := !p.Status.Started.IsZero() || p.Status.Restarts > 0
	if !p.KeepFiles || !hasRun || p.Finished() {
		return
	}

	dir := rc.agent.cfg.Dirs.Of(rc.key)
	if _, isRecorded := poddir.ReadRecord(dir); !isRecorded && rc.record == nil && !poddir.IsKept(dir) {
		rc.failStopped(p, cause.FilesLost, cause.FilesLost, "node "+rc.agent.cfg.Node+" no longer has its files")
	}
}

// checkKeptFiles is the step that evicts a pod whose kept files are still over a limit. If the pod started, it could
// add to them until the next count, and so grow with each restart.
func (rc *reconciler) checkKeptFiles(ctx context.Context, r *runner.Running) error {
	if !r.KeepFiles || r.Resumed || !poddir.IsKept(r.StateDir) {
		return nil
	}

	withdraw := rc.offerFiles(&r.Pod)
	defer withdraw()

	if why := rc.agent.disk.Find(rc.key).ExcessBeforeStart(ctx, &r.Pod); why != nil {
		rc.agent.evictForLimit(rc.key, r.Status.Placement, *why)
	}

	return nil
}

// recordKeptStop is recordFailure for a pod with KeepFiles, which ends where another would leave its node.
func (rc *reconciler) recordKeptStop(p *workload.Pod) bool {
	row, here := rc.agent.pods.Get(rc.key)
	if !here || rc.mayRun || !rc.keepsFiles(p) {
		return false
	}

	switch s := &row.Value.Status; {
	case s.Stop == workload.Save:
		rc.failStopped(p, cause.Saving, "Terminated", "it was stopped to be saved")
	case s.Cause == cause.NodeNotReady: // which has replaced the reason
		rc.failStopped(p, cause.Evicted, "Evicted", "it was evicted while its node was away")
	default:
		rc.failStopped(p, cmp.Or(s.Cause, cause.Evicted), "Evicted", "it was stopped: "+s.Message)
	}

	return true
}
