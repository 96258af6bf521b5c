package agent

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// The reasons are Kubernetes' words.
const (
	reasonConfigError  = "CreateContainerConfigError"
	reasonPullError    = "ErrImagePull"
	reasonNeverPull    = "ErrImageNeverPull"
	reasonBadImageName = "InvalidImageName"
	reasonStartError   = "StartError"
)

// pullErrorTime is how long a failed pull is the reason of a pod, before its backoff is.
const pullErrorTime = 2 * time.Second

// isRefusal reports whether a runner's error says that the pod has not run.
func isRefusal(err error) bool {
	_, forGuard := errors.AsType[*runner.GuardError](err)
	_, isPods := errors.AsType[*runner.PodError](err)
	hasFailed := errors.As(err, new(interface{ ExitCode() int }))
	return forGuard || errors.Is(err, runner.ErrWaiting) || isPods && !hasFailed
}

// isPodsFault reports whether the error of a step or a runner would be the same on other nodes. A runtime class that a
// node does not know is misspelt, or lacks the selector for the nodes that have it.
func isPodsFault(err error) bool {
	if refusal, forGuard := errors.AsType[*runner.GuardError](err); forGuard {
		if slices.Contains(refusal.Guards, workload.GuardRuntimeClass) {
			return true
		}
	}

	_, isPods := errors.AsType[*runner.PodError](err)
	return isPods
}

// obstacle is what has kept a pod or a container from starting.
type obstacle struct {
	code, reason, message string // as in the status
	image                 string
}

// describeObstacle takes the error of a step, or a runner's refusal.
func describeObstacle(err error, image string) obstacle {
	o := obstacle{code: cmp.Or(cause.Of(err), cause.CannotStart), reason: waitReason(err), image: image}
	message := cause.Describe(err)

	switch o.reason {
	case reasonPullError, reasonNeverPull, reasonBadImageName, events.ImagePullBackOff:
		o.code, message = cause.PullFailed, fmt.Sprintf("Failed to pull image %q: %s", image, message)
	case events.FailedMount:
		o.code = cause.MountFailed
	}

	o.message = events.Shorten(message)
	return o
}

// describeRestart returns the cause and the message of a container between an exit and its next run.
func describeRestart(exit *workload.Exit) (code, message string) {
	if exit.Cause == cause.PlannedRestart {
		return cause.PlannedRestart, "restarting container: " + exit.Message
	}
	return cause.BackOff, events.Shorten("back-off restarting failed container: " + exit.Message)
}

// describeFailure returns the cause and the message of the error that ends a run. The words of an application's own
// error stay as they are.
func describeFailure(err error) (code, message string) {
	if _, isPods := errors.AsType[*runner.PodError](err); isPods {
		return cause.CannotStart, events.Shorten(cause.Describe(err))
	}
	return cmp.Or(cause.Of(err), cause.Failed), events.Shorten(err.Error())
}

// showFailure returns the change of a status whose run is being stopped for an error.
func showFailure(err error) func(*workload.PodStatus) {
	return func(s *workload.PodStatus) {
		s.Ready = false
		s.Cause, s.Message = describeFailure(err)
	}
}

// waitReason returns PodStatus.Reason.
func waitReason(refusal error) string {
	if explained := interface{ WaitReason() string }(nil); errors.As(refusal, &explained) {
		return shortenReason(explained.WaitReason())
	}
	if reason := reasonOfPodError(refusal); reason != "" {
		return reason
	}
	return reasonConfigError
}

// reasonOfPodError returns "" unless the error has a PodError with a reason.
func reasonOfPodError(err error) string {
	if fault, isPods := errors.AsType[*runner.PodError](err); isPods {
		return shortenReason(fault.Reason)
	}
	return ""
}

func shortenReason(reason string) string { return events.Shorten(fmt.Sprintf("%.64s", reason)) }

// pauseAfterFailure waits for the next attempt with sleep, which reports whether it has taken its whole time. In a long
// pause after a failed pull, the status says that the pod backs off.
func pauseAfterFailure(
	pause time.Duration, reason string, sleep func(time.Duration) bool, changeStatus func(func(*workload.PodStatus)),
) {
	if reason != reasonPullError || pause <= pullErrorTime {
		sleep(pause)
		return
	}

	if sleep(pullErrorTime) {
		changeStatus(func(s *workload.PodStatus) { s.Reason = events.ImagePullBackOff })
		sleep(pause - pullErrorTime)
	}
}
