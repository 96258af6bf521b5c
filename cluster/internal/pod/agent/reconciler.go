package agent

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// reconciler takes the pods that have one key through their lives on this node, one placement after the other. What it
// is to do follows from the pod's row and the node's lease each time it looks, so no event can be missed.
//
// Its own goroutine ends when the pod runs, since its stack would be a large part of what a pod costs the node. When
// there is something to do again, another one takes its place: see attemptRun.
type reconciler struct {
	agent   *Agent
	log     *slog.Logger
	key     string
	changed chan struct{} // the row or the lease
	done    chan struct{}
	resumed chan struct{} // closed when no pod of an earlier node process is waiting for its call of Run
	holding chan struct{} // signalled when the pod has finished, and the reconciler stays only for its files
	stuck   chan struct{} // signalled when undoing a step hangs, or has failed for longer than a lease

	// Only the reconciler's own goroutine uses these, until done is closed.
	record       *workload.Pod // what is in the pod's directory; nil: there is none
	mayRun       bool          // the recorded pod may be running without a call of Run
	link         *netns.NS     // nil unless the pod has a namespace
	undoneBefore undoTime      // the steps of this placement with an earlier time have been undone
	gaveUp       bool          // the agent has stopped while undoing a step was stuck
	attempts     attempts

	eviction  atomic.Pointer[eviction]  // set under mu
	rejection atomic.Pointer[rejection] // of the present placement
	sighting  atomic.Pointer[sighting]
	filesRun  atomic.Pointer[podrun.Run] // see offerFiles
	filesErr  atomic.Pointer[error]      // why there is no filesRun, while files are on offer

	mu         sync.Mutex
	pod        *workload.Pod      // the placement that is being worked on; nil between two
	leftover   *workload.Pod      // of an earlier node process, until the first placement begins
	status     workload.PodStatus // as this node knows it; the row follows
	reporting  bool               // a goroutine is writing the status
	reported   bool               // and neither that nor the row has changed since it last did
	debug      map[string]*group  // those of Pod.Debug that run
	deadline   *time.Timer        // nil unless the pod has one
	run        *podrun.Run
	podCgroup  string // as the last run that has ended named it
	group      *group // nil unless the run has one
	resizing   resizing
	wakePauser chan struct{} // nil unless the goroutine of followPause runs
	interrupt  func()        // ends the present wait if the pod is not to run; nil if there is none
}

func newReconciler(a *Agent, key string, record *workload.Pod) *reconciler {
	rc := &reconciler{
		agent:    a,
		log:      a.cfg.Logger,
		key:      key,
		changed:  make(chan struct{}, 1),
		done:     make(chan struct{}),
		resumed:  make(chan struct{}),
		holding:  make(chan struct{}, 1),
		stuck:    make(chan struct{}, 1),
		record:   record,
		leftover: record,
		mayRun:   record != nil && !record.Finished(),
	}
	if !rc.mayRun {
		close(rc.resumed)
	}

	return rc
}

// verdict is what a placement is to do now.
type verdict int

const (
	keepRunning verdict = iota
	suspend             // it has AtMostOne and the node has no lease: it must not run, but stays placed here
	stopInOrder         // its row says Stop
	stopMoved           // the placement has ended in the store
	evicted             // the node is short of room, and it is the cause
	overdue             // it is past its Deadline
	awaitServer         // it may be running on the machine that this one is a copy of
	halted              // it is to stop in good order, but stays placed here: see Agent.Halt
	rejected            // the node does not take it
)

// endsRuns reports whether the pod will not run again in this placement.
func (v verdict) endsRuns() bool {
	return v == stopInOrder || v == stopMoved || v == evicted || v == overdue || v == rejected
}

func (rc *reconciler) judgePlacement(p *workload.Pod) verdict {
	switch row, here := rc.agent.pods.Get(rc.key); {
	case !here || row.Value.Status.Placement != p.Status.Placement:
		return stopMoved
	case rc.agent.halted.has(p) && !row.Value.Finished():
		return halted
	case row.Value.Status.Stop != "":
		return stopInOrder
	case rc.isEvicted(p):
		return evicted
	case rc.rejection.Load() != nil:
		return rejected
	case row.Value.Deadline > 0 && rc.timeLeft(row.Value) <= 0:
		return overdue
	case p.AtMostOne && rc.agent.cfg.LeaseEnd().IsZero():
		return suspend
	case p.WaitsForNode() && rc.agent.mayBeCopy.Load():
		return awaitServer
	}

	return keepRunning
}

// mustDieNow reports whether another copy of a pod with AtMostOne may be about to start, or the node needs the pod's
// room.
func (rc *reconciler) mustDieNow(p *workload.Pod) bool {
	return rc.isEvicted(p) || p.AtMostOne && (rc.agent.cfg.LeaseEnd().IsZero() || rc.judgePlacement(p) == stopMoved)
}

func (rc *reconciler) reconsider() {
	chans.Signal(rc.changed)
	rc.mu.Lock()
	rc.watchDeadline()
	interrupt := rc.interrupt
	rc.mu.Unlock()
	if interrupt != nil {
		interrupt()
	}
	rc.changeStatus(func(*workload.PodStatus) {})
	rc.followResize()
	rc.followPause()
	rc.followTake()
}

// whileVerdict returns a context that ends when the verdict on p is another one, a pod that is to run is amended, or
// the agent stops.
func (rc *reconciler) whileVerdict(p *workload.Pod, v verdict) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(rc.agent.ctx)
	rc.cancelAtOtherVerdict(p, v, cancel)
	return ctx, cancel
}

func (rc *reconciler) cancelAtOtherVerdict(p *workload.Pod, v verdict, cancel func()) {
	amended := rc.amendments()
	check := func() {
		if rc.judgePlacement(p) != v || v == keepRunning && rc.amendments() != amended {
			cancel()
		}
	}

	rc.mu.Lock()
	rc.interrupt = check
	rc.mu.Unlock()

	check()
}

// currentPod returns the pod that may run under this reconciler, or nil.
func (rc *reconciler) currentPod() *workload.Pod {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	return cmp.Or(rc.pod, rc.leftover)
}

// endsWithNode reports whether the pod is known to be unable to outlive the node process, or does not run at present.
func (rc *reconciler) endsWithNode() bool {
	rc.mu.Lock()
	p, run := rc.pod, rc.run
	rc.mu.Unlock()

	switch {
	case rc.agent.halted.has(p), rc.keepsFiles(rc.currentPod()): // it waits for the next node process
		return false
	case p == nil || p.AtMostOne || p.Status.Stop != "":
		return true
	case run == nil: // one that has not been resumed yet, as when a step fails, may well be running
		return chans.IsClosed(rc.resumed) && !rc.agent.keepsWhileIdle(p)
	}

	return !run.MayDetach()
}

// hasWork is false if the node has nothing of the pod, or only the directory of one that has finished.
func (rc *reconciler) hasWork() bool {
	row, here := rc.agent.pods.Get(rc.key)
	if rc.record != nil && (!here || rc.record.Status.Placement != row.Value.Status.Placement) {
		return true
	}
	if !here {
		return false
	}

	p := row.Value
	if p.Status.Held && p.Status.Placement == 0 { // only its row is left
		return false
	}

	return !p.Finished() || rc.keepsFiles(rc.record) || p.Status.Stop == workload.Move ||
		p.Status.Stop == workload.Delete && p.Origin.Kind != workload.Job
}

// begin is work for a new reconciler. A pod that has finished under an earlier version of the program still has its
// volumes.
func (rc *reconciler) begin() {
	rc.awaitPresentRow()
	rc.noteCluster()

	row, here := rc.agent.pods.Get(rc.key)
	if here && row.Value.Finished() && rc.record != nil && rc.record.Finished() && !rc.record.KeepFiles {
		rc.removeVolumes()
	}

	rc.work()
}

func (rc *reconciler) work() {
	for !rc.agent.retireReconciler(rc) {
		row, here := rc.agent.pods.Get(rc.key)
		isOver := rc.record != nil && (!here || rc.record.Status.Placement != row.Value.Status.Placement)
		switch {
		case isOver && !rc.keepsFiles(rc.record):
			rc.beginPlacement(rc.record)
			rc.clearPlacement(rc.record)
		case here:
			if isOver && !rc.passFilesOn() {
				break
			}

			rc.beginPlacement(row.Value)
			rc.failIfFilesLost(row.Value)
			rc.followResize()
			rc.followPause()
			if rc.followPlacement(row.Value) {
				return
			}
		}

		rc.beginPlacement(nil)
	}

	if rc.record != nil && !rc.mayRun { // the node stops, and the next run makes them again
		rc.agent.cfg.Files.Release(rc.record)
	}

	rc.closeLink()
	close(rc.done)
	rc.agent.wg.Done()
}

func (rc *reconciler) beginPlacement(p *workload.Pod) {
	var status workload.PodStatus
	if p != nil {
		status = rc.recallPause(withoutGates(p.Status))
	}

	rc.mu.Lock()
	defer rc.mu.Unlock()
	rc.forgetEviction()
	rc.rejection.Store(nil)
	rc.attempts = attempts{}
	rc.resizing.record, rc.resizing.restart = nil, nil
	rc.pod, rc.leftover, rc.interrupt, rc.podCgroup = p, nil, nil, ""
	if p != nil {
		rc.status, rc.undoneBefore, rc.attempts.backoff = status, whenStopped, restartBackoff(p)
		rc.sighting.Store(&sighting{placement: p.Status.Placement, at: time.Now()})
	}
	rc.watchDeadline()
}

// followPlacement runs a pod again and again as its Restart says, until it has finished, its placement is over, or the
// agent stops. If it reports that it has handed over, the caller is no longer the reconciler's own goroutine.
func (rc *reconciler) followPlacement(p *workload.Pod) (handedOver bool) {
	for rc.agent.ctx.Err() == nil {
		switch v := rc.judgePlacement(p); {
		case v == stopMoved:
			rc.clearPlacement(p)
			return false
		case rc.hasFinished(p) && p.KeepFiles:
			rc.holdFiles(p)
			return false
		case rc.hasFinished(p):
			rc.finishPlacement(p)
			return false
		case v == stopInOrder:
			rc.stopLeftover(p)
			if rc.recordKeptStop(p) || rc.recordFailure() {
				continue
			}
			rc.releasePlacement(p)
			return false
		case v == evicted:
			rc.obeyEviction(p)
			continue
		case v == overdue:
			rc.failOverdue(p)
			continue
		case v == rejected:
			rc.failRejected(p)
			continue
		case v == suspend, v == halted:
			rc.stopLeftover(p)
			ctx, cancel := rc.whileVerdict(p, v)
			<-ctx.Done()
			cancel()
			continue
		case v == awaitServer:
			rc.log.Warn("pod waits for a server, since the machine has a new address and may be a copy", "pod", rc.key)
			ctx, cancel := rc.whileVerdict(p, awaitServer)
			<-ctx.Done()
			cancel()
			continue
		}

		if rc.attemptRun(p) {
			return true
		}
	}

	return false
}

func (rc *reconciler) hasFinished(p *workload.Pod) bool {
	return p.Finished() || rc.record != nil && rc.record.Finished()
}

// attemptRun prepares the pod and starts it, or backs off if it cannot. Its result is that of followPlacement.
func (rc *reconciler) attemptRun(p *workload.Pod) (handedOver bool) {
	ctx, cancel := rc.whileVerdict(p, keepRunning)
	began, isFirst := time.Now(), rc.record == nil
	r, err := rc.prepare(ctx, p)
	if err != nil {
		if ctx.Err() == nil {
			rc.log.Warn("pod cannot start", "pod", rc.key, "error", err)
			rc.noteRejection(p, err)
		}
		rc.backOff(ctx, p, began)
		cancel()
		return false
	}

	r, call := bindRunner(rc.agent.cfg.Run, *r)
	if isFirst {
		p = rc.keepOneCopy(r)
		rc.cancelAtOtherVerdict(p, keepRunning, cancel)
	}

	s := rc.beginRun(p, r, call, func(exit *workload.Exit, refusal error) {
		if refusal != nil {
			rc.reportRefusal(refusal)
			rc.noteRejection(p, refusal)
		}
		if refusal != nil || exit != nil && rc.noteExit(p, exit) {
			rc.backOff(ctx, p, began)
		}

		cancel()
		if !rc.followPlacement(p) {
			rc.beginPlacement(nil)
			rc.work()
		}
	})

	context.AfterFunc(ctx, s.wake)
	return true
}

// keepOneCopy lets a new record stand for the placement, and returns it. It is the runner's copy too, unless a step has
// changed that. Each copy takes nearly 2 kB, and none is modified from here on.
func (rc *reconciler) keepOneCopy(r *runner.Running) *workload.Pod {
	if reflect.DeepEqual(rc.record, &r.Pod) {
		rc.record = &r.Pod
	}
	rc.mu.Lock()
	defer rc.mu.Unlock()
	rc.pod = rc.record
	return rc.pod
}

func (rc *reconciler) backOff(ctx context.Context, p *workload.Pod, attemptBegan time.Time) {
	if time.Since(attemptBegan) > forgetRestartsAfter {
		rc.attempts.backoff.Reset()
	}

	withdraw := rc.offerFiles(p)
	defer withdraw()

	rc.pauseOrMove(ctx, p, nextPause(&rc.attempts.backoff, rc.attempts.backsOff))
}

// noteExit reports whether the pod is to be restarted.
func (rc *reconciler) noteExit(p *workload.Pod, exit *workload.Exit) bool {
	phase := workload.Running
	switch {
	case isFinal(exit) && exit.Code == 0:
		phase = workload.Succeeded
	case isFinal(exit):
		phase = workload.Failed
	default:
		rc.agent.restarts.Add(1)
		rc.changeStatus(func(s *workload.PodStatus) {
			s.Phase, s.Ready, s.Exit, s.Restarts = phase, false, exit, s.Restarts+1
			s.Cause, s.Message = describeRestart(exit)
			s.Started, s.Reason, s.AwaitsStartup = time.Time{}, "", false
		})
		rc.tellRestart(p, p.MainName(), exit, rc.currentStatus().Restarts)
		return true
	}

	rc.recordEnd(phase, exit)
	return false
}

// recordEnd comes before the row is written: if the node process dies between the two, the work is still not done
// twice.
func (rc *reconciler) recordEnd(phase workload.Phase, exit *workload.Exit) {
	finished := *rc.record
	finished.Status.Phase, finished.Status.Exit = phase, exit
	finished.Status.Evicted = rc.currentStatus().Evicted
	if err := rc.agent.cfg.Dirs.Record(&finished); err != nil {
		rc.log.Warn("the end of a pod is not recorded", "pod", rc.key, "error", err)
	}
	rc.record = &finished
}

// awaitRow waits until the pod's row satisfies a condition or is gone, and returns its revision.
func (rc *reconciler) awaitRow(ctx context.Context, holds func(*workload.Pod) bool) (uint64, error) {
	for {
		if row, here := rc.agent.pods.Get(rc.key); !here || holds(row.Value) {
			return row.Revision, nil
		}
		select {
		case <-rc.changed:
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
}

// stopLeftover stops a pod that an earlier node process may have left running.
func (rc *reconciler) stopLeftover(p *workload.Pod) {
	if !rc.mayRun {
		return
	}

	if rc.judgePlacement(p) == stopInOrder && !rc.mustDieNow(p) {
		ctx, cancel := rc.whileVerdict(p, stopInOrder)
		rc.awaitWithdrawal(ctx, p, p.StopDelay)
		cancel()
	}

	r := rc.describe(p)
	if err := rc.connect(context.Background(), r); err != nil {
		rc.log.Warn("pod is stopped without its namespace", "pod", rc.key, "error", err)
	}

	r, call := bindRunner(rc.agent.cfg.Run, *r)
	stopped := make(chan struct{})
	rc.beginRun(p, r, call, func(*workload.Exit, error) { close(stopped) }).wake() // it starts nothing
	<-stopped
}

// finishPlacement reports a pod that will not run again, and frees its volumes. Its directory, with the log, stays
// until its row goes.
func (rc *reconciler) finishPlacement(p *workload.Pod) {
	if !p.Finished() {
		if !rc.undo(p, whenStopped) {
			return
		}

		rc.removeVolumes()
		if !rc.reportEnd(p) {
			return
		}
	}

	if rc.judgePlacement(p) == stopInOrder {
		rc.releasePlacement(p)
	}
}

// reportEnd gives the row the recorded end, and then frees the pod's addresses. It fails only when the agent stops.
func (rc *reconciler) reportEnd(p *workload.Pod) bool {
	end := rc.record.Status
	rc.changeStatus(func(s *workload.PodStatus) {
		s.Phase, s.Ready, s.Exit, s.Message, s.Started, s.Reason = end.Phase, false, end.Exit, "", time.Time{}, ""
		s.Evicted, s.AwaitsStartup = end.Evicted, false
	})

	finished := func(row *workload.Pod) bool { return row.Finished() || row.Status.Placement != p.Status.Placement }
	if _, err := rc.awaitRow(rc.agent.ctx, finished); err != nil {
		return false
	}

	return rc.undo(p, whenFinished)
}

// maxOutcomeAttempts keeps a status that the store refuses, as a full one may, from holding up the release of its pod.
const maxOutcomeAttempts = 3

// releasePlacement tells the store how the pod has stopped, and waits until the agent has heard of it.
func (rc *reconciler) releasePlacement(p *workload.Pod) {
	ctx := rc.agent.ctx
	if rc.mayRun || !rc.undo(p, whenStopped) {
		return // it has detached, or the agent stops
	}

	hasOutcome := rc.noteOutcome(p)
	wait := retry.Backoff{First: 20 * time.Millisecond, Max: rc.agent.cfg.Timings.Lease}
	for attempt := 1; ; attempt++ {
		var rev uint64
		var err error
		if hasOutcome {
			err = rc.report(ctx, p)
		}
		if err == nil || errors.Is(err, workload.ErrMoved) || attempt >= maxOutcomeAttempts {
			rev, err = rc.agent.cfg.Reports.Release(ctx, p, "")
		}

		if err == nil {
			_ = rc.agent.pods.CatchUp(ctx, rev) // it fails only when the node stops
			break
		}
		if !wait.Wait(ctx) {
			return
		}
		rc.log.Warn("the end of a pod is not stored", "pod", rc.key, "error", err)
	}

	if rc.judgePlacement(p) == stopMoved {
		rc.clearPlacement(p)
	}
}

// clearPlacement removes all that the node has of a placement that is over.
func (rc *reconciler) clearPlacement(p *workload.Pod) {
	if rc.keepsFiles(p) { // the record leads work to passFilesOn
		rc.record = cmp.Or(rc.record, p)
		return
	}

	rc.stopLeftover(p)
	if !rc.mayRun {
		rc.undo(p, whenGone)
	}
}
