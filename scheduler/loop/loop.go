// Package loop runs a scheduler as a control loop. The loop feeds watches of nodes and pods into a [scheduler.State]
// and a [scheduler.Queue], and calls the user's functions to bind and evict pods.
//
// Only one loop may run for a set of nodes. For a table of a raftstore, call Schedule of package cluster/glue within
// Store.Lead. It supplies the functions, and checks each decision in the transaction that stores it.
//
// For another store, call [Run]. Set Config.Evict too, or the pods of a lost node stay bound to it.
package loop

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Run schedules pods until ctx is done, and then returns nil, or until a watch fails, and then returns its error.
// Nothing is planned or evicted before all watches are synced. Nodes and bound pods count as far as they are valid, and
// their ignored fields are logged. Any other invalid object is rejected, counted and logged; its last valid value stays
// and the loop continues. Run leaves no goroutine behind. For an invalid Config the error joins a
// [*clusterparts.FieldError] for each field.
func Run(ctx context.Context, cfg Config) error {
	l, err := newLoop(ctx, cfg)
	if err != nil {
		return err
	}

	l.followInputs()
	for l.ctx.Err() == nil {
		select {
		case <-time.After(l.scheduleOnce()):
		case <-l.wake:
		case <-l.ctx.Done():
		}
	}
	l.wg.Wait()

	if ctx.Err() != nil {
		return nil
	}
	return context.Cause(l.ctx)
}

// loop is the state of one call of Run.
type loop struct {
	ctx         context.Context
	fail        context.CancelCauseFunc
	cfg         Config
	state       *scheduler.State
	wake        chan struct{} // signals that something has changed
	workerSlots chan struct{} // semaphore for calls of Bind and Evict
	wg          sync.WaitGroup

	podsBarrier, budgetsBarrier, volumesBarrier *barrier

	mu           sync.Mutex
	unsynced     int // counts the watches that have not sent their first snapshot
	rejections   *validation.Rejections
	unread       *validation.Rejections // objects that count with some fields left out
	otherNames   map[string]bool        // of other schedulers, once they are logged
	queue        *scheduler.Queue
	seen         map[scheduler.PodRef]scheduler.Pod    // the last observed value of each pod without a node
	assumed      map[scheduler.PodRef]*assumption      // placements that the Pods watch has not confirmed
	heldMembers  map[string]map[scheduler.PodRef]bool  // by gang: the members that wait for such a placement
	followUps    agenda                                // of calls whose outcome no watch has shown yet
	disturbances uint64                                // counts the changes that can make an assumed pod unfit
	evicting     map[scheduler.PodRef]*evictionAttempt // the latest call of Evict for each pod that has not moved
	victims      map[scheduler.PodRef]victim
	gangMins     map[string]int                           // by key
	missingSince map[string]time.Time                     // by name of a missing node that still has pods
	presentNodes map[string]bool                          // in the watch, even if rejected
	visits       agenda                                   // of the nodes whose pods may have to be evicted
	nextVisit    map[string]time.Time                     // by node; its other visits are outdated
	calls        int                                      // calls of Bind and Evict, running or waiting for a slot
	unreported   map[scheduler.PodRef]scheduler.Diagnosis // diagnoses waiting for Config.Pending
	isReporting  bool                                     // a goroutine passes them on

	budgets       map[string]*budgetAccount        // by key
	disruptions   map[scheduler.PodRef]*disruption // of the pods that have not left
	waitingDrains map[string]scheduler.PodRef      // by node: the first pod that waits for a budget

	choices   map[string]*claimChoice     // by claim, until its watch shows it bound
	available map[string]scheduler.Volume // by name: the volumes without a claim in their watch
	offers    map[string]volumeOffer      // by volume
}

func newLoop(ctx context.Context, cfg Config) (*loop, error) {
	err := cfg.defaultAndValidate()
	state, stateErr := scheduler.New(cfg.Scheduler)

	queue, queueErr := scheduler.NewQueue(cfg.Queue)
	if err := errors.Join(err, stateErr, queueErr); err != nil {
		return nil, err
	}

	state = cmp.Or(cfg.State, state)
	if cfg.Claims != nil {
		state.RequireClaims()
	}

	if len(cfg.SchedulerNames) == 0 {
		cfg.SchedulerNames = append([]string{scheduler.DefaultSchedulerName}, state.Profiles()...)
	}

	ctx, fail := context.WithCancelCause(ctx)
	return &loop{
		ctx:         ctx,
		fail:        fail,
		cfg:         cfg,
		state:       state,
		queue:       queue,
		wake:        make(chan struct{}, 1),
		workerSlots: make(chan struct{}, cfg.Workers),
		rejections: validation.NewRejections(cfg.Logger,
			"scheduler: invalid object rejected, keeping its last valid version"),
		heldMembers:   map[string]map[scheduler.PodRef]bool{},
		disruptions:   map[scheduler.PodRef]*disruption{},
		waitingDrains: map[string]scheduler.PodRef{},
		unreported:    map[scheduler.PodRef]scheduler.Diagnosis{},
		seen:          map[scheduler.PodRef]scheduler.Pod{},
		assumed:       map[scheduler.PodRef]*assumption{},
		evicting:      map[scheduler.PodRef]*evictionAttempt{},
		victims:       map[scheduler.PodRef]victim{},
		gangMins:      map[string]int{},
		missingSince:  map[string]time.Time{},
		nextVisit:     map[string]time.Time{},
		budgets:       map[string]*budgetAccount{},
		presentNodes:  map[string]bool{},
		unread:        validation.NewRejections(cfg.Logger, "scheduler: object counts without some of its fields"),
		otherNames:    map[string]bool{},

		choices:   map[string]*claimChoice{},
		available: map[string]scheduler.Volume{},
		offers:    map[string]volumeOffer{},
	}, nil
}

// scheduleOnce runs one scheduling cycle, and returns how long the loop can sleep if nothing changes.
func (l *loop) scheduleOnce() (idle time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if l.unsynced > 0 {
		return time.Hour
	}

	l.releaseReservations(now)
	l.queue.Event(l.state.Changed())
	l.runDueTasks(&l.visits, now)
	l.planBatch(now)
	l.runDueTasks(&l.followUps, now) // last, so that failing calls hold up no other pods
	l.queue.Event(l.state.Changed()) // the new bindings may satisfy the affinity of waiting pods

	idle = time.Hour
	if l.calls >= l.cfg.Batch { // a finishing worker wakes the loop
		return idle
	}
	if at, _ := l.queue.NextWake(now); !at.IsZero() {
		idle = min(idle, at.Sub(now))
	}
	for _, tasks := range [][]task{l.visits.tasks, l.followUps.tasks} {
		if len(tasks) > 0 {
			idle = min(idle, tasks[0].at.Sub(now))
		}
	}
	return idle
}

// reportPending calls Config.Pending until no diagnosis waits, or the loop has ended.
func (l *loop) reportPending() {
	l.mu.Lock()
	for len(l.unreported) > 0 {
		for ref, why := range l.unreported {
			delete(l.unreported, ref)
			l.mu.Unlock()
			if l.ctx.Err() != nil {
				return
			}
			l.cfg.Pending(ref, why)
			l.mu.Lock()
		}
	}
	l.isReporting = false
	l.mu.Unlock()
}

// startCall makes a call in a goroutine once a slot is free, and passes its result to finish under mu, unless the loop
// has ended. The caller holds mu.
func (l *loop) startCall(call func() error, finish func(error)) {
	l.calls++
	l.wg.Go(func() {
		select {
		case l.workerSlots <- struct{}{}:
		case <-l.ctx.Done():
			return
		}
		err := call()
		<-l.workerSlots

		l.mu.Lock()
		defer l.endChange()
		l.calls--
		if l.ctx.Err() == nil {
			finish(err)
		}
	})
}

// endChange passes the State's changes to the queue, unlocks mu, and wakes the scheduler.
func (l *loop) endChange() {
	l.queue.Event(l.state.Changed())
	l.mu.Unlock()
	chans.Signal(l.wake)
}
