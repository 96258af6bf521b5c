// Package loop runs a scheduler as a control loop. The loop feeds watches of nodes and pods into a [scheduler.State]
// and a [scheduler.Queue], and calls the user's functions to bind and evict pods.
//
// Only one loop may run for a set of nodes. For a table of a raftstore, call Schedule of package cluster/glue within
// Store.Lead. It supplies the functions, and checks each decision in the transaction that stores it.
//
// For another store, call [Run]. Set Config.Evict too, or the pods of a lost node stay bound to it.
package loop

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Run schedules pods until ctx is done, and then returns nil, or until a watch fails, and then returns its error.
// Nothing is planned or evicted before all watches are synced. Nodes and bound pods count as far as they are valid, and
// their ignored fields are logged. Any other invalid object is rejected, counted and logged; its last valid value stays
// and the loop continues. Run leaves no goroutine behind. For an invalid Config the error joins a
// [*clusterparts.FieldError] for each field.
func Run(ctx context.Context, cfg Config) error {
	l, err := newLoop(cfg)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	l.awaitedAt <- time.Time{}
	var followErr error
	l.wg.Go(func() {
		followErr = clusterparts.Follow(ctx, l.markInputsSynced, l.watchedInputs()...)
		cancel(followErr)
	})

	if cfg.Pending != nil {
		l.wg.Go(func() { l.runPendingReporter(ctx) })
	}

	l.runScheduler(ctx)
	l.wg.Wait()
	return followErr
}

// loop is the state of one call of Run.
type loop struct {
	cfg            Config
	state          *scheduler.State
	wake           chan struct{}  // signals that something has changed
	diagnosesReady chan struct{}  // signals that unreported is not empty
	workerSlots    chan struct{}  // semaphore for calls of Bind and Evict
	awaitedAt      chan time.Time // when the last successful call of AwaitPods began; empty during a call
	wg             sync.WaitGroup

	// Used only by the watch handlers, which Follow calls one at a time.
	rejections *validation.Rejections
	taints     map[string][]scheduler.Taint // by node, with Added filled in
	unread     *validation.Rejections       // objects that count with some fields left out
	names      schedulerNames

	mu           sync.Mutex
	synced       bool
	queue        *scheduler.Queue
	seen         map[scheduler.PodRef]scheduler.Pod   // the last observed value of each pod without a node
	assumed      map[scheduler.PodRef]*assumption     // placements that the Pods watch has not confirmed
	unsettled    map[string]*bindCall                 // the calls that have such placements, by their key in repeats
	heldMembers  map[string]map[scheduler.PodRef]bool // by gang: the members that wait for such a call
	repeats      agenda
	disturbances uint64                                // counts the changes that can make an assumed pod unfit
	evicting     map[scheduler.PodRef]*evictionAttempt // the latest call of Evict for each pod that has not moved
	unprovided   map[string]scheduler.VolumeChoice     // by claim: bindings that Provide has yet to make
	victims      map[scheduler.PodRef]victim
	gangMins     map[string]int                           // by key
	missingSince map[string]time.Time                     // by name of a missing node that still has pods
	presentNodes map[string]bool                          // in the watch, even if rejected
	agenda       agenda                                   // of the nodes whose pods may have to be evicted
	calls        int                                      // calls of Bind and Evict, running or waiting for a slot
	unreported   map[scheduler.PodRef]scheduler.Diagnosis // diagnoses waiting for Config.Pending

	budgets        map[string]*budgetAccount        // by key
	disruptions    map[scheduler.PodRef]*disruption // of the pods that have not left
	waitingDrains  map[string]scheduler.PodRef      // by node: the first pod that waits for a budget
	budgetExpiries agenda                           // of the budgets with a charge that expires

	unseenStorage map[storageKey]bool         // planned, but not yet bound in its watch
	volumes       map[string]scheduler.Volume // by name: the last valid value in the watch
	offers        map[string]volumeOffer      // by volume: calls that are under way, or have ended within ConfirmWithin
}

func newLoop(cfg Config) (*loop, error) {
	err := cfg.defaultAndValidate()
	state, stateErr := scheduler.New(cfg.Scheduler)

	queue, queueErr := scheduler.NewQueue(cfg.Queue)
	if stateErr != nil || queueErr != nil {
		err = errors.Join(err, stateErr, queueErr)
	}
	if err != nil {
		return nil, err
	}
	if cfg.State != nil {
		state = cfg.State
	}
	if cfg.Claims != nil {
		state.RequireClaims()
	}

	return &loop{
		cfg:         cfg,
		state:       state,
		queue:       queue,
		wake:        make(chan struct{}, 1),
		workerSlots: make(chan struct{}, cfg.Workers),
		rejections: validation.NewRejections(cfg.Logger,
			"scheduler: invalid object rejected, keeping its last valid version"),
		taints:         map[string][]scheduler.Taint{},
		awaitedAt:      make(chan time.Time, 1),
		repeats:        agenda{nextFor: map[string]time.Time{}},
		unsettled:      map[string]*bindCall{},
		heldMembers:    map[string]map[scheduler.PodRef]bool{},
		disruptions:    map[scheduler.PodRef]*disruption{},
		waitingDrains:  map[string]scheduler.PodRef{},
		unprovided:     map[string]scheduler.VolumeChoice{},
		diagnosesReady: make(chan struct{}, 1),
		unreported:     map[scheduler.PodRef]scheduler.Diagnosis{},
		seen:           map[scheduler.PodRef]scheduler.Pod{},
		assumed:        map[scheduler.PodRef]*assumption{},
		evicting:       map[scheduler.PodRef]*evictionAttempt{},
		victims:        map[scheduler.PodRef]victim{},
		gangMins:       map[string]int{},
		missingSince:   map[string]time.Time{},
		agenda:         agenda{nextFor: map[string]time.Time{}},
		budgets:        map[string]*budgetAccount{},
		budgetExpiries: agenda{nextFor: map[string]time.Time{}},
		presentNodes:   map[string]bool{},
		unread:         validation.NewRejections(cfg.Logger, "scheduler: object counts without some of its fields"),
		names:          newSchedulerNames(cfg.SchedulerNames, state.Profiles(), cfg.Logger),

		unseenStorage: map[storageKey]bool{},
		volumes:       map[string]scheduler.Volume{},
		offers:        map[string]volumeOffer{},
	}, nil
}

func (l *loop) wakeScheduler() { chans.Signal(l.wake) }

// runScheduler plans and binds until ctx is done.
func (l *loop) runScheduler(ctx context.Context) {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()

	for ctx.Err() == nil {
		again, after := l.scheduleOnce(ctx)
		if again {
			continue
		}

		timer.Reset(after)
		select {
		case <-l.wake:
		case <-timer.C:
		case <-ctx.Done():
		}
	}
}

// scheduleOnce runs one scheduling cycle. again means that more work may be ready now. Otherwise the loop can sleep for
// after, unless something changes.
func (l *loop) scheduleOnce(ctx context.Context) (again bool, after time.Duration) {
	l.mu.Lock()
	now := time.Now()
	if !l.synced {
		l.mu.Unlock()
		return false, time.Hour
	}

	l.expireCharges(now)
	l.queue.Event(l.state.Changed())
	l.releaseReservations(now)
	evictions := l.collectEvictions(now)
	calls, more, err := l.planBatch(now)
	l.repeatCalls(ctx, now) // last, so that failing calls hold up no other pods
	after = l.timeUntilNextWork(now)
	l.mu.Unlock()

	if err != nil {
		l.cfg.Logger.Error("plan not committed", "error", err)
	}

	for _, p := range evictions {
		l.startWorker(ctx, func() { l.evictPod(ctx, p) })
	}

	for _, call := range calls {
		l.startWorker(ctx, func() { l.bindPods(ctx, call, call.binds) })
	}

	return more, after
}

// runPendingReporter calls Config.Pending until ctx is done.
func (l *loop) runPendingReporter(ctx context.Context) {
	for {
		select {
		case <-l.diagnosesReady:
		case <-ctx.Done():
			return
		}

		l.mu.Lock()
		refs := slices.Collect(maps.Keys(l.unreported))
		l.mu.Unlock()

		for _, ref := range refs {
			l.mu.Lock()
			why, still := l.unreported[ref] // it may have been replaced or removed by now
			delete(l.unreported, ref)
			l.mu.Unlock()

			if ctx.Err() != nil {
				return
			}
			if still {
				l.cfg.Pending(ref, why)
			}
		}
	}
}

// startWorker runs f in a goroutine once a slot is free. The caller has already incremented calls.
func (l *loop) startWorker(ctx context.Context, f func()) {
	l.wg.Go(func() {
		select {
		case l.workerSlots <- struct{}{}:
			f()
			<-l.workerSlots
		case <-ctx.Done():
		}

		l.mu.Lock()
		l.calls--
		l.mu.Unlock()

		l.wakeScheduler()
	})
}

// afterWatch calls f under mu once the Pods watch has shown the outcome of all calls that had ended at a time. One call
// of AwaitPods serves all who wait.
func (l *loop) afterWatch(ctx context.Context, ended time.Time, f func()) {
	awaitedAt := <-l.awaitedAt
	for !awaitedAt.After(ended) && ctx.Err() == nil {
		began := time.Now()
		if err := l.cfg.AwaitPods(ctx); err == nil {
			awaitedAt = began
		} else if ctx.Err() == nil {
			l.cfg.Logger.Warn("pods not awaited", "error", err)
			retry.Sleep(ctx, retryDelay)
		}
	}
	l.awaitedAt <- awaitedAt

	if ctx.Err() == nil {
		l.mu.Lock()
		f()
		l.mu.Unlock()
		l.wakeScheduler()
	}
}

// timeUntilNextWork returns how long the loop can sleep if nothing changes. The caller holds mu.
func (l *loop) timeUntilNextWork(now time.Time) time.Duration {
	next := now.Add(time.Hour)
	sooner := func(t time.Time) {
		if !t.IsZero() && t.Before(next) {
			next = t
		}
	}

	sooner(l.budgetExpiries.next().at)
	if l.calls < l.cfg.Batch { // otherwise a finishing worker wakes the loop
		at, _ := l.queue.NextWake(now)
		sooner(at)
		sooner(l.agenda.next().at)
		sooner(l.repeats.next().at)
	}
	return max(next.Sub(now), 0)
}
