package leader

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// These bound, in Failovers, how long a recovery can hide the death of a worker.
const (
	minGraceLimit   = 3
	maxGraceLimit   = 40
	workersPerGrace = 10 // the limit grows by a Failover for so many other workers that have lost their leases
)

// recovery is the time in which the servers take their workers back, after an election or after a server has stopped
// or restarted. Thousands may be queueing then, so a missing lease is no evidence against a worker. A recovery ends
// after a Failover without a sign that workers still wait. It is safe for concurrent use.
type recovery struct {
	failover time.Duration

	mu       sync.Mutex
	lastSign time.Time           // zero while there is no recovery
	shutAt   time.Time           // when no server was last found to take workers
	missed   map[string]bool     // the workers that have been without a lease in this recovery
	steps    map[returnStep]bool // since the last call of begin
}

// returnStep is a state that a worker has reached on its way back.
type returnStep struct {
	worker string
	state  state.NodeState
}

// newRecovery returns a recovery that has begun, since its leader has just been elected.
func newRecovery(failover time.Duration) *recovery {
	r := &recovery{failover: failover, missed: map[string]bool{}, steps: map[returnStep]bool{}}
	r.begin()
	return r
}

// begin is called when workers have a reason to look for a server.
func (r *recovery) begin() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastSign = time.Now()
	clear(r.steps)
}

// noteShut is called while no server takes workers. That time is not held against any of them.
func (r *recovery) noteShut() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastSign, r.shutAt = time.Now(), time.Now()
}

// prolong is called for a sign that workers still wait. It begins no recovery.
func (r *recovery) prolong() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.lastSign.IsZero() {
		r.lastSign = time.Now()
	}
}

// noteStep counts each step of a worker once, so that a worker that keeps coming and going prolongs nothing.
func (r *recovery) noteStep(step returnStep) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.lastSign.IsZero() && !r.steps[step] {
		r.steps[step] = true
		r.lastSign = time.Now()
	}
}

// timeLeft returns how long the recovery lasts without a further sign. That may be negative until endIfQuiet is called.
func (r *recovery) timeLeft() (left time.Duration, isOngoing bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failover - time.Since(r.lastSign), !r.lastSign.IsZero()
}

func (r *recovery) endIfQuiet() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.lastSign) >= r.failover {
		r.lastSign = time.Time{}
		clear(r.missed)
		clear(r.steps)
	}
}

// graceOf returns when to ask again about a worker that has lacked its lease since missed, or 0 if the worker is down.
// A worker that an operator has given up does not wait for a long queue.
func (r *recovery) graceOf(worker string, missed time.Time, isGivenUp bool) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.lastSign.IsZero() {
		return 0
	}

	r.missed[worker] = true
	limit, waited := minGraceLimit*r.failover, time.Since(missed)
	if !isGivenUp {
		waited = min(waited, time.Since(r.shutAt))
		others := time.Duration(len(r.missed) - 1)
		limit = min(limit+r.failover/workersPerGrace*others, maxGraceLimit*r.failover)
	}

	untilQuiet := max(r.failover-time.Since(r.lastSign), r.failover/100)
	return max(min(untilQuiet, limit-waited), 0)
}

// watchRecovery looks for the signs that no row shows, and ends a recovery that has had none.
func (r *nodeReconciler) watchRecovery(ctx context.Context, _ func(string)) error {
	term := r.env.Store.Stats().Term
	interval := r.failover / 20

	for pause := interval; retry.Sleep(ctx, pause); {
		// Workers leave a server that does not answer during an election of the store.
		if latest := r.env.Store.Stats().Term; latest != term {
			term = latest
			r.recovery.begin()
		}

		servers := r.census.serverStates()
		if len(servers) > 0 && !slices.Contains(servers, state.Up) {
			r.recovery.noteShut()
		}

		pause = interval
		if _, isOngoing := r.recovery.timeLeft(); !isOngoing {
			continue
		}

		if slices.Contains(servers, state.Starting) || r.keepsWorkersWaiting != nil && r.keepsWorkersWaiting(ctx) {
			r.recovery.prolong()
		}

		if left, _ := r.recovery.timeLeft(); left > 0 {
			pause = min(left, interval)
			continue
		}

		// A leader that is short of CPU has not seen the latest signs.
		if err := r.view.Nodes.WaitRevision(ctx, r.env.Store.Revision()); err != nil {
			return err
		}
		if err := r.census.reached.Wait(ctx, r.view.Nodes.Revision()); err != nil {
			return err
		}

		r.recovery.endIfQuiet()
	}

	return ctx.Err()
}
