package agent_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/agent"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestHaltFailsAPodThatMustNotRunTwice(t *testing.T) {
	const failed, repeated = "Failed, disrupted true, runs 1", "Running, disrupted false, runs 2"

	for name, c := range map[string]struct {
		change func(*workload.Pod)
		want   string
	}{
		"of a Job":          {func(*workload.Pod) {}, failed},
		"single":            {func(p *workload.Pod) { p.Origin.Kind = "" }, failed},
		"applied":           {func(p *workload.Pod) { p.Origin.Kind, p.DeleteOnEviction = "", false }, failed},
		"single, from Go":   {func(p *workload.Pod) { p.Origin.Kind, p.DeleteOnEviction = "", false }, repeated},
		"with a hook":       {func(p *workload.Pod) { p.PreStop = &workload.Hook{Sleep: time.Second} }, failed},
		"of an earlier Job": {func(p *workload.Pod) { p.DeleteOnEviction = false }, repeated},
		"with OnFailure":    {func(p *workload.Pod) { p.Restart = workload.OnFailure }, repeated},
		"during its pull":   {func(p *workload.Pod) { p.Image = "missing" }, "Starting, disrupted false, runs 0"},
	} {
		// The shorter halt is called off while the pod stops.
		for _, length := range []time.Duration{3 * time.Second, 20 * time.Second} {
			synctest.Test(t, func(t *testing.T) {
				f := &feed{pod: workload.Pod{
					Namespace:        "default",
					Name:             "p",
					Container:        "main",
					Image:            "work",
					Restart:          workload.Never,
					Origin:           workload.Origin{Kind: workload.Job},
					DeleteOnEviction: true,
				}}
				f.isApplied = name == "applied"
				c.change(&f.pod)

				if got := haltFor(t, f, length); got != c.want {
					t.Errorf("%s, after a halt of %v: %s; want %s", name, length, got, c.want)
				}
			})
		}
	}
}

// haltFor runs a pod that takes 5 s to stop, halts it, and says what has become of it.
func haltFor(t *testing.T, f *feed, length time.Duration) string {
	t.Helper()

	var runs atomic.Int32
	run := func(ctx context.Context, r runner.Running) error {
		if r.Image != "missing" {
			runs.Add(1)
			r.Agent.Started(nil)
		}
		<-ctx.Done()
		time.Sleep(5 * time.Second)
		return nil
	}
	a, _, _ := startAgent(t, f, f, func(cfg *agent.Config) {
		cfg.RunsImages = true
		cfg.Run = func(ctx context.Context, r runner.Running) error { return runner.RunContainers(ctx, r, run) }
	})

	f.Report(t.Context(), nil, func(s *workload.PodStatus) { s.Node, s.Placement = "w1", 1 })
	time.Sleep(5 * time.Second)

	ctx, cancel := context.WithTimeout(t.Context(), length)
	defer cancel()
	if err := a.Halt(ctx, func(*workload.Pod) bool { return true }); err != nil && ctx.Err() == nil {
		t.Fatal(err)
	}

	synctest.Sleep(time.Minute)
	return fmt.Sprintf("%s, disrupted %v, runs %d", f.pod.Status.Phase, f.pod.Status.Evicted, runs.Load())
}
