package podrun

import (
	"context"
	"errors"
	"time"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// ErrCannotResize is the result of Resize for a runner that has not said how.
var ErrCannotResize = errors.New("the pod's runner cannot change the limits of what runs")

// ResizeWith is behind runner.Running.ResizeWith.
func (r *Run) ResizeWith(resize runner.ResizeFunc) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.resize = resize
}

// ResizePodWith is behind runner.Running.ResizePodWith.
func (r *Run) ResizePodWith(resize runner.ResizeFunc) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.resizePod = resize
}

// CanResize reports whether the runner has called ResizeWith.
func (r *Run) CanResize() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.resize != nil
}

// settleTime is how long a runner that never calls Started gets for its call of ResizeWith.
const settleTime = 2 * time.Second

// IsSettled reports whether the runner has had its chance to call ResizeWith and PauseWith.
func (r *Run) IsSettled() bool {
	if chans.IsClosed(r.started) {
		return true
	}
	if r.IsStarting() || r.awaitsPauseWith() {
		return false
	}

	return r.CanResize() || time.Since(r.Since()).Abs() > settleTime
}

// Resize gives the run's own container the amounts of p.
func (r *Run) Resize(ctx context.Context, p workload.Pod) error {
	r.mu.Lock()
	resize := r.resize
	r.mu.Unlock()

	if resize == nil {
		return ErrCannotResize
	}

	return retry.CatchPanic(func() error { return resize(ctx, p) })
}

// ResizePod does nothing unless the runner bounds the pod's containers together.
func (r *Run) ResizePod(ctx context.Context, p workload.Pod) error {
	r.mu.Lock()
	resize := r.resizePod
	r.mu.Unlock()

	if resize == nil {
		return nil
	}

	return retry.CatchPanic(func() error { return resize(ctx, p) })
}
