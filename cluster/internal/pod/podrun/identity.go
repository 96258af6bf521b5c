package podrun

import (
	"strings"
	"sync/atomic"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

const maxImageIDBytes = 512

// Identify is behind runner.Running.Identify.
func (r *Run) Identify(id runner.Identity) {
	id.ImageID = strings.ToValidUTF8(id.ImageID[:min(len(id.ImageID), maxImageIDBytes)], "?")
	r.identity.Store(&id)
}

// Identity is zero if the runner has given none.
func (r *Run) Identity() runner.Identity {
	if id := r.identity.Load(); id != nil {
		return *id
	}
	return runner.Identity{}
}

// ProbeCounts counts the checks of one probe.
type ProbeCounts struct{ Passed, Failed atomic.Uint32 }

// Probes has the counts of the probes that a run's pod asks for.
type Probes struct{ Startup, Liveness, Readiness ProbeCounts }

// Probes returns the run's own counts.
func (r *Run) Probes() *Probes { return &r.probes }

// Count notes the result of a check, unless the probe is not one of the pod's.
func (p *Probes) Count(pod *workload.Pod, probe *workload.Probe, err error) {
	var counts *ProbeCounts
	switch probe {
	case pod.Readiness:
		counts = &p.Readiness
	case pod.Liveness:
		counts = &p.Liveness
	case pod.Startup:
		counts = &p.Startup
	default:
		return
	}

	if err == nil {
		counts.Passed.Add(1)
	} else {
		counts.Failed.Add(1)
	}
}
