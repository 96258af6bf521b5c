package agent

import (
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/events"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func (rc *reconciler) reportUnenforced(names []string) {
	rc.changeStatus(func(s *workload.PodStatus) { s.Unenforced = names })
}

// reportRefusal logs a reason only once, since it is the same at each attempt until the node runs another program.
func (rc *reconciler) reportRefusal(refusal error) {
	message := events.Shorten("it cannot start: " + refusal.Error())
	if rc.currentStatus().Message != message {
		rc.log.Warn("pod cannot start", "pod", rc.key, "error", refusal)
	}

	rc.changeStatus(func(s *workload.PodStatus) {
		s.Phase = workload.Starting
		s.Ready = false
		s.Started = time.Time{}
		s.Message = message
		s.Reason = waitReason(refusal)
	})
}

// isRefusal reports whether a runner's error says that the pod has not run.
func isRefusal(err error) bool {
	_, forGuard := errors.AsType[*runner.GuardError](err)
	return forGuard || errors.Is(err, runner.ErrWaiting)
}

// waitReason returns PodStatus.Reason.
func waitReason(refusal error) string {
	if explained := interface{ WaitReason() string }(nil); errors.As(refusal, &explained) {
		return events.Shorten(fmt.Sprintf("%.64s", explained.WaitReason()))
	}
	return "CreateContainerConfigError"
}
