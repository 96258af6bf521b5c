package podview

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/probing"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func summarizeStatus(s *corev1.PodStatus) string {
	text := string(s.Phase) + s.Reason
	for _, c := range slices.Concat(s.InitContainerStatuses, s.ContainerStatuses) {
		switch state := c.State; {
		case state.Terminated != nil:
			text += fmt.Sprint(" ", state.Terminated.Reason, state.Terminated.ExitCode)
		case state.Waiting != nil:
			text += " " + state.Waiting.Reason
		default:
			text += fmt.Sprint(" started=", *c.Started)
		}
		text += strings.Repeat("+", int(c.RestartCount))
	}

	if at := indexOfCondition(s.Conditions, corev1.DisruptionTarget); at >= 0 {
		text += " " + s.Conditions[at].Reason
	}
	return text
}

func TestStatusOfPodsThatStartAndEnd(t *testing.T) {
	at := time.Unix(1e9, 0)
	for want, p := range map[string]workload.Pod{
		"Running started=false": {Status: workload.PodStatus{Started: at, AwaitsStartup: true}},
		"Failed Error7": {Status: workload.PodStatus{
			Stop: workload.Delete, Outcome: workload.Failed, Exit: &workload.Exit{Code: 7, Started: at},
		}},
		"Succeeded Completed0 PreemptionByScheduler": {Status: workload.PodStatus{
			Stop: workload.Move, Evicted: true, Cause: cause.Preempted, Message: "for another",
			Outcome: workload.Succeeded, Exit: &workload.Exit{Started: at},
		}},
		"FailedDeadlineExceeded Error5": {Status: workload.PodStatus{
			Phase: workload.Failed, Exit: &workload.Exit{Code: 5, Reason: "DeadlineExceeded", Started: at},
		}},
		"FailedEvicted Error137 TerminationByKubelet": {Status: workload.PodStatus{
			Phase: workload.Failed, Evicted: true,
			Exit: &workload.Exit{Code: 137, Reason: "Evicted", Cause: cause.Evicted, Started: at},
		}},
		"Failed ContainerStatusUnknown137 PodInitializing": {
			Init: []workload.Container{{Name: "init"}},
			Status: workload.PodStatus{
				Stop: workload.Delete, Outcome: workload.Failed, Exit: &workload.Exit{Code: 137, Reason: reasonUnknown},
			},
		},
		"Failed Completed0 PodInitializing PodInitializing": {
			Init: []workload.Container{{Name: "first"}, {Name: "second"}},
			Status: workload.PodStatus{
				Stop: workload.Delete, Outcome: workload.Failed, Exit: &workload.Exit{Code: 137, Reason: reasonUnknown},
				Containers: []workload.ContainerStatus{{Name: "first", Exit: &workload.Exit{Started: at}}},
			},
		},
		"Running CrashLoopBackOff+": {Restart: workload.Never, Status: workload.PodStatus{
			Restarts: 2, Cause: cause.BackOff, Message: "it waits", Exit: &workload.Exit{Code: 42, Final: new(false)},
		}},
	} {
		p.Status.Node = "n"
		if got := summarizeStatus(describeStatus(&p)); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}

func TestContainerThatHasNeverRunHasNoIDAndNoTimes(t *testing.T) {
	exit := &workload.Exit{Code: 137, Reason: reasonUnknown, Time: time.Unix(1e9, 0)}
	p := &workload.Pod{Status: workload.PodStatus{Node: "n", Phase: workload.Failed, Exit: exit}}

	c := describeStatus(p).ContainerStatuses[0]
	if end := c.State.Terminated; c.ContainerID != "" || !end.StartedAt.IsZero() || !end.FinishedAt.IsZero() {
		t.Error(&c)
	}
}

func TestProbesNameTheServersVersion(t *testing.T) {
	for _, agent := range []string{probing.ProbeAgent, probing.HookAgent} {
		if !strings.HasSuffix(agent, "/1."+kube.Minor) {
			t.Errorf("%s, and the server has 1.%s", agent, kube.Minor)
		}
	}
}
