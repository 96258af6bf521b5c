package agent

import (
	"cmp"
	"context"
	"log/slog"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/events"
	"github.com/clusterparts/clusterparts/cluster/internal/podrun"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// worker takes the pods that have one key through their lives on this node, one placement after the other. What it is
// to do follows from the pod's row and the node's lease each time it looks, so no event can be missed.
//
// Its own goroutine ends when the pod runs, since its stack would be a large part of what a pod costs the node. When
// there is something to do again, another one takes its place: see attemptRun.
type worker struct {
	agent   *Agent
	log     *slog.Logger
	key     string
	changed chan struct{} // the row or the lease
	done    chan struct{}
	resumed chan struct{} // closed when no pod of an earlier node process is waiting for its call of Run

	// Only the worker's own goroutine uses these, until done is closed.
	record       *workload.Pod // what is in the pod's directory; nil: there is none
	mayRun       bool          // the recorded pod may be running without a call of Run
	link         *netns.NS     // nil unless the pod has a namespace
	undoneBefore undoTime      // the steps of this placement with an earlier time have been undone
	attempts     attempts

	eviction atomic.Pointer[eviction] // set under mu

	mu        sync.Mutex
	pod       *workload.Pod      // the placement that is being worked on; nil between two
	leftover  *workload.Pod      // of an earlier node process, until the first placement begins
	status    workload.PodStatus // as this node knows it; the row follows
	reporting bool               // a goroutine is writing the status
	reported  bool               // and neither that nor the row has changed since it last did
	debug     map[string]*group  // those of Pod.Debug that run
	deadline  *time.Timer        // nil unless the pod has one
	run       *podrun.Run
	group     *group // nil unless the run has one
	interrupt func() // ends the present wait if the pod is not to run; nil if there is none
}

func newWorker(a *Agent, key string, record *workload.Pod) *worker {
	w := &worker{
		agent:    a,
		log:      a.cfg.Logger,
		key:      key,
		changed:  make(chan struct{}, 1),
		done:     make(chan struct{}),
		resumed:  make(chan struct{}),
		record:   record,
		leftover: record,
		mayRun:   record != nil && !record.Finished(),
	}
	if !w.mayRun {
		close(w.resumed)
	}

	return w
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
)

func (w *worker) judgePlacement(p *workload.Pod) verdict {
	switch row, here := w.agent.pods.Get(w.key); {
	case !here || row.Value.Status.Placement != p.Status.Placement:
		return stopMoved
	case row.Value.Status.Stop != "":
		return stopInOrder
	case w.isEvicted(p):
		return evicted
	case row.Value.Deadline > 0 && timeLeft(row.Value) <= 0:
		return overdue
	case p.AtMostOne && w.agent.cfg.LeaseEnd().IsZero():
		return suspend
	}

	return keepRunning
}

// mustDieNow reports whether another copy of a pod with AtMostOne may be about to start, or the node needs the pod's
// room.
func (w *worker) mustDieNow(p *workload.Pod) bool {
	return w.isEvicted(p) || p.AtMostOne && (w.agent.cfg.LeaseEnd().IsZero() || w.judgePlacement(p) == stopMoved)
}

func (w *worker) reconsider() {
	chans.Signal(w.changed)
	w.mu.Lock()
	w.watchDeadline()
	interrupt := w.interrupt
	w.mu.Unlock()
	if interrupt != nil {
		interrupt()
	}
	w.changeStatus(func(*workload.PodStatus) {})
}

// whileVerdict returns a context that ends when the verdict on p is another one, a pod that is to run is amended, or
// the agent stops.
func (w *worker) whileVerdict(p *workload.Pod, v verdict) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(w.agent.ctx)
	w.cancelAtOtherVerdict(p, v, cancel)
	return ctx, cancel
}

func (w *worker) cancelAtOtherVerdict(p *workload.Pod, v verdict, cancel func()) {
	amended := w.amendments()
	check := func() {
		if w.judgePlacement(p) != v || v == keepRunning && w.amendments() != amended {
			cancel()
		}
	}

	w.mu.Lock()
	w.interrupt = check
	w.mu.Unlock()

	check()
}

// currentPod returns the pod that may run under this worker, or nil.
func (w *worker) currentPod() *workload.Pod {
	w.mu.Lock()
	defer w.mu.Unlock()
	return cmp.Or(w.pod, w.leftover)
}

// endsWithNode reports whether the pod is known to be unable to outlive the node process, or does not run at present.
func (w *worker) endsWithNode() bool {
	w.mu.Lock()
	p, run := w.pod, w.run
	w.mu.Unlock()

	switch {
	case p == nil || p.AtMostOne || p.Status.Stop != "":
		return true
	case run == nil: // one that has not been resumed yet, as when a step fails, may well be running
		return chans.IsClosed(w.resumed)
	}

	return !run.MayDetach()
}

// hasWork is false if the node has nothing of the pod, or only the directory of one that has finished.
func (w *worker) hasWork() bool {
	row, here := w.agent.pods.Get(w.key)
	if w.record != nil && (!here || w.record.Status.Placement != row.Value.Status.Placement) {
		return true
	}
	if !here {
		return false
	}

	p := row.Value
	if p.Status.Held && p.Status.Placement == 0 { // only its row is left
		return false
	}

	return !p.Finished() || p.Status.Stop == workload.Move ||
		p.Status.Stop == workload.Delete && p.Origin.Kind != workload.Job
}

func (w *worker) work() {
	for !w.agent.retireWorker(w) {
		row, here := w.agent.pods.Get(w.key)
		switch {
		case w.record != nil && (!here || w.record.Status.Placement != row.Value.Status.Placement):
			w.beginPlacement(w.record)
			w.clearPlacement(w.record)
		case here:
			w.beginPlacement(row.Value)
			if w.followPlacement(row.Value) {
				return
			}
		}

		w.beginPlacement(nil)
	}

	if w.record != nil && !w.mayRun { // the node stops, and the next run makes them again
		w.agent.cfg.Files.Release(w.record)
	}

	w.closeLink()
	close(w.done)
	w.agent.wg.Done()
}

func (w *worker) beginPlacement(p *workload.Pod) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.forgetEviction()
	w.attempts = attempts{}
	w.pod, w.leftover, w.interrupt = p, nil, nil
	if p != nil {
		w.status, w.undoneBefore, w.attempts.backoff = p.Status, whenStopped, restartBackoff(p)
	}
	w.watchDeadline()
}

// followPlacement runs a pod again and again as its Restart says, until it has finished, its placement is over, or the
// agent stops. If it reports that it has handed over, the caller is no longer the worker's own goroutine.
func (w *worker) followPlacement(p *workload.Pod) (handedOver bool) {
	for w.agent.ctx.Err() == nil {
		switch v := w.judgePlacement(p); {
		case v == stopMoved:
			w.clearPlacement(p)
			return false
		case w.hasFinished(p):
			w.finishPlacement(p)
			return false
		case v == stopInOrder:
			w.stopLeftover(p)
			if w.recordFailure() {
				continue
			}
			w.releasePlacement(p)
			return false
		case v == evicted:
			w.obeyEviction(p)
			continue
		case v == overdue:
			w.failOverdue(p)
			continue
		case v == suspend:
			w.stopLeftover(p)
			ctx, cancel := w.whileVerdict(p, suspend)
			<-ctx.Done()
			cancel()
			continue
		}

		if w.attemptRun(p) {
			return true
		}
	}

	return false
}

func (w *worker) hasFinished(p *workload.Pod) bool {
	return p.Finished() || w.record != nil && w.record.Finished()
}

// attemptRun prepares the pod and starts it, or backs off if it cannot. Its result is that of followPlacement.
func (w *worker) attemptRun(p *workload.Pod) (handedOver bool) {
	ctx, cancel := w.whileVerdict(p, keepRunning)
	began, isFirst := time.Now(), w.record == nil
	r, err := w.prepare(ctx, p)
	if err != nil {
		if ctx.Err() == nil {
			w.log.Warn("pod cannot start", "pod", w.key, "error", err)
			w.changeStatus(func(s *workload.PodStatus) {
				s.Ready, s.Message = false, events.Shorten("it cannot start: "+err.Error())
			})
		}
		w.backOff(ctx, p, began)
		cancel()
		return false
	}

	r, call := bindRunner(w.agent.cfg.Run, *r)
	if isFirst {
		p = w.keepOneCopy(r)
		w.cancelAtOtherVerdict(p, keepRunning, cancel)
	}

	s := w.beginRun(p, r, call, func(exit *workload.Exit, refusal error) {
		if refusal != nil {
			w.reportRefusal(refusal)
		}
		if refusal != nil || exit != nil && w.noteExit(p, exit) {
			w.backOff(ctx, p, began)
		}

		cancel()
		if !w.followPlacement(p) {
			w.beginPlacement(nil)
			w.work()
		}
	})

	context.AfterFunc(ctx, s.wake)
	return true
}

// keepOneCopy lets a new record stand for the placement, and returns it. It is the runner's copy too, unless a step has
// changed that. Each copy takes nearly 2 kB, and none is modified from here on.
func (w *worker) keepOneCopy(r *runner.Running) *workload.Pod {
	if reflect.DeepEqual(w.record, &r.Pod) {
		w.record = &r.Pod
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.pod = w.record
	return w.pod
}

func (w *worker) backOff(ctx context.Context, p *workload.Pod, attemptBegan time.Time) {
	if time.Since(attemptBegan) > forgetRestartsAfter {
		w.attempts.backoff.Reset()
	}
	w.pauseOrMove(ctx, p, w.attempts.backoff.Next())
}

// noteExit reports whether the pod is to be restarted.
func (w *worker) noteExit(p *workload.Pod, exit *workload.Exit) bool {
	phase := workload.Running
	switch {
	case exit.Code == 0 && (p.Restart == workload.Never || p.Restart == workload.OnFailure):
		phase = workload.Succeeded
	case p.Restart == workload.Never && exit.Reason != reasonNewImage:
		phase = workload.Failed
	default:
		w.agent.restarts.Add(1)
		w.changeStatus(func(s *workload.PodStatus) {
			s.Phase, s.Ready, s.Exit, s.Restarts, s.Message =
				phase, false, exit, s.Restarts+1, "it has ended and is restarted: "+exit.Message
			s.Started, s.Reason = time.Time{}, ""
		})
		return true
	}

	w.recordEnd(phase, exit)
	return false
}

// recordEnd comes before the row is written: if the node process dies between the two, the work is still not done
// twice.
func (w *worker) recordEnd(phase workload.Phase, exit *workload.Exit) {
	finished := *w.record
	finished.Status.Phase, finished.Status.Exit = phase, exit
	if err := w.agent.cfg.Dirs.Record(&finished); err != nil {
		w.log.Warn("the end of a pod is not recorded", "pod", w.key, "error", err)
	}
	w.record = &finished
}

// awaitRow waits until the pod's row satisfies a condition or is gone, and returns its revision.
func (w *worker) awaitRow(ctx context.Context, holds func(*workload.Pod) bool) (uint64, error) {
	for {
		if row, here := w.agent.pods.Get(w.key); !here || holds(row.Value) {
			return row.Revision, nil
		}
		select {
		case <-w.changed:
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
}

// stopLeftover stops a pod that an earlier node process may have left running.
func (w *worker) stopLeftover(p *workload.Pod) {
	if !w.mayRun {
		return
	}

	if w.judgePlacement(p) == stopInOrder && !w.mustDieNow(p) {
		ctx, cancel := w.whileVerdict(p, stopInOrder)
		w.awaitWithdrawal(ctx, p)
		cancel()
	}

	r := w.describe(p)
	if err := w.connect(context.Background(), r); err != nil {
		w.log.Warn("pod is stopped without its namespace", "pod", w.key, "error", err)
	}

	r, call := bindRunner(w.agent.cfg.Run, *r)
	stopped := make(chan struct{})
	w.beginRun(p, r, call, func(*workload.Exit, error) { close(stopped) }).wake() // it starts nothing
	<-stopped
}

// finishPlacement reports a pod that will not run again. Its directory, with the log, stays until its row goes.
func (w *worker) finishPlacement(p *workload.Pod) {
	if !p.Finished() {
		if !w.undo(p, whenStopped) {
			return
		}

		end := w.record.Status
		w.changeStatus(func(s *workload.PodStatus) {
			s.Phase, s.Ready, s.Exit, s.Message, s.Started, s.Reason = end.Phase, false, end.Exit, "", time.Time{}, ""
		})

		finished := func(row *workload.Pod) bool { return row.Finished() || row.Status.Placement != p.Status.Placement }
		if _, err := w.awaitRow(w.agent.ctx, finished); err != nil {
			return
		}

		w.undo(p, whenFinished)
	}

	if w.judgePlacement(p) == stopInOrder {
		w.releasePlacement(p)
	}
}

// releasePlacement tells the store that the pod has stopped, and waits until the agent has heard of it.
func (w *worker) releasePlacement(p *workload.Pod) {
	ctx := w.agent.ctx
	if w.mayRun || !w.undo(p, whenStopped) {
		return // it has detached, or the agent stops
	}

	for wait := (retry.Backoff{First: 20 * time.Millisecond, Max: w.agent.cfg.Timings.Lease}); ; {
		rev, err := w.agent.cfg.Reports.Release(ctx, p, "")
		if err == nil {
			_ = w.agent.pods.CatchUp(ctx, rev) // it fails only when the node stops
			break
		}
		if !retry.Sleep(ctx, wait.Next()) {
			return
		}
		w.log.Warn("the end of a pod is not stored", "pod", w.key, "error", err)
	}

	if w.judgePlacement(p) == stopMoved {
		w.clearPlacement(p)
	}
}

// clearPlacement removes all that the node has of a placement that is over.
func (w *worker) clearPlacement(p *workload.Pod) {
	w.stopLeftover(p)
	if !w.mayRun {
		w.undo(p, whenGone)
	}
}
