package agent_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/agent"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func (f *feed) Evict(ctx context.Context, p *workload.Pod, _ string) error {
	return f.Report(ctx, p, func(s *workload.PodStatus) { s.Stop = workload.Move })
}

func TestShutdownCostsAJobNoRetry(t *testing.T) { shutDownDuringBackoff(t, workload.Job) }

func TestShutdownDeletesNoSinglePod(t *testing.T) { shutDownDuringBackoff(t, "") }

func shutDownDuringBackoff(t *testing.T, kind workload.Kind) {
	t.Helper()

	for _, wouldDelete := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			f := &feed{pod: workload.Pod{
				Namespace:        "default",
				Name:             "p",
				Container:        "main",
				Image:            "work",
				Restart:          workload.OnFailure,
				Backoff:          time.Minute,
				Origin:           workload.Origin{Kind: kind},
				DeleteOnEviction: wouldDelete,
			}}
			a, _, _ := startAgent(t, f, f, func(cfg *agent.Config) {
				cfg.RunsImages = true
				cfg.Run = func(context.Context, runner.Running) error { return errors.New("it has crashed") }
			})

			f.Report(t.Context(), nil, func(s *workload.PodStatus) { s.Node, s.Placement = "w1", 1 })
			time.Sleep(5 * time.Second)
			if err := a.Shutdown(t.Context()); err != nil {
				t.Fatal(err)
			}

			synctest.Wait()
			if s := f.pod.Status; (s.Node == "w1" && s.Stop == "") != wouldDelete {
				t.Errorf("DeleteOnEviction is %v, and the status is %+v", wouldDelete, s)
			}
		})
	}
}
