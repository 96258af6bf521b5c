package agent

import "github.com/clusterparts/clusterparts/cluster/internal/usage"

// Measure returns the pods that run and whose runner measures them, by key.
func (a *Agent) Measure() map[string]usage.Measurement {
	all := map[string]usage.Measurement{}
	for _, rc := range a.listReconcilers() {
		rc.mu.Lock()
		p, run := rc.pod, rc.run
		rc.mu.Unlock()
		if p == nil || run == nil {
			continue
		}
		if u := run.Usage(); u.Memory != 0 || u.CPU != 0 {
			all[rc.key] = usage.Measurement{Usage: u, Placement: p.Status.Placement}
		}
	}

	return all
}
