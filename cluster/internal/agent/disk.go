package agent

import (
	"cmp"
	"context"
	"maps"
	"os"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/poddisk"
	"github.com/clusterparts/clusterparts/cluster/internal/podrun"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/sorting"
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

// FreeFinishedFiles removes what the pods that have finished have left in their own directories. It reports whether
// there was any.
func (a *Agent) FreeFinishedFiles() (freed bool) {
	for _, p := range a.listFinished() {
		work := a.cfg.Dirs.Work(p.Key())
		if isEmpty(work) {
			continue
		}

		a.whileFinished(p, func() {
			if os.Rename(work, work+".discarded") != nil { // as on a full disk
				a.removeFiles(p.Key(), work)
			}
		})

		a.removeFiles(p.Key(), work+".discarded")
		freed = freed || isEmpty(work)
	}

	return freed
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

// FreeFinishedLogs shortens the logs of the pods that have finished, or else removes one. It reports whether it has
// freed anything.
func (a *Agent) FreeFinishedLogs() (freed bool) {
	finished := a.listFinished()
	for _, p := range finished {
		a.whileFinished(p, func() { freed = a.disk.RemoveRotatedLogs(p) || freed })
	}

	for _, p := range finished {
		if freed {
			break
		}
		a.whileFinished(p, func() { freed = a.disk.RemoveLargeLogs(p) })
	}

	return freed
}

// listFinished returns the pods of which only a directory is left, the earliest placement first.
func (a *Agent) listFinished() []*workload.Pod {
	a.mu.Lock()
	defer a.mu.Unlock()

	pods := slices.Collect(maps.Values(a.records))
	pods = slices.DeleteFunc(pods, func(p *workload.Pod) bool { return !a.started || !p.Finished() })
	sorting.Func(pods, func(p, q *workload.Pod) int { return cmp.Compare(p.Status.Placement, q.Status.Placement) })
	return pods
}

// whileFinished holds the lock across a change of a pod's directory, since the next pod with that key gets the same
// directory.
func (a *Agent) whileFinished(p *workload.Pod, change func()) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.records[p.Key()] == p {
		change()
	}
}
