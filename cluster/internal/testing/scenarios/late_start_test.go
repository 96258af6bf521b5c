package scenarios

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/runner/runnertest"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// withLateRunner is a node on a busy machine: its pods are reported as ready before run gets its turn.
func withLateRunner(run func(context.Context, cluster.Running) error) cluster.LocalConfig {
	late := func(ctx context.Context, r cluster.Running) error {
		time.Sleep(500 * time.Millisecond)
		return run(ctx, r)
	}
	return cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Run: late}}
}

func slowContainers() func(context.Context, cluster.Running) error {
	containers := new(runnertest.Containers)
	return func(ctx context.Context, r cluster.Running) error {
		r.Agent.HoldProbes()
		time.Sleep(3 * time.Second)
		return containers.Run(ctx, r)
	}
}

func TestALateStartFailsNoProbe(t *testing.T) {
	simulate(t, withLateRunner(slowContainers()), func(s *simulation) {
		n := s.Node("n1")
		probe := &workload.Probe{Command: []string{"true"}, Delay: time.Millisecond, Failures: 1}
		must(n.Pods.Put(s.ctx, "default/p", workload.Pod{Image: "box", Liveness: probe}))(s.t)

		time.Sleep(5 * time.Second)
		if status := s.pod(n, "default/p").Status; !status.Ready || status.Restarts > 0 {
			s.t.Errorf("%+v", status)
		}
	})
}

func TestCallsSucceedOnceAPodIsReportedReady(t *testing.T) {
	simulate(t, withLateRunner(slowContainers()), func(s *simulation) {
		t, n, args := s.t, s.Node("n1"), []string{"true"}
		calls := map[string]func(key string) error{
			"exec":  func(key string) error { return n.Exec(s.ctx, key, cluster.ExecOptions{Command: args}) },
			"pause": func(key string) error { return n.Pods.Pause(s.ctx, key) },
			"run": func(key string) error {
				return n.Session(key).Run(s.ctx, session.Command{Args: args}, session.Streams{})
			},
			"write": func(key string) error {
				return n.Session(key).WriteFile(s.ctx, "/f", strings.NewReader("x"), session.WriteOptions{})
			},
			"logs": func(key string) error { return must(n.Logs(s.ctx, key, cluster.LogOptions{}))(t).Close() },
		}

		prepare := workload.Container{Name: "prepare", Image: "box", Command: []string{"sleep", "1"}}
		for i, pod := range []workload.Pod{{Image: "box"}, {Image: "box", Init: []workload.Container{prepare}}} {
			for _, delay := range []time.Duration{0, time.Second} { // before and after HoldProbes
				for name, call := range calls {
					key := fmt.Sprintf("default/%s-%d-%v", name, i, delay)
					must(n.Pods.Put(s.ctx, key, pod))(t)
					must(n.Pods.Wait(s.ctx, key))(t)

					time.Sleep(delay)
					if err := call(key); err != nil {
						t.Errorf("%s: %v", key, err)
					}
				}
			}
		}

		s.rollOut(n, poolKey, workload.Set{Replicas: 1, Pod: workload.Pod{Image: "box"}})
		for range 3 {
			check(t, calls["write"](s.take(n, workload.TakeOptions{}).Key()))
		}
	})
}

func TestCallsFailInTimeIfALateRunnerStartsNothing(t *testing.T) {
	run := func(ctx context.Context, r cluster.Running) error {
		if r.Name == "function" {
			return servePodName(ctx, r)
		}

		return runner.RunContainers(ctx, r, func(ctx context.Context, r cluster.Running) error {
			if r.Name == "stuck" {
				<-ctx.Done()
			}
			return runner.ErrWaiting
		})
	}

	simulate(t, withLateRunner(run), func(s *simulation) {
		t, n := s.t, s.Node("n1")
		for key, c := range map[string]struct {
			pod   workload.Pod
			want  error
			limit time.Duration
		}{
			"default/function": {workload.Pod{}, errors.ErrUnsupported, 3 * time.Second},
			"default/rejected": {workload.Pod{}, cluster.ErrNotRunning, time.Second},
			"default/grouped":  {workload.Pod{PreStop: &workload.Hook{Sleep: time.Second}}, cluster.ErrNotRunning, time.Second},
			"default/stuck":    {workload.Pod{}, cluster.ErrNotRunning, 31 * time.Second},
		} {
			must(n.Pods.Put(s.ctx, key, c.pod))(t)
			must(n.Pods.Wait(s.ctx, key))(t)

			ctx, cancel := context.WithTimeout(s.ctx, c.limit)
			expectError(t, key, n.Exec(ctx, key, cluster.ExecOptions{Command: []string{"true"}}), c.want)
			cancel()
		}
	})
}
