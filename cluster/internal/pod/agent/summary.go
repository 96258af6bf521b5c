package agent

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/summary"
)

// ListPlaced returns the pods that have not finished, with their running containers.
func (a *Agent) ListPlaced() (pods []summary.Pod) {
	for _, rc := range a.listReconcilers() {
		if p, isPlaced := rc.describePlaced(); isPlaced {
			pods = append(pods, p)
		}
	}
	return pods
}

// ListKeys returns the keys of the pods that are placed on the node. Those of unfinished pods are sorted, and those of
// finished pods begin with the pod that has ended last.
func (a *Agent) ListKeys() (unfinished, finished []string) {
	ends := map[string]time.Time{}
	for key, row := range a.pods.All() {
		switch p := row.Value; {
		case !p.Finished():
			unfinished = append(unfinished, key)
		case p.Status.Exit != nil:
			ends[key] = p.Status.Exit.Time
		default:
			ends[key] = p.Status.Created
		}
	}

	slices.Sort(unfinished)
	finished = slices.SortedFunc(maps.Keys(ends), func(a, b string) int {
		return cmp.Or(ends[b].Compare(ends[a]), cmp.Compare(a, b))
	})

	return unfinished, finished
}

func (rc *reconciler) describePlaced() (p summary.Pod, isPlaced bool) {
	rc.mu.Lock()
	p = summary.Pod{Pod: rc.pod, Run: rc.run, Cgroup: rc.podCgroup}
	own := summary.Container{Restarts: rc.status.Restarts, Started: rc.status.Started, Run: rc.run}
	containers, debug := rc.group, maps.Clone(rc.debug)
	rc.mu.Unlock()

	switch {
	case p.Pod == nil || p.Finished():
		return p, false
	case containers != nil:
		p.Running = containers.listRunning()
	case p.Run != nil && !p.Run.IsStarting():
		own.Name = p.MainName()
		own.Started = cmp.Or(own.Started, p.Run.Since())
		p.Running = []summary.Container{own}
	}

	for _, name := range slices.Sorted(maps.Keys(debug)) {
		p.Running = append(p.Running, debug[name].listRunning()...)
	}

	return p, true
}

// notePodCgroup keeps a pod's figures in the summary while its containers wait to restart.
func (rc *reconciler) notePodCgroup(ended *podrun.Run) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	rc.podCgroup = cmp.Or(ended.Identity().PodCgroup, rc.podCgroup)
}

func (g *group) listRunning() (all []summary.Container) {
	g.mu.Lock()
	defer g.mu.Unlock()

	for _, c := range g.containers {
		if c.running && c.run != nil {
			all = append(all, summary.Container{
				Name:     c.Name,
				Restarts: c.record.Restarts,
				Started:  c.status.Started,
				Run:      c.run,
			})
		}
	}

	return all
}
