package agent

import (
	"cmp"
	"errors"
	"os/exec"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// How a run, and a whole pod, have ended.

const (
	reasonUnknown = "ContainerStatusUnknown"
	codeOfKill    = 137
)

// describeExit interprets what Run returned, perhaps after a probe had failed.
func describeExit(err, probeFailure error) *workload.Exit {
	exit := &workload.Exit{Time: time.Now().UTC(), Cause: cause.Exited, Message: "success"}
	if err = cmp.Or(err, probeFailure); err == nil {
		return exit
	}

	exit.Code = 1
	exit.Cause, exit.Message = describeFailure(cmp.Or(probeFailure, err))
	exit.Reason = reasonOfPodError(err)
	if explained := interface{ ExitReason() string }(nil); errors.As(err, &explained) {
		exit.Reason = events.Shorten(explained.ExitReason())
	}

	if errors.Is(probeFailure, errNewImage) {
		exit.Reason = reasonNewImage
	} else if errors.Is(probeFailure, errResized) {
		exit.Reason = reasonResized
	}

	if coded := interface{ ExitCode() int }(nil); errors.As(err, &coded) && coded.ExitCode() > 0 {
		exit.Code = coded.ExitCode()
	} else if ended, isProcess := errors.AsType[*exec.ExitError](err); isProcess && ended.ProcessState != nil {
		if status, known := ended.Sys().(syscall.WaitStatus); known && status.Signaled() { // its ExitCode is -1
			exit.Code = 128 + int(status.Signal())
		}
	}

	return exit
}

// describeRun returns the exit of a run that has ended by itself, or was stopped for a failure. The end of the run must
// be marked in its log. started is zero unless the status has had the run.
func describeRun(run *podrun.Run, started time.Time, result, failure error) *workload.Exit {
	exit := describeExit(result, failure)
	if result == nil && followsKubelet(run.Pod()) { // a pod from Go fails with its probe
		exit.Code = 0
	}

	exit.Started = cmp.Or(started, run.Since())
	exit.TerminationMessage = run.TerminationMessage(exit.Code != 0)
	return exit
}

// describeStoppedRun is describeRun for a run that the node has stopped. It returns nil if nothing had been running.
func describeStoppedRun(run *podrun.Run, started time.Time, result error, isFinal bool) *workload.Exit {
	var exit *workload.Exit
	switch {
	case run.IsExit(result) && !isRefusal(result):
		exit = describeRun(run, started, result, nil)
	case !started.IsZero():
		exit = unknownExit(started)
	default:
		return nil
	}

	exit.Final = &isFinal
	return exit
}

// unknownExit is for a container that has never started, or has vanished.
func unknownExit(started time.Time) *workload.Exit {
	return &workload.Exit{
		Code:    codeOfKill,
		Reason:  reasonUnknown,
		Message: "it was not running when the pod was stopped",
		Cause:   cause.Failed,
		Started: started,
		Time:    now(),
		Final:   new(true),
	}
}

// findPodExit returns the exit that stands for a pod that has stopped: that of the first container without success, or
// else of the last. Sidecars do not count.
func findPodExit(p *workload.Pod, s *workload.PodStatus) *workload.Exit {
	exit := s.Exit
	for _, c := range s.Containers {
		if spec, _ := p.FindContainer(c.Name); spec.Sidecar {
			continue
		}

		exit = c.Exit
		if exit == nil || exit.Code != 0 {
			break
		}
	}

	if exit == nil || !s.Started.IsZero() {
		return unknownExit(s.Started)
	}
	return exit
}

// showsStop reports whether the row of a pod with Stop still follows its containers. That of a pod which moves for a
// change describes other containers by now.
func showsStop(stored *workload.PodStatus) bool {
	return stored.Stop == workload.Delete || stored.Stop == workload.Move && stored.Evicted
}

// noteOutcome is for a pod that has stopped because its row says so. It reports whether the row is to have the outcome.
func (rc *reconciler) noteOutcome(p *workload.Pod) bool {
	row, here := rc.agent.pods.Get(rc.key)
	if !here || row.Value.Finished() || !showsStop(&row.Value.Status) {
		return false
	}

	rc.changeStatus(func(s *workload.PodStatus) {
		s.Exit = findPodExit(p, s)
		s.Ready, s.Started = false, time.Time{}

		s.Outcome = workload.Failed
		if s.Exit.Code == 0 && !rc.isEvicted(p) {
			s.Outcome = workload.Succeeded
		}
	})
	return true
}

// failStopped ends a pod that the node has stopped by its own decision. The exit keeps the container's code.
func (rc *reconciler) failStopped(p *workload.Pod, code, reason, message string) {
	exit := *findPodExit(p, new(rc.currentStatus()))
	exit.Cause, exit.Reason, exit.Message = code, reason, events.Shorten(message)
	exit.Final = new(true)
	if exit.Code == 0 && !hasOwnExitCode(p) {
		exit.Code = codeOfKill
	}

	rc.record = cmp.Or(rc.record, p)
	rc.recordEnd(workload.Failed, &exit)
}

// hasOwnExitCode is false for a pod that may be a function. That returns nil when it is stopped, and its program tells
// a failure by the code.
func hasOwnExitCode(p *workload.Pod) bool { return p.Image != "" }

// recordFailure ends the runs of a pod that has stopped because its row says Fail, and reports whether it did.
func (rc *reconciler) recordFailure() bool {
	row, here := rc.agent.pods.Get(rc.key)
	if !here || row.Value.Status.Stop != workload.Fail || rc.record == nil || rc.mayRun {
		return false
	}

	exit := *findPodExit(row.Value, new(rc.currentStatus()))
	if isFinal(&exit) { // otherwise it was waiting for its restart
		exit.Cause, exit.Message = cause.JobEnded, events.Shorten("it was stopped: "+row.Value.Status.Message)
	}
	if exit.Code == 0 && !hasOwnExitCode(row.Value) {
		exit.Code = 1
	}

	exit.Final = new(true)
	rc.recordEnd(workload.Failed, &exit)
	return true
}

func isFinal(exit *workload.Exit) bool { return exit.Final != nil && *exit.Final }
