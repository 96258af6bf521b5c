//go:build linux

package main

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// latenessPeriod is long enough that the meter adds nothing to speak of to the cost of idle workers.
const latenessPeriod = 100 * time.Millisecond

// latenessMeter finds how late the timers of its process fire. It is safe for concurrent use.
type latenessMeter struct {
	mu    sync.Mutex
	due   time.Time // of the timer that runs, or zero before the first
	worst time.Duration
}

func (m *latenessMeter) run(ctx context.Context) {
	for {
		m.expect(time.Now().Add(latenessPeriod))
		if !retry.Sleep(ctx, latenessPeriod) {
			return
		}

		// A goroutine that a timer wakes skips the run queue, in which most steps of a renewal have to wait.
		runtime.Gosched()
	}
}

// expect notes that the previous timer has fired, and when the next is due.
func (m *latenessMeter) expect(next time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.due.IsZero() {
		m.worst = max(m.worst, time.Since(m.due))
	}
	m.due = next
}

// takeWorst returns the worst lateness since its last call. That includes a timer that is overdue now.
func (m *latenessMeter) takeWorst() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()

	if now := time.Now(); !m.due.IsZero() && now.After(m.due) {
		m.worst, m.due = max(m.worst, now.Sub(m.due)), now
	}

	worst := m.worst
	m.worst = 0
	return worst
}

// TakeLateness returns the most seconds by which a timer was late since the last call.
func (p *Process) TakeLateness(_ None, seconds *float64) error { //nolint:unparam // net/rpc needs the error
	*seconds = p.lateness.takeWorst().Seconds()
	return nil
}

// takeLateness returns the worst of all processes with living workers, since the last call.
func (f *fleet) takeLateness(ctx context.Context) time.Duration {
	seconds := slices.Max(f.read(ctx, "Process.TakeLateness", f.hostsOf("")))
	return time.Duration(seconds * float64(time.Second))
}

// waitsPerRenewal is how often a worker needs its process between two renewals: to read the reply to the first, when
// its timer fires, and to send the second.
const waitsPerRenewal = 3

// latenessLimit returns the lateness from which a worker can lose its lease, however fast its server is.
func latenessLimit(failover time.Duration) time.Duration {
	lease := timing.For(failover).WorkerLease()
	spare := lease - lease/timing.WorkerRenewals
	return spare / waitsPerRenewal
}

// explainByLateness returns why a step's result says nothing about the cluster, or "" if the result stands. A good
// result always stands, since late workers can only make it worse.
func explainByLateness(got figures, hasFailed bool, lateness, failover time.Duration) string {
	limit := latenessLimit(failover)
	if lateness < limit {
		return ""
	}

	var result string
	switch {
	case got["down"] > 0:
		result = fmt.Sprintf("%.0f living workers were down", got["down"])
	case hasFailed:
		result = "the step has failed"
	default:
		return ""
	}

	return fmt.Sprintf("%s, but the workers' timers fired up to %.1f s late, and %.1f s can cost a worker its lease",
		result, lateness.Seconds(), limit.Seconds())
}
