package scenarios

import (
	"context"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/testing/browsertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func onePausingNode() cluster.LocalConfig {
	return cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Run: func(ctx context.Context, r cluster.Running) error {
		r.PauseWith(func(context.Context, bool) error { return nil })
		<-ctx.Done()
		return nil
	}}}
}

func takeAndPauseARoom(ctx context.Context, t *testing.T, n *cluster.Node) workload.Pod {
	must(n.Sets.Put(ctx, "default/rooms", workload.Set{Pool: &workload.Pool{Buffer: 2}}))(t)
	must(n.Sets.Wait(ctx, "default/rooms"))(t)

	pod := must(n.Sets.Take(ctx, "default/rooms", workload.TakeOptions{TTL: 210 * time.Minute, Protected: true}))(t)
	check(t, n.Pods.Pause(ctx, pod.Key()))
	return pod
}

func TestStateAndMetricsShowAPool(t *testing.T) {
	simulate(t, onePausingNode(), func(s *simulation) {
		n := s.Node("n1")
		pod := takeAndPauseARoom(s.ctx, s.t, n)
		time.Sleep(2 * time.Second)

		expectMetrics(s.t, n, `cluster_sets_ready{set="default/rooms"} 2`, `cluster_sets_taken{set="default/rooms"} 1`)
		for _, text := range []string{
			`"replicas":2,"taken":1`,
			`"set":"default/rooms","state":"Paused"`,
			`"taken":true,"protected":true,"expires":"` + pod.Expires.Format(time.RFC3339Nano),
		} {
			expectHealth(s.t, n, "/state.json", 200, text)
		}
	})
}

func TestPageInChromiumShowsAPool(t *testing.T) {
	scale.Nightly(t)

	b := browsertest.Start(t)
	ctx, c := openInRealTime(t, onePausingNode())
	pod := takeAndPauseARoom(ctx, t, c.Node("n1"))

	server := httptest.NewServer(c.Node("n1").Handler())
	defer server.Close()

	b.Call("Page.navigate", nil, "url", server.URL)
	b.AwaitText("#sets", "2/2 ready · 1 taken")
	b.AwaitText("#pod-list", "Paused", "taken · protected · expires in 3 h")

	b.Call("Page.navigate", nil, "url", server.URL+"/#pod/"+pod.Key())
	b.AwaitText("#facts", "default/rooms", "3 h", "from drains and preemption")
}
