package podrun

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// pausing is the part of a Run for the times in which its processes are frozen.
type pausing struct {
	calling sync.Mutex // held across the call of set, since the runner is promised one at a time

	// The run's lock guards the rest.
	set      runner.PauseFunc
	isPaused bool          // for the pod's pause, which is one of the holds
	holds    int32         // the present reasons not to probe
	epoch    uint32        // counts the times that holds has left 0
	thawed   chan struct{} // closed when holds is 0 again; nil while it is
	since    time.Time     // when holds has left 0
	total    time.Duration // of the earlier epochs

	isInherited bool // an earlier program of the node may have frozen the container
}

func (p *pausing) hold() {
	p.holds++
	if p.holds == 1 {
		p.epoch++
		p.thawed, p.since = make(chan struct{}), time.Now()
	}
}

func (p *pausing) release() {
	p.holds--
	if p.holds == 0 {
		close(p.thawed)
		p.thawed = nil
		p.total += time.Since(p.since)
	}
}

// PauseWith is behind runner.Running.PauseWith.
func (r *Run) PauseWith(pause runner.PauseFunc) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pausing.set = pause
}

// SetPaused calls the runner. The caller surrounds the time in which the container may be frozen with MarkPaused.
func (r *Run) SetPaused(ctx context.Context, paused bool) error {
	r.pausing.calling.Lock()
	defer r.pausing.calling.Unlock()

	r.mu.Lock()
	set := r.pausing.set
	r.mu.Unlock()

	switch {
	case set != nil:
		return retry.CatchPanic(func() error { return set(ctx, paused) })
	case paused:
		return fmt.Errorf("the pod's runner cannot pause: %w", errors.ErrUnsupported)
	}

	return nil
}

// MarkPaused says whether any container of the pod may be frozen for a pause. Probes and hooks wait meanwhile.
func (r *Run) MarkPaused(paused bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if paused && !r.pausing.isPaused {
		r.pausing.hold()
	} else if !paused && r.pausing.isPaused {
		r.pausing.release()
	}
	r.pausing.isPaused = paused
}

// BeginPaused is MarkPaused for a run whose runner has not been called yet.
func (r *Run) BeginPaused() {
	r.MarkPaused(true)

	r.mu.Lock()
	defer r.mu.Unlock()
	r.pausing.isInherited = r.running.Resumed
}

// frozenSettleTime is settleTime for a container that may be frozen already. If its runner were wrongly taken for one
// that cannot pause, the pod would count as running, and nobody would thaw the container.
const frozenSettleTime = time.Minute

func (r *Run) awaitsPauseWith() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.pausing.isInherited && r.pausing.set == nil && time.Since(r.Since()).Abs() < frozenSettleTime
}

// IsPaused returns what MarkPaused was last given.
func (r *Run) IsPaused() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.pausing.isPaused
}

// SuspendProbes is for a runner that freezes the container for a reason of its own, such as a snapshot.
func (r *Run) SuspendProbes() (resume func()) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.pausing.hold()
	return sync.OnceFunc(func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.pausing.release()
	})
}

// FrozenFor returns the sum of the pauses and suspensions that are over.
func (r *Run) FrozenFor() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.pausing.total
}

// WhileThawed calls check once the container is not frozen. A failure does not count if the container was frozen during
// the call, so check is then called again.
func (r *Run) WhileThawed(ctx context.Context, check func() error) error {
	for {
		epoch, thawed := r.freezeState()
		if thawed != nil {
			select {
			case <-thawed:
				continue
			case <-ctx.Done():
				return ctx.Err()
			}
		}

		err := check()
		if now, _ := r.freezeState(); err == nil || now == epoch {
			return err
		}
	}
}

func (r *Run) freezeState() (epoch uint32, thawed <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.pausing.epoch, r.pausing.thawed
}
