package agent_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/agent"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestNodeRejectsAPodOfTheAPIForWhichItHasNoRoom(t *testing.T) {
	for _, resource := range []string{"cpu", "memory", "ephemeral-storage"} {
		for requested, want := range map[int64]string{100: "", 101: "OutOf" + resource} {
			synctest.Test(t, func(t *testing.T) {
				f := &feed{pod: workload.Pod{
					Namespace: "default", Name: "p", Container: "c", Image: "app", DeleteOnEviction: true,
					Requests: map[string]int64{resource: requested},
				}}
				_, _, running := startAgent(t, f, f, func(cfg *agent.Config) {
					cfg.RunsImages = true
					cfg.Allocatable = func() map[string]int64 { return map[string]int64{resource: 100} }
				})

				f.Report(t.Context(), nil, func(s *workload.PodStatus) { s.Node, s.Placement = "w1", 1 })
				synctest.Sleep(time.Second)

				var reason string
				if exit := f.pod.Status.Exit; exit != nil {
					reason = exit.Reason
				}
				if reason != want || running.Load() != (want == "") {
					t.Errorf("with %d of %s, the reason is %q; want %q", requested, resource, reason, want)
				}
			})
		}
	}
}
