package uplink

import (
	"context"
	"math"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// The Uplink is the agent's Reports. A placement that has ended is no error: the share is about to say so.

func namePlacement(p *workload.Pod, text string) workerapi.Placement {
	return workerapi.Placement{Pod: p.Key(), Status: workload.PodStatus{Placement: p.Status.Placement}, Text: text}
}

// Report sends those fields of a pod's status that its node is the author of. change has to set all of them, or none,
// or only the message of a pod that is not ready.
func (u *Uplink) Report(ctx context.Context, p *workload.Pod, change func(*workload.PodStatus)) error {
	return u.writing.With(ctx, p.Key(), func() error {
		q := namePlacement(p, "")
		q.Status.Restarts = -1
		q.Status.Resize = &workload.ResizeStatus{} // only a pod that has one takes a report of its resize

		// Only the server knows which requests there have been.
		q.Status.Pause = &workload.PauseStatus{Generation: math.MaxUint64}
		change(&q.Status)
		if q.Status.Restarts < 0 {
			return u.explainWait(ctx, p, q.Status.Message)
		}
		if q.Status.Resize.Report == (workload.ResizeReport{}) {
			q.Status.Resize = nil
		}
		if q.Status.Pause.Report == (workload.PauseReport{}) {
			q.Status.Pause = nil
		}

		_, err := u.notePromise(Call(ctx, u, workerapi.Report, q))
		return err
	})
}

func (u *Uplink) explainWait(ctx context.Context, p *workload.Pod, why string) error {
	if why == "" {
		return nil
	}

	_, err := u.notePromise(Call(ctx, u, workerapi.ExplainWait, namePlacement(p, why)))
	return err
}

// Tell is a podevents.Sender.
func (u *Uplink) Tell(ctx context.Context, batch []podevents.Event) (wantsMore bool, _ error) {
	return Call(ctx, u, workerapi.Tell, batch)
}

// Release ends the placement of a pod that no longer runs.
func (u *Uplink) Release(ctx context.Context, p *workload.Pod, why string) (uint64, error) {
	return u.notePromise(Call(ctx, u, workerapi.Release, namePlacement(p, why)))
}

// Evict asks for a pod to be rescheduled.
func (u *Uplink) Evict(ctx context.Context, p *workload.Pod, why string) error {
	_, err := u.notePromise(Call(ctx, u, workerapi.Evict, namePlacement(p, why)))
	return err
}

// ReportMetric stores a number for the autoscaling of a pod's set.
func (u *Uplink) ReportMetric(ctx context.Context, p workload.Pod, metric string, value float64) error {
	q := namePlacement(&p, metric)
	q.Value = value
	if math.IsNaN(value) || math.IsInf(value, 0) { // JSON has neither
		return &clusterparts.FieldError{Object: "Reading of " + p.Owner, Path: "value", Reason: "must be finite"}
	}
	_, err := Call(ctx, u, workerapi.ReportMetric, q)
	return err
}
