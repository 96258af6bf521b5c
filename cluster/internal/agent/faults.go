package agent

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/events"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// The reasons are Kubernetes' words.
const (
	reasonConfigError = "CreateContainerConfigError"
	reasonPullError   = "ErrImagePull"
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
