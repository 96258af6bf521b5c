package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// podWorker takes the pods that have one key through their lives on this node, one placement after the other. What it is to do
// follows from the cached row and the node's lease each time it looks, so no event can be missed.
type podWorker struct {
	agent   *agent
	node    *Node
	key     string
	changed chan struct{} // the row or the lease
	done    chan struct{}
	resumed chan struct{} // closed when no pod of an earlier program is waiting for its call of Run

	// Only the worker's own goroutine uses these, until done is closed.
	record *workload.Pod // what is in the pod's directory; nil: there is none
	mayRun bool          // the recorded pod may be running without a call of Run
	link   *netns.NS

	mu        sync.Mutex
	pod       *workload.Pod      // the placement that is being worked on; nil between two
	status    workload.PodStatus // as this node knows it; the row follows
	reporting bool               // a goroutine is writing the status
	run       *podRun
	interrupt func() // ends the present wait if the pod is not to run; nil if there is none
}

func newPodWorker(a *agent, key string, record *workload.Pod) *podWorker {
	w := &podWorker{
		agent: a, node: a.node, key: key, changed: make(chan struct{}, 1), done: make(chan struct{}), resumed: make(chan struct{}),
		record: record, mayRun: record != nil && !record.Finished(),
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
)

func (w *podWorker) judgePlacement(p *workload.Pod) verdict {
	switch row, here := w.agent.placedHere(w.key); {
	case !here || row.Value.Status.Placement != p.Status.Placement:
		return stopMoved
	case row.Value.Status.Stop != "":
		return stopInOrder
	case p.AtMostOne && w.node.heartbeat.leaseEnd().IsZero():
		return suspend
	}
	return keepRunning
}

// mustDieNow reports whether another copy of a pod with AtMostOne may be about to start.
func (w *podWorker) mustDieNow(p *workload.Pod) bool {
	return p.AtMostOne && (w.node.heartbeat.leaseEnd().IsZero() || w.judgePlacement(p) == stopMoved)
}

func (w *podWorker) reconsider() {
	signalChange(w.changed)
	w.mu.Lock()
	interrupt := w.interrupt
	w.mu.Unlock()
	if interrupt != nil {
		interrupt()
	}
	w.changeStatus(func(*workload.PodStatus) {})
}

// whileVerdict returns a context that ends when the verdict on p is another one, or the agent stops.
func (w *podWorker) whileVerdict(p *workload.Pod, v verdict) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(w.agent.ctx)
	check := func() {
		if w.judgePlacement(p) != v {
			cancel()
		}
	}
	w.mu.Lock()
	w.interrupt = check
	w.mu.Unlock()
	check()
	return ctx, cancel
}

func (w *podWorker) currentPod() *workload.Pod {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.pod
}

// endsWithNode reports whether the pod is known to be unable to outlive the node's program, or does not run at present.
func (w *podWorker) endsWithNode() bool {
	w.mu.Lock()
	p, run := w.pod, w.run
	w.mu.Unlock()
	if p == nil || p.AtMostOne || p.Status.Stop != "" || run == nil {
		return true
	}
	run.mu.Lock()
	defer run.mu.Unlock()
	return run.inProcess
}

// hasWork is false if the node has nothing of the pod, or only the directory of one that has finished.
func (w *podWorker) hasWork() bool {
	row, here := w.agent.placedHere(w.key)
	if w.record != nil && (!here || w.record.Status.Placement != row.Value.Status.Placement) {
		return true
	}
	if !here {
		return false
	}
	p := row.Value
	return !p.Finished() || p.Status.Stop == workload.Move || p.Status.Stop == workload.Delete && p.Origin.Kind != workload.Job
}

func (w *podWorker) work() {
	defer close(w.done)
	for !w.agent.retireWorker(w) {
		row, here := w.agent.placedHere(w.key)
		switch {
		case w.record != nil && (!here || w.record.Status.Placement != row.Value.Status.Placement):
			w.beginPlacement(w.record)
			w.clearPlacement(w.record)
		case here:
			w.beginPlacement(row.Value)
			w.followPlacement(row.Value)
		}
		w.beginPlacement(nil)
	}
	w.closeLink()
}

func (w *podWorker) beginPlacement(p *workload.Pod) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.pod, w.interrupt = p, nil; p != nil {
		w.status = p.Status
	}
}

// followPlacement runs a pod again and again as its Restart says, until it has finished, its placement is over, or the agent stops.
func (w *podWorker) followPlacement(p *workload.Pod) {
	const firstBackoff, maxBackoff, forgetAfter = 100 * time.Millisecond, 5 * time.Minute, 10 * time.Minute
	for backoff := firstBackoff; w.agent.ctx.Err() == nil; {
		switch v := w.judgePlacement(p); {
		case v == stopMoved:
			w.clearPlacement(p)
			return
		case p.Finished() || w.record != nil && w.record.Finished():
			w.finishPlacement(p)
			return
		case v == stopInOrder:
			w.stopLeftover(p)
			w.releasePlacement(p)
			return
		case v == suspend:
			w.stopLeftover(p)
			ctx, cancel := w.whileVerdict(p, suspend)
			<-ctx.Done()
			cancel()
			continue
		}
		ctx, cancel := w.whileVerdict(p, keepRunning)
		began := time.Now()
		if w.attemptRun(ctx, p) {
			if time.Since(began) > forgetAfter {
				backoff = firstBackoff
			}
			retry.Sleep(ctx, backoff)
			backoff = min(2*backoff, maxBackoff)
		}
		cancel()
	}
}

// attemptRun prepares the pod and runs it once. It reports whether to back off before the next attempt.
func (w *podWorker) attemptRun(ctx context.Context, p *workload.Pod) (backOff bool) {
	if err := w.preparePod(ctx, p); err != nil {
		if ctx.Err() == nil {
			w.node.log.Warn("pod cannot start", "pod", w.key, "error", err)
			w.changeStatus(func(s *workload.PodStatus) {
				s.Ready, s.Message = false, shortenMessage("it cannot start: "+err.Error())
			})
		}
		return true
	}
	exit := w.runPod(p)
	if exit == nil {
		return false
	}
	phase := workload.Running
	switch {
	case exit.Code == 0 && (p.Restart == workload.Never || p.Restart == workload.OnFailure):
		phase = workload.Succeeded
	case p.Restart == workload.Never:
		phase = workload.Failed
	default:
		w.changeStatus(func(s *workload.PodStatus) {
			s.Phase, s.Ready, s.Exit, s.Restarts, s.Message = phase, false, exit, s.Restarts+1, "it has ended and is restarted: "+exit.Message
		})
		return true
	}
	// The record comes first: if the node's program dies before the row is written, the work is still not done twice.
	finished := *w.record
	finished.Status.Phase, finished.Status.Exit = phase, exit
	if err := writePodRecord(w.node.podDir(w.key), &finished); err != nil {
		w.node.log.Warn("the end of a pod is not recorded", "pod", w.key, "error", err)
	}
	w.record = &finished
	return false
}

// preparePod gives the pod, in this order: its addresses, rules on all nodes, its directory and record, its link. A step that is
// done is not repeated, so a pod that has run here needs no majority to run again.
func (w *podWorker) preparePod(ctx context.Context, p *workload.Pod) error {
	if w.record == nil {
		started := *p
		if err := w.announceAddresses(ctx, &started); err != nil {
			return err
		}
		dir := w.node.podDir(w.key)
		if err := errors.Join(os.MkdirAll(filepath.Join(dir, "work"), 0o755), writePodRecord(dir, &started)); err != nil {
			return err
		}
		w.record = &started
	}
	for _, dir := range w.volumesOf(p) {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
	}
	return errors.Join(w.openLink(), ctx.Err())
}

// announceAddresses stores the pod's addresses, in p too, and waits until all nodes know them.
func (w *podWorker) announceAddresses(ctx context.Context, p *workload.Pod) (err error) {
	if p.Status = w.currentStatus(); len(p.Status.Addrs) == 0 {
		assigned, err := w.agent.addresses.assignAddresses(ctx, p)
		if err != nil {
			return err
		}
		p.Status.Addrs, p.Status.Ports = assigned.Addrs, assigned.Ports
	}
	w.changeStatus(func(s *workload.PodStatus) {
		s.Addrs, s.Ports, s.Phase, s.Ready, s.Message = p.Status.Addrs, p.Status.Ports, workload.Starting, false, ""
	})
	rev, err := w.awaitRow(ctx, func(row *workload.Pod) bool { return len(row.Status.Addrs) > 0 })
	if err != nil {
		return err
	}
	return w.node.barrier.awaitSettled(ctx, rev)
}

// awaitRow waits until the pod's row satisfies a condition or is gone, and returns its revision.
func (w *podWorker) awaitRow(ctx context.Context, holds func(*workload.Pod) bool) (raftstore.Revision, error) {
	for {
		if row, here := w.agent.placedHere(w.key); !here || holds(row.Value) {
			return row.Revision, nil
		}
		select {
		case <-w.changed:
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
}

func (w *podWorker) volumesOf(p *workload.Pod) map[string]string {
	var volumes map[string]string
	for _, name := range p.Claims {
		if row, _ := w.agent.view.claims.Get(p.Namespace + "/" + name); row.Value.Status.Node == w.node.cfg.Name {
			if volumes == nil {
				volumes = map[string]string{}
			}
			volumes[name] = w.node.claimDir(row.Key)
		}
	}
	return volumes
}

func (w *podWorker) openLink() (err error) {
	if w.link == nil && w.node.namespaces != nil {
		if w.link, err = w.node.namespaces.attachPod(w.record.Status.Addrs, w.mayRun); err != nil {
			return fmt.Errorf("connecting its namespace: %w", err)
		}
	}
	return nil
}

// closeLink lets go of the pod's namespace. A pod that runs on keeps it.
func (w *podWorker) closeLink() {
	if w.link != nil {
		w.link.Close()
		w.link = nil
	}
}

// stopLeftover stops a pod that an earlier program may have left running.
func (w *podWorker) stopLeftover(p *workload.Pod) {
	if !w.mayRun {
		return
	}
	if w.judgePlacement(p) == stopInOrder && !w.mustDieNow(p) {
		ctx, cancel := w.whileVerdict(p, stopInOrder)
		w.awaitWithdrawal(ctx, p)
		cancel()
	}
	if err := w.openLink(); err != nil {
		w.node.log.Warn("pod is stopped without its namespace", "pod", w.key, "error", err)
	}
	w.runPod(p)
}

// finishPlacement reports a pod that will not run again. Its directory, with the log, stays until its row goes.
func (w *podWorker) finishPlacement(p *workload.Pod) {
	if !p.Finished() {
		end := w.record.Status
		w.changeStatus(func(s *workload.PodStatus) { s.Phase, s.Ready, s.Exit, s.Message = end.Phase, false, end.Exit, "" })
		finished := func(row *workload.Pod) bool { return row.Finished() || row.Status.Placement != p.Status.Placement }
		if _, err := w.awaitRow(w.agent.ctx, finished); err != nil {
			return
		}
		w.giveUpAddresses()
	}
	if w.judgePlacement(p) == stopInOrder {
		w.releasePlacement(p)
	}
}

// releasePlacement tells the store that the pod has stopped, and waits until the cache has heard of it.
func (w *podWorker) releasePlacement(p *workload.Pod) {
	ctx := w.agent.ctx
	if w.mayRun {
		return // it has detached
	}
	for wait := 20 * time.Millisecond; ; wait = min(2*wait, w.node.timings.lease) {
		rev, err := w.node.Pods.Release(ctx, p, "")
		if err == nil {
			_ = w.agent.view.pods.WaitRevision(ctx, rev) // it fails only when the node stops
			break
		}
		if !retry.Sleep(ctx, wait) {
			return
		}
		w.node.log.Warn("the end of a pod is not stored", "pod", w.key, "error", err)
	}
	if w.judgePlacement(p) == stopMoved {
		w.clearPlacement(p)
	}
}

// clearPlacement removes all that the node has of a placement that is over.
func (w *podWorker) clearPlacement(p *workload.Pod) {
	if w.stopLeftover(p); w.mayRun {
		return
	}
	w.giveUpAddresses()
	if err := os.RemoveAll(w.node.podDir(w.key)); err != nil {
		w.node.log.Warn("the directory of a pod is not removed", "pod", w.key, "error", err)
	}
	w.record = nil
}

func (w *podWorker) giveUpAddresses() {
	s := w.currentStatus()
	if w.closeLink(); w.node.namespaces != nil && len(s.Addrs) > 0 && w.agent.addresses.ownsSlots(w.key, s) {
		if err := w.node.namespaces.detachPod(s.Addrs); err != nil {
			w.node.log.Warn("the link of a pod is not removed", "pod", w.key, "error", err)
		}
	}
	w.agent.addresses.freeSlots(w.key, s, w.node.Store.Revision())
}
