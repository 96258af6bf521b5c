package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/probing"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// The events have a kubelet's reasons and messages, which programs match.

// tell gives an event to a container, or with "" to the pod. It does not block. The caller does not hold mu.
func (rc *reconciler) tell(container string, kind podevents.Kind, message string) {
	if p := rc.currentPod(); p != nil && rc.agent.cfg.Tell != nil {
		rc.agent.cfg.Tell(podevents.New(p, container, kind, message))
	}
}

// tellObstacle tells why an attempt has not started a container.
func (rc *reconciler) tellObstacle(container string, o obstacle) {
	ofPull := podevents.Failed
	switch o.reason {
	case reasonBadImageName:
		ofPull = podevents.InspectFailed
	case reasonNeverPull:
		ofPull = podevents.NeverPull
	}

	switch {
	case o.code == cause.AttachFailed:
		rc.tell("", podevents.FailedAttachVolume, o.message)
	case o.code == cause.MountFailed:
		rc.tell("", podevents.FailedMount, o.message)
	case o.code != cause.PullFailed:
		rc.tell(container, podevents.Failed, "Error: "+o.message)
	case o.reason == events.ImagePullBackOff: // no registry was asked
		rc.tell(container, podevents.Failed, "Error: "+o.reason)
	default:
		rc.tell(container, ofPull, o.message)
		rc.tell(container, podevents.Failed, "Error: "+o.reason)
	}

	if o.reason == reasonPullError || o.reason == events.ImagePullBackOff {
		rc.tell(container, podevents.PullBackOff, fmt.Sprintf("Back-off pulling image %q", o.image))
	}
}

// tellRestart tells that a container waits for its next run. The first restart counts as no back-off.
func (rc *reconciler) tellRestart(p *workload.Pod, container string, exit *workload.Exit, restarts int) {
	if restarts > 1 && exit.Cause != cause.PlannedRestart {
		const format = "Back-off restarting failed container %s in pod %s_%s(%s)"
		rc.tell(container, podevents.BackOff, fmt.Sprintf(format, container, p.Name, p.Namespace, p.UID()))
	}
}

// tellStop tells why a run is being stopped.
func tellStop(run *podrun.Run, why error) {
	switch code := cause.Of(why); {
	case errors.Is(why, runner.ErrNodeClosed): // it runs on
	case errors.Is(why, errNewImage):
		run.TellStop("Container %s definition changed, will be restarted")
	case errors.Is(why, errResized):
		run.TellStop("Container %s resize requires restart")
	case code == cause.LivenessFailed:
		run.TellStop(formatOfProbeKill(run, "liveness"))
	case code == cause.StartupFailed:
		run.TellStop(formatOfProbeKill(run, "startup"))
	case code == cause.PostStartFailed: // the hook's output may have secrets, so it is not in the event
		run.Tell(podevents.FailedPostStartHook, "PostStartHook failed")
		run.Tell(podevents.Killing, "FailedPostStartHook")
	default:
		run.TellStop("Stopping container %s")
	}
}

func formatOfProbeKill(run *podrun.Run, probe string) string {
	switch {
	case run.IsSidecar():
		return "Init container %s failed " + probe + " probe"
	case run.Pod().Restart == workload.Never:
		return "Container %s failed " + probe + " probe"
	}
	return "Container %s failed " + probe + " probe, will be restarted"
}

// tellEnd makes up for what a run that has ended by itself had no time to tell.
func tellEnd(run *podrun.Run, exit *workload.Exit) {
	if exit.Reason == reasonStartError || run.IsStarting() && exit.Cause == cause.Failed {
		run.Tell(podevents.Created, "Container created")
		run.Tell(podevents.Failed, "Error: "+exit.Message)
	} else {
		run.TellStart()
	}
}

// tellCheck tells of a check that has failed. A container that is starting is checked far more often than its probe
// asks, so it has a second to start, and then one event for each period.
func (p *prober) tellCheck(ctx context.Context, probe *workload.Probe, err error) {
	if err == nil || ctx.Err() != nil {
		return
	}

	why := err.Error()
	if answer, isAnswered := errors.AsType[*probing.StatusError](err); isAnswered {
		why = fmt.Sprint("HTTP probe failed with statuscode: ", answer.Code)
	}

	name := "Readiness"
	switch probe {
	case p.r.Liveness:
		p.run.Tell(podevents.Unhealthy, "Liveness probe failed: "+why)
		return
	case p.r.Startup:
		name = "Startup"
	}

	if ran := time.Since(p.began); ran >= max(p.quietFor, time.Second) {
		p.quietFor = ran + probePeriod(probe)
		p.run.Tell(podevents.Unhealthy, name+" probe failed: "+why)
	}
}
