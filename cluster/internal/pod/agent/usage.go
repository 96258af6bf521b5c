package agent

import (
	"github.com/clusterparts/clusterparts/cluster/internal/pod/usage"
	"github.com/clusterparts/clusterparts/cluster/runner"
)

// Measure returns the pods that run and whose runner measures them, by key.
func (a *Agent) Measure() map[string]usage.Measurement {
	all := map[string]usage.Measurement{}
	for _, rc := range a.listReconcilers() {
		rc.mu.Lock()
		p, run, containers := rc.pod, rc.run, rc.group
		rc.mu.Unlock()

		if p == nil || run == nil {
			continue
		}

		if u := run.Usage(); u.Memory != 0 || u.CPU != 0 {
			all[rc.key] = usage.Measurement{
				Usage:      u,
				Placement:  p.Status.Placement,
				Containers: containers.measureEach(),
			}
		}
	}

	return all
}

// measureEach returns nil unless the group has several containers. The group may be nil.
func (g *group) measureEach() map[string]runner.Usage {
	if g == nil || len(g.containers) < 2 {
		return nil
	}

	all := map[string]runner.Usage{}
	for _, c := range g.containers {
		run := c.currentRun()
		if run == nil {
			continue
		}
		if u := run.Usage(); u.Memory != 0 || u.CPU != 0 {
			all[c.Name] = u
		}
	}

	return all
}
