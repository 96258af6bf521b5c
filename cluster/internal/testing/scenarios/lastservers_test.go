package scenarios

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// openServers opens servers with the default timings, and returns their names once each runs a pod. The pod of n1 calls
// atStop before it ends.
func (s *tokenSite) openServers(count int, atStop func(cluster.Running)) []string {
	s.t.Helper()
	names := []string{"n1", "n2", "n3", "n4", "n5"}[:count]

	first := s.config("n1", cluster.NewCluster)
	first.Failover = 0
	first.Run = func(ctx context.Context, r cluster.Running) error {
		<-ctx.Done()
		atStop(r)
		return nil
	}

	n1 := s.start(first)
	token, _ := s.createToken(n1, cluster.TokenOptions{Role: cluster.ServerRole})
	for _, name := range names[1:] {
		cfg := s.config(name, token, "n1")
		cfg.Failover = 0
		s.start(cfg)
	}
	s.awaitReady(names...)

	voters := count - 1 + count%2
	s.within(time.Minute, "the servers vote", func() bool { return n1.Store.Stats().Voters >= voters })
	s.rollOut(n1, "default/web", workload.Set{Replicas: count})
	return names
}

func TestAllServersStopPromptly(t *testing.T) {
	scale.Gate(t)

	mixed := func(n *cluster.Node, ctx context.Context) error {
		if n.Name() == "n1" {
			return n.Shutdown(ctx)
		}
		return n.GracefulStop(ctx)
	}

	for call, stop := range map[string]stopCall{
		"Shutdown": (*cluster.Node).Shutdown, "GracefulStop": (*cluster.Node).GracefulStop, "mixed": mixed,
	} {
		for count := 1; count <= 5; count++ { // the fourth is a standby until there is a fifth
			for _, atOnce := range slices.Compact([]int{1, count}) {
				t.Run(fmt.Sprint(call, "/", count, " servers/", atOnce, " at once"), func(t *testing.T) {
					if call == "mixed" || count == 1 {
						scale.Nightly(t)
					}

					atTokenSite(t, func(s *tokenSite) {
						for names := range slices.Chunk(s.openServers(count, func(cluster.Running) {}), atOnce) {
							began := time.Now()
							s.stopTogether(stop, names...)
							t.Log(names, time.Since(began))
							if took := time.Since(began); took > 10*time.Second {
								t.Errorf("%v have stopped after %v", names, took)
							}
						}
					})
				})
			}
		}
	}
}

func TestSlowPodKeepsItsGraceWhenAllServersStop(t *testing.T) {
	scale.Gate(t)

	const podTakes = 15 * time.Second
	atTokenSite(t, func(s *tokenSite) {
		names := s.openServers(3, func(r cluster.Running) {
			select {
			case <-time.After(podTakes):
			case <-r.Kill:
				t.Error("the pod is killed")
			}
		})

		began := time.Now()
		s.stopTogether((*cluster.Node).Shutdown, names...)
		if took := time.Since(began); took < podTakes || took > podTakes+5*time.Second {
			t.Errorf("the stops took %v", took)
		}
	})
}

func TestLastServerTakesNoCrashForAStop(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		s.openThree()
		s.stopTogether((*cluster.Node).Shutdown, "n1")
		s.close("n2")

		if err := s.nodes["n3"].Shutdown(s.limited(time.Minute)); err == nil {
			t.Error("Shutdown returns nil")
		}
	})
}
