package podrun

import (
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// MeasureWith is behind runner.Running.MeasureWith.
func (r *Run) MeasureWith(measure func() runner.Usage) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.measure = measure
}

// Usage is zero if the runner does not measure.
func (r *Run) Usage() (u runner.Usage) {
	r.mu.Lock()
	measure := r.measure
	r.mu.Unlock()

	if measure == nil || chans.IsClosed(r.closing) {
		return u
	}

	if err := retry.CatchPanic(func() error { u = measure(); return nil }); err != nil {
		r.WarnOnce("usage", "a pod is not measured", "pod", r.key, "error", err)
	}

	return u
}
