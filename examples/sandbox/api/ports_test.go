package api

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// The route is one that a request has written after its key was replaced, so nothing else would close it.
func TestFailedUnexposeIsRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		check := func(_ any, err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}

		idle := cluster.Goroutines{"": func(ctx context.Context, _ cluster.Running) error {
			<-ctx.Done()
			return nil
		}}
		cfg := cluster.LocalConfig{Nodes: 3, InMemory: true, Node: cluster.Config{Run: idle.Run}}
		cfg.Configure = func(c *cluster.Config) {
			if c.Name != "n2" {
				c.Run = nil
			}
		}

		ctx := t.Context()
		nodes, err := cluster.Local(ctx, cfg)
		check(nil, err)
		defer nodes.Close()

		const pod, host = namespace + "/box", "80-box.example.net"
		node := nodes.Node("n1")
		check(node.Pods.Put(ctx, pod, workload.Pod{}))
		check(node.Pods.Wait(ctx, pod))

		// Without a gateway, Expose leaves its route and gives up.
		exposing, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		_, _ = node.Expose(exposing, pod, state.ExposeOptions{Host: host, Port: "80"})

		expectRoutes := func(want int) {
			t.Helper()
			if routes, err := values(ctx, node.Routes); len(routes) != want || err != nil {
				t.Fatalf("there are %d routes, %v; want %d", len(routes), err, want)
			}
		}
		expectRoutes(1)

		nodes.Partition("n1")
		box := sandbox{record: record{PodKey: pod}, owner: New(node, nil).accountOf(Key{Name: "gone", Hash: []byte{1}})}
		box.unexposeIfRevoked(ctx, host)

		nodes.Heal()
		time.Sleep(patience + time.Minute)
		expectRoutes(0)
	})
}
