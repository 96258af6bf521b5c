package scenarios

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestAnImageIsReadyWithOnePortOpen(t *testing.T) {
	scale.Gate(t)

	run := func(ctx context.Context, r cluster.Running) error {
		if r.Name == "deaf" {
			<-ctx.Done()
			return nil
		}
		_, err := r.Listen("80")
		<-ctx.Done()
		return err
	}

	images := attach("images", cluster.Attachment{})
	images.RunImage = run
	for mode, advice := range map[state.NetworkMode]string{
		cluster.Loopback:      "readiness probe",
		cluster.SharedAddress: "$PORT",
	} {
		cfg := cluster.Config{Run: run, Addons: []cluster.Addon{images}, PodNetwork: cluster.PodNetwork{Mode: mode}}
		simulate(t, cluster.LocalConfig{Nodes: 1, Node: cfg}, func(s *simulation) {
			t, n := s.t, s.Nodes()[0]
			for name, image := range map[string]string{"image": "web", "deaf": "web", "function": ""} {
				must(n.Pods.Put(s.ctx, "default/"+name, workload.Pod{
					Image: image,
					Ports: []clusterparts.PodPort{{Port: 443}, {Port: 80}},
				}))(t)
			}

			time.Sleep(failover)
			if deaf := s.pod(n, "default/deaf").Status; deaf.Ready || !strings.Contains(deaf.Message, advice) {
				t.Errorf("%+v", deaf)
			}

			image, function := s.pod(n, "default/image").Status, s.pod(n, "default/function").Status
			if !image.Ready || function.Ready {
				t.Errorf("%+v\n%+v", image, function)
			}
		})
	}
}

func TestAnImageIsNotReadyWhileABusyMachineGetsToItsRunner(t *testing.T) {
	images := attach("images", cluster.Attachment{})
	images.RunImage = func(ctx context.Context, r cluster.Running) error {
		time.Sleep(time.Second)
		r.Agent.HoldProbes()
		<-ctx.Done() // it is never pulled
		return nil
	}

	simulate(t, cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Addons: []cluster.Addon{images}}},
		func(s *simulation) {
			n := s.Nodes()[0]
			must(n.Pods.Put(s.ctx, "default/a", workload.Pod{Image: "web"}))(s.t)
			time.Sleep(failover)
			if status := s.pod(n, "default/a").Status; status.Node == "" || !status.ReadySince.IsZero() {
				s.t.Errorf("%+v", status)
			}
		})
}

func TestAPodIsStartingUntilItsRunnerHasStartedIt(t *testing.T) {
	run := func(ctx context.Context, r cluster.Running) error {
		r.Agent.HoldProbes()
		time.Sleep(2 * failover) // a slow pull
		r.Agent.Started(nil)
		<-ctx.Done()
		return nil
	}

	simulate(t, cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Run: run}}, func(s *simulation) {
		n := s.Nodes()[0]
		// So it is never ready.
		must(n.Pods.Put(s.ctx, "default/a", workload.Pod{Ports: []clusterparts.PodPort{{Port: 80}}}))(s.t)
		for _, want := range []workload.Phase{workload.Starting, workload.Running} {
			time.Sleep(failover * 3 / 2)
			if s.pod(n, "default/a").Status.Phase != want {
				s.t.Errorf("%+v, want %s", s.pod(n, "default/a").Status, want)
			}
		}
	})
}
