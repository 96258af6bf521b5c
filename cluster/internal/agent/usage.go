package agent

import "github.com/clusterparts/clusterparts/cluster/runner"

// Measurement is what the runner says of a placement.
type Measurement struct {
	runner.Usage
	Placement uint64
}

// Measure returns the pods that run and whose runner measures them, by key.
func (a *Agent) Measure() map[string]Measurement {
	all := map[string]Measurement{}
	for _, rc := range a.listReconcilers() {
		rc.mu.Lock()
		p, run := rc.pod, rc.run
		rc.mu.Unlock()
		if p == nil || run == nil {
			continue
		}
		if u := run.Usage(); u.Memory != 0 || u.CPU != 0 {
			all[rc.key] = Measurement{u, p.Status.Placement}
		}
	}

	return all
}
