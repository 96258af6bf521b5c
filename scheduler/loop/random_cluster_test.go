package loop_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

// simulation is a store with controllers, and a loop that schedules for it. The test's goroutine makes every write,
// also for the loop's calls, and lets the loop finish after each. So a seed fixes the order of events, and the oracle
// knows what each decision was based on.
type simulation struct {
	model
	t   *testing.T
	rng *rand.Rand
	log []string

	preempt      scheduler.Preemption
	isAtomic     bool // CommitBindings, instead of Bind
	hasSuccessor bool // evicted pods are replaced
	recovers     bool // a budget gets its allowance back once the victim is gone
	isFlaky      bool // Provide and Bind fail at any time, and budgets lag behind evictions
	isUnsure     bool // calls fail without saying whether they have written
	awaitsPods   bool // the loop has AwaitPods

	hasCurrentSnapshots bool // a watch that starts again is not late

	watched struct {
		nodes   watch.Set[scheduler.Node]
		pods    watch.Set[scheduler.Pod]
		gangs   watch.Set[scheduler.Gang]
		quotas  watch.Set[scheduler.Quota]
		budgets watch.Set[scheduler.Budget]
		claims  watch.Set[scheduler.Claim]
		volumes watch.Set[scheduler.Volume]
		classes watch.Set[scheduler.StorageClass]
	}
	state    *scheduler.State
	stopLoop func()
	oracle   promiseOracle

	serial          int             // for names
	hangs           map[string]bool // by node: its pods do not stop
	stopping        []stoppingPod   // earliest first
	lastActive      time.Time       // of the last write or call
	evictFailsTill  time.Time
	bindFailsTill   time.Time
	lateBudgets     []scheduler.Budget // stored, but not yet in the watch; oldest first
	lateTill        time.Time          // until then, the watches of pods and budgets deliver nothing
	lateEvents      []func()           // what they hold back
	doubted         map[string]string  // by pod: the node of its last Bind with an outcome unknown to the loop
	hasLostEviction bool               // a call of Evict was lost, which the loop can learn only from AwaitPods

	timesOutTill    map[string]time.Time // by pod: until then, its bindings get no response
	storageLateTill time.Time            // until then, the watches of storage do not show that a disk is bound
	lateStorage     []func()             // what they hold back
	unwrittenFor    []string             // the successors of drained pods whose budgets were not written

	called chan struct{}
	mu     sync.Mutex
	calls  []*loopCall
}

type stoppingPod struct {
	at   time.Time
	key  string
	then func() // once the pod is gone
}

// loopCall is a call of the loop that waits for its response. One of the first three fields is set,
// except for AwaitPods and a new snapshot.
type loopCall struct {
	volumes  []scheduler.VolumeChoice
	bindings []loop.Binding
	eviction loop.Eviction

	order  string
	result chan error
}

const awaitOrder, awaitStorageOrder = "4", "5"

var (
	errUnavailable = fmt.Errorf("the store is unavailable: %w", clusterparts.ErrNotWritten)
	errTimeout     = errors.New("no response")

	drainTaint = scheduler.Taint{Key: "node.kubernetes.io/unschedulable", Effect: scheduler.NoExecute}
)

func (s *simulation) notef(format string, args ...any) {
	s.log = append(s.log, time.Now().UTC().Format("15:04:05.0 ")+fmt.Sprintf(format, args...))
}

func (s *simulation) failf(format string, args ...any) {
	s.t.Helper()
	s.t.Fatalf("%s\n%s", fmt.Sprintf(format, args...), strings.Join(s.log, "\n"))
}

// restartLoop starts a loop with a new State.
func (s *simulation) restartLoop() {
	s.stopLoop()
	s.catchUp()
	s.catchUpStorage()
	s.hasLostEviction, s.unwrittenFor = false, nil
	s.notef("the loop starts")
	s.oracle.noteRestart()

	w := &s.watched
	s.state, _ = scheduler.New(scheduler.Config{})
	cfg := loop.Config{
		State: s.state, Preempt: s.preempt, Workers: 64,
		Nodes: w.nodes.Watch, Pods: catchUpAtRestart(s, w.pods.Watch, awaitOrder), Gangs: w.gangs.Watch,
		Quotas: w.quotas.Watch, Budgets: catchUpAtRestart(s, w.budgets.Watch, awaitOrder),
		CommitEviction: func(ctx context.Context, e loop.Eviction) error {
			return s.call(ctx, &loopCall{eviction: e, order: "3" + e.Pod.String()})
		},
	}

	bind := func(ctx context.Context, bindings []loop.Binding) error {
		return s.call(ctx, &loopCall{bindings: bindings, order: "2" + bindings[0].Pod.String()})
	}
	if s.isAtomic {
		cfg.CommitBindings = bind
	} else {
		cfg.Bind = func(ctx context.Context, to scheduler.Placement) error {
			return bind(ctx, []loop.Binding{{Placement: to}})
		}
	}

	if s.awaitsPods {
		cfg.AwaitPods = func(ctx context.Context) error { return s.call(ctx, &loopCall{order: awaitOrder}) }
	}
	if s.hasStorage {
		cfg.Claims, cfg.StorageClasses = w.claims.Watch, w.classes.Watch
		cfg.Volumes = catchUpAtRestart(s, w.volumes.Watch, awaitStorageOrder)
		cfg.Provide = func(ctx context.Context, choices []scheduler.VolumeChoice) error {
			return s.call(ctx, &loopCall{volumes: choices, order: "1" + choices[0].Claim})
		}
	}

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		if err := loop.Run(ctx, cfg); err != nil {
			s.t.Errorf("Run: %v", err)
		}
	})
	s.stopLoop = func() {
		cancel()
		running.Wait()
	}
	s.afterWrite()
}

// catchUpAtRestart has the late events delivered before a watch starts again, if snapshots are current.
func catchUpAtRestart[T any](s *simulation, w clusterparts.Watch[T], order string) clusterparts.Watch[T] {
	hasStarted := false
	return func(ctx context.Context) iter.Seq2[clusterparts.Event[T], error] {
		if hasStarted && s.hasCurrentSnapshots {
			_ = s.call(ctx, &loopCall{order: order}) // the watch reports the end of ctx
		}
		hasStarted = true
		return w(ctx)
	}
}

// call hands a call of the loop to the test's goroutine.
func (s *simulation) call(ctx context.Context, c *loopCall) error {
	c.result = make(chan error, 1)
	s.mu.Lock()
	s.calls = append(s.calls, c)
	s.mu.Unlock()
	chans.Signal(s.called)

	select {
	case err := <-c.result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *simulation) listCalls() []*loopCall {
	s.mu.Lock()
	defer s.mu.Unlock()
	slices.SortStableFunc(s.calls, func(a, b *loopCall) int { return cmp.Compare(a.order, b.order) })
	return slices.Clone(s.calls)
}

// awaitLoop lets the loop finish what it can do now, and has its decisions checked.
func (s *simulation) awaitLoop() {
	if s.state != nil {
		synctest.Wait()
		if !s.isUnsure { // otherwise the State is no guide to what the loop has decided
			s.oracle.checkDecisions()
		}
	}
}

func (s *simulation) afterWrite() {
	s.lastActive = time.Now()
	s.awaitLoop()
}

// serveCalls responds to the loop until it has no more calls.
func (s *simulation) serveCalls() {
	for served := 0; len(s.listCalls())+len(s.lateBudgets) > 0; served++ {
		if served > 500 {
			s.failf("promise 1: the loop makes calls without a pause")
		}

		if len(s.lateBudgets) > 0 && (len(s.listCalls()) == 0 || s.rng.Intn(2) == 0) {
			s.deliverBudget()
			continue
		}

		s.mu.Lock()
		c := s.calls[0]
		s.mu.Unlock()

		var err error
		switch {
		case c.order == awaitOrder:
			s.catchUp()
		case c.order == awaitStorageOrder:
			s.catchUpStorage()
		case c.bindings != nil && time.Now().Before(s.timesOutTill[c.order[1:]]), s.isUnsure && s.rng.Intn(3) == 0:
			err = s.loseCall(c)
		case s.isFlaky && c.eviction.Node == "" && s.rng.Intn(4) == 0:
			s.notef("the call for %s fails", c.order[1:])
			s.bindFailsTill = time.Now()
			err = errUnavailable
		case c.volumes != nil:
			s.provide(c.volumes)
		case c.bindings != nil:
			err = s.bind(c.bindings)
		default:
			err = s.evict(c.eviction)
		}

		s.mu.Lock()
		s.calls = slices.DeleteFunc(s.calls, func(o *loopCall) bool { return o == c })
		s.mu.Unlock()
		c.result <- err
		s.afterWrite()
	}
}

// loseCall loses the request or the response of a call.
func (s *simulation) loseCall(c *loopCall) error {
	isApplied := s.rng.Intn(2) == 0
	s.notef("the call for %s times out; it is applied: %v", c.order[1:], isApplied)
	switch {
	case c.volumes != nil && isApplied:
		s.provide(c.volumes)
	case c.eviction.Node != "" && (!isApplied || s.evict(c.eviction) != nil):
		s.hasLostEviction = true
	case c.bindings != nil && isApplied:
		_ = s.bind(c.bindings)
	}

	for _, b := range c.bindings {
		s.doubted[b.Pod.String()] = b.Node
	}
	return errTimeout
}

// deliver passes an event to its watch, unless that is late.
func (s *simulation) deliver(event func()) {
	s.lateEvents = append(s.lateEvents, event)
	if !time.Now().Before(s.lateTill) {
		s.catchUp()
	}
}

// catchUp delivers the late events.
func (s *simulation) catchUp() {
	for len(s.lateEvents) > 0 {
		s.lateEvents[0]()
		s.lateEvents = s.lateEvents[1:]
		s.afterWrite()
	}
}

func (s *simulation) catchUpStorage() {
	for len(s.lateStorage) > 0 {
		s.lateStorage[0]()
		s.lateStorage = s.lateStorage[1:]
		s.afterWrite()
	}
}

// runFor serves the loop and stops terminating pods, while time passes.
func (s *simulation) runFor(d time.Duration) {
	for end := time.Now().Add(d); ; {
		if !time.Now().Before(s.lateTill) {
			s.catchUp()
		}
		if !time.Now().Before(s.storageLateTill) {
			s.catchUpStorage()
		}
		s.serveCalls()
		next := end
		if len(s.stopping) > 0 && s.stopping[0].at.Before(end) {
			next = s.stopping[0].at
		}

		for _, till := range []time.Time{s.lateTill, s.storageLateTill} {
			if time.Now().Before(till) && till.Before(next) {
				next = till
			}
		}

		switch {
		case time.Now().Before(next):
			select {
			case <-s.called:
			case <-time.After(time.Until(next)):
			}
			s.awaitLoop()
		case next.Equal(end):
			return
		default:
			due := s.stopping[0]
			s.stopping = s.stopping[1:]
			s.deletePod(due.key)
			due.then()
		}
	}
}

func putRow[T clusterparts.Keyed](s *simulation, rows map[string]T, watched *watch.Set[T], v T) {
	rows[v.Key()] = v
	watched.Put(v.Key(), v, 0)
	s.afterWrite()
}

func deleteRow[T, W any](s *simulation, rows map[string]T, watched *watch.Set[W], key string) {
	delete(rows, key)
	watched.Delete(key, 0)
	s.afterWrite()
}

func (s *simulation) putPod(p scheduler.Pod) {
	s.pods[p.Key()] = &p
	s.deliver(func() { s.watched.pods.Put(p.Key(), p, 0) })
}

func (s *simulation) deletePod(key string) {
	s.notef("%s is gone", key)
	s.stopping = slices.DeleteFunc(s.stopping, func(p stoppingPod) bool { return p.key == key })
	delete(s.pods, key)
	s.deliver(func() { s.watched.pods.Delete(key, 0) })
}

func (s *simulation) newName(prefix string) string {
	s.serial++
	return fmt.Sprint(prefix, "-", s.serial)
}

func (s *simulation) provide(choices []scheduler.VolumeChoice) {
	for _, choice := range choices {
		if s.claims[choice.Claim].Volume != "" { // another pod of the claim came first
			continue
		}
		if owner := s.volumes[choice.Volume].Claim; owner != "" {
			s.failf("promise 5: %s gets the volume of %s", choice.Claim, owner)
		}

		after := s.withVolumes([]scheduler.VolumeChoice{choice})
		claim := after.claims[choice.Claim]
		s.notef("%s gets the volume %s", claim.Key(), claim.Volume)
		volume := after.volumes[claim.Volume]
		if choice.Volume == "" || !time.Now().Before(s.storageLateTill) {
			putRow(s, s.volumes, &s.watched.volumes, volume)
			putRow(s, s.claims, &s.watched.claims, claim)
			continue
		}

		s.volumes[volume.Name], s.claims[claim.Key()] = volume, claim
		s.lateStorage = append(s.lateStorage,
			func() { s.watched.volumes.Put(volume.Name, volume, 0) },
			func() { s.watched.claims.Put(claim.Key(), claim, 0) })
	}
}

func (s *simulation) bind(bindings []loop.Binding) error {
	if time.Now().Before(s.bindFailsTill) && s.rng.Intn(2) == 0 {
		s.notef("binding %s fails", bindings[0].Pod)
		s.oracle.noteChange()
		return errUnavailable
	}

	for _, b := range bindings {
		p := s.pods[b.Pod.String()]
		if p == nil {
			return loop.ErrOutdated
		}
		if err := b.Check(*p); err != nil && s.isAtomic {
			return err
		}
		if p.Node != "" { // as in the guide
			return nil
		}
	}

	for _, b := range bindings {
		p := placedOn(s.pods[b.Pod.String()], b.Node)
		p.Share.Device = b.Device
		s.notef("%s starts on %s", p.Key(), p.Node)
		s.oracle.checkBinding(p)
		if time.Now().Before(s.lateTill) { // the call will be repeated, perhaps for a pod that is pending again
			s.doubted[p.Key()] = p.Node
		}
		s.putPod(*p)
	}
	return nil
}

// evict does what Kubernetes' eviction API and its controllers do, but leaves the budgets' protection to the loop.
func (s *simulation) evict(e loop.Eviction) error {
	if err := e.Check(); err != nil {
		return err
	}
	if time.Now().Before(s.evictFailsTill) {
		return errUnavailable
	}

	if p := s.pods[e.Pod.String()]; p == nil || p.Node != e.Node {
		return loop.ErrOutdated
	}

	p := *s.pods[e.Pod.String()]
	s.notef("%s is evicted from %s: %s", p.Key(), p.Node, e.Why)
	if _, exists := s.nodes[p.Node]; !exists {
		s.oracle.noteChange()
		s.deletePod(p.Key())
		return nil
	}
	if p.Terminating {
		return nil
	}
	s.oracle.checkEviction(&p, e)

	// If the successor is ready before the budgets' controller runs, that has nothing to write.
	isUnwritten := e.Reason == loop.Drained && s.rng.Intn(2) == 0

	var charged []string
	for _, b := range inKeyOrder(s.budgets) {
		if covers(b, &p) && b.Allowed > 0 && !isUnwritten {
			charged = append(charged, b.Key())
			s.changeAllowance(b.Key(), -1, p.Name)
		}
	}

	// A pod with a claim or a gang is replaced once it is gone, as in a StatefulSet. Others are replaced immediately.
	successor := p
	successor.Name, successor.Node, successor.Share.Device = s.newName(p.Labels["app"]), "", 0
	if isUnwritten {
		s.unwrittenFor = append(s.unwrittenFor, successor.Key())
	}
	isStateful := len(p.Claims) > 0 || p.Gang != ""
	replace := func() {
		if s.hasSuccessor {
			s.notef("%s succeeds %s", successor.Key(), p.Name)
			s.putPod(successor)
		}
	}

	s.terminate(p, func() {
		if isStateful {
			replace()
		}
		for _, key := range charged {
			if s.recovers {
				s.changeAllowance(key, 1)
			}
		}
	})
	for _, key := range charged {
		s.changeAllowance(key, 0) // a terminating pod is no longer listed in Disrupted
	}
	if !isStateful {
		replace()
	}
	return nil
}

func (s *simulation) changeAllowance(key string, by int32, disrupted ...string) {
	b, exists := s.budgets[key]
	if !exists {
		return
	}

	b.Allowed += by
	b.Disrupted = disrupted
	s.budgets[key] = b
	s.lateBudgets = append(s.lateBudgets, b)
	if !s.isFlaky {
		s.deliverBudget()
	}
}

func (s *simulation) deliverBudget() {
	b := s.lateBudgets[0]
	s.lateBudgets = s.lateBudgets[1:]
	s.deliver(func() { s.watched.budgets.Put(b.Key(), b, 0) })
}

// terminate gives a pod its grace period, which never ends on a node that hangs.
func (s *simulation) terminate(p scheduler.Pod, then func()) {
	if !s.hangs[p.Node] {
		grace := pickOne(s.rng, 0, 2*time.Second, 30*time.Second, 30*time.Second)
		s.stopping = append(s.stopping, stoppingPod{time.Now().Add(grace), p.Key(), then})
		slices.SortStableFunc(s.stopping, func(a, b stoppingPod) int { return a.at.Compare(b.at) })
	}

	p.Terminating = true
	s.putPod(p)
}

// hasStuckPods reports whether a terminating pod will never stop.
func (s *simulation) hasStuckPods() bool { return s.count(isTerminating) > len(s.stopping) }
