package agent

import (
	"cmp"
	"context"
	"os"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddisk"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/rmtree"
)

// Disk returns the accounts of the pods' bytes and inodes.
func (a *Agent) Disk() *poddisk.Accounts { return a.disk }

func (a *Agent) newAccounts() *poddisk.Accounts {
	return poddisk.New(poddisk.Config{
		Dirs:   a.cfg.Dirs,
		Logs:   a.cfg.Logs,
		Disks:  a.cfg.Disks,
		Waived: a.cfg.Guards.Waived,
		Evict:  a.evictForLimit,
		Logger: a.cfg.Logger,
	})
}

func (rc *reconciler) markLimits(_ context.Context, r *runner.Running) error {
	return rc.agent.disk.MarkStart(r)
}

func (rc *reconciler) openAccount(_ context.Context, r *runner.Running) error {
	rc.agent.disk.Open(r, rc.agent.cfg.RunsImages && r.Image != "", rc.listRuns)
	return nil
}

func (rc *reconciler) forgetAccount(*workload.Pod) error {
	rc.agent.disk.Forget(rc.key)
	return nil
}

// listRuns returns the present run of each container.
func (rc *reconciler) listRuns() (runs []*podrun.Run) {
	rc.mu.Lock()
	run, g := rc.run, rc.group
	rc.mu.Unlock()

	if g == nil && run != nil {
		return []*podrun.Run{run}
	} else if g == nil {
		return nil
	}

	for _, c := range g.containers {
		if run := c.currentRun(); run != nil {
			runs = append(runs, run)
		}
	}

	return runs
}

// stoppedPod will not run here again, and still has its directory.
type stoppedPod struct {
	*workload.Pod
	// change calls f, unless the directory has gone to the next pod with that key. It holds a lock across f for that.
	change func(f func())
}

// listStopped returns the pods that have finished, the earliest placement first, and then those that were evicted. The
// store need not know of an eviction yet.
func (a *Agent) listStopped() (pods []stoppedPod) {
	a.mu.Lock()
	for _, p := range a.records {
		if a.started && p.Finished() {
			pods = append(pods, stoppedPod{p, func(f func()) { a.whileFinished(p, f) }})
		}
	}
	a.mu.Unlock()

	slices.SortFunc(pods, func(p, q stoppedPod) int { return cmp.Compare(p.Status.Placement, q.Status.Placement) })

	for _, rc := range a.listReconcilers() {
		p, e := rc.currentPod(), rc.eviction.Load()
		if p != nil && e != nil && chans.IsClosed(e.freed) {
			pods = append(pods, stoppedPod{p, func(f func()) { rc.whileEvicted(e, f) }})
		}
	}

	return pods
}

func (a *Agent) whileFinished(p *workload.Pod, f func()) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.records[p.Key()] == p {
		f()
	}
}

func (rc *reconciler) whileEvicted(e *eviction, f func()) {
	rc.mu.Lock()
	defer rc.mu.Unlock()

	if rc.eviction.Load() == e {
		f()
	}
}

// FreeStoppedFiles removes what one pod that has stopped for good has left in its own directory. It reports whether
// there was such a pod. The others keep theirs, which may be the results of their work.
func (a *Agent) FreeStoppedFiles() (freed bool) {
	for _, p := range a.listStopped() {
		work := a.cfg.Dirs.Work(p.Key())
		discarded := work + ".discarded"

		// The node may have been killed during the removal. What could not be removed then has had its warning.
		if !isEmpty(discarded) && rmtree.Remove(discarded) == nil {
			return true
		}
		if isEmpty(work) {
			continue
		}

		p.change(func() {
			if platform.Rename(work, discarded) != nil { // as on a full disk
				a.removeFiles(p.Key(), work)
			}
		})

		a.removeFiles(p.Key(), discarded)
		if isEmpty(work) {
			return true
		}
	}

	return false
}

// isEmpty is also true of a directory that does not exist.
func isEmpty(dir string) bool {
	f, err := os.Open(dir)
	if err != nil {
		return true
	}
	defer f.Close()

	names, _ := f.Readdirnames(1) // then there are none
	return len(names) == 0
}

// FreeStoppedLogs shortens the logs of all pods that have stopped for good, or else removes those of one. It reports
// whether it has freed anything on a device.
func (a *Agent) FreeStoppedLogs(device uint64) (freed bool) {
	stopped := a.listStopped()
	for _, p := range stopped {
		p.change(func() { freed = a.disk.RemoveRotatedLogs(p.Pod, device) || freed })
	}

	for _, p := range stopped {
		if freed {
			break
		}
		p.change(func() { freed = a.disk.RemoveLargeLogs(p.Pod, device) })
	}

	return freed
}
