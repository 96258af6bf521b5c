package agent

import (
	"context"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/events"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// AddStep adds a step after the others. It is called before Start.
func (a *Agent) AddStep(s runner.Step) {
	var added step
	if s.Prepare != nil {
		added.prepare = func(w *worker, ctx context.Context, r *runner.Running) error { return w.prepareAdded(ctx, s, r) }
	}
	if s.Undo != nil {
		added.undo = func(w *worker, p *workload.Pod) error { return w.undoAdded(s, *p) }
	}
	a.steps = append(a.steps, added)
}

// prepareAdded names the step in the pod's status only once it is slow, since each message is a write.
func (w *worker) prepareAdded(ctx context.Context, s runner.Step, r *runner.Running) error {
	waiting, said := events.Shorten("it waits for: "+s.Name), make(chan struct{})
	slow := time.AfterFunc(time.Second, func() {
		defer close(said)
		w.changeStatus(func(s *workload.PodStatus) { s.Message = waiting })
	})
	err := retry.CatchPanic(func() error { return s.Prepare(ctx, r) })
	if !slow.Stop() {
		<-said
		w.changeStatus(func(s *workload.PodStatus) { s.Message = "" })
	}
	if err != nil {
		return fmt.Errorf("%s: %w", s.Name, err)
	}
	return nil
}

// undoAdded does not give up, since removing a directory under a mount that is left would destroy data.
func (w *worker) undoAdded(s runner.Step, p workload.Pod) error {
	ctx := w.agent.ctx
	p.Status = w.currentStatus()
	for wait := (retry.Backoff{First: 100 * time.Millisecond, Max: time.Minute}); ; {
		err := retry.CatchPanic(func() error { return s.Undo(ctx, p) })
		if err == nil || ctx.Err() != nil {
			return err
		}
		w.log.Warn("a step is not undone for a pod", "step", s.Name, "pod", w.key, "error", err)
		w.explainToSuccessor(&p, fmt.Sprintf("it waits until its predecessor is cleared away: %s: %v", s.Name, err))
		if !retry.Sleep(ctx, wait.Next()) {
			return err
		}
	}
}

// explainToSuccessor gives a message to the pod that has the key of p now, if there is one. If that fails, it only lacks the message.
func (w *worker) explainToSuccessor(p *workload.Pod, why string) {
	ctx, cancel := context.WithTimeout(w.agent.ctx, w.agent.cfg.Timings.Lease)
	defer cancel()
	why = events.Shorten(why)
	if row, here := w.agent.pods.Get(w.key); here && row.Value.Status.Placement != p.Status.Placement && row.Value.Status.Message != why {
		_ = w.agent.cfg.Reports.Report(ctx, row.Value, func(s *workload.PodStatus) { s.Message = why })
	}
}
