package agent_test

import (
	"context"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/agent"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestSucceededContainerWithOnFailureDoesNotRunAgainAfterAReboot(t *testing.T) {
	for name, c := range map[string]struct {
		isAlone bool
		record  string // that the power cut has emptied
	}{
		"the whole pod": {isAlone: true, record: "pod.json"},
		"one container": {record: "pod.containers.json"},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := &feed{pod: workload.Pod{
				Namespace:        "default",
				Name:             "p",
				Container:        "short",
				Image:            "work",
				Restart:          workload.OnFailure,
				DeleteOnEviction: true,
			}}
			if !c.isAlone {
				f.pod.Containers = []workload.Container{{Name: "long", Image: "work"}}
			}

			var runs atomic.Int32
			run := func(ctx context.Context, r runner.Running) error {
				r.Agent.Started(nil)
				if r.MainName() == "long" {
					<-ctx.Done()
					return runner.ErrDetached
				}
				runs.Add(1)
				return nil
			}
			withContainers := func(cfg *agent.Config) {
				cfg.Run = func(ctx context.Context, r runner.Running) error { return runner.RunContainers(ctx, r, run) }
			}

			a, dirs, _ := startAgent(t, f, f, withContainers)
			f.Report(t.Context(), nil, func(s *workload.PodStatus) { s.Node, s.Placement = "w1", 1 })
			time.Sleep(5 * time.Second)
			a.Close()

			if err := os.Truncate(filepath.Join(dirs.Of("default/p"), c.record), 0); err != nil {
				t.Fatal(err)
			}

			startAgent(t, f, f, withContainers, func(cfg *agent.Config) { cfg.Dirs, cfg.Logs.Root = dirs, dirs })
			synctest.Sleep(time.Minute)
			if runs.Load() != 1 || f.pod.Finished() != c.isAlone {
				t.Errorf("%s: after %d runs, the status is %+v", name, runs.Load(), f.pod.Status)
			}
		})
	}
}
