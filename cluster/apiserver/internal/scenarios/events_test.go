package scenarios

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/eventlog"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

func TestEventsOfTheClusterNameTheirObjects(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{Cluster: cluster.LocalConfig{Nodes: 3}},
		func(t *testing.T, c *servertest.Cluster) {
			const space = "/api/v1/namespaces/shop"
			n, ctx := c.Nodes()[0], t.Context()
			await := func(about servertest.Answer, reason string) {
				t.Helper()
				c.Await("/api/v1/events?fieldSelector=reason="+reason+",involvedObject.uid="+about.At("metadata.uid"),
					"items.#", "1")
			}

			c.Do("POST", "/api/v1/namespaces", "metadata: {name: shop}")
			time.Sleep(time.Second)
			rowsMust(n.Sets.Put(ctx, "shop/web", workload.Set{Replicas: 1}))
			await(c.Get("/apis/apps/v1/namespaces/shop/deployments/web"), "ScalingReplicaSet")
			pod := c.Get(space + "/pods/" + c.Await(space+"/pods", "items.#", "1").At("items.0.metadata.name"))
			await(pod, "Scheduled")
			await(pod, "Started")
			rowsMust(n.Sets.Delete(ctx, "shop/web"))
			await(pod, "Killing")
			rowsMust(n.Pods.Put(ctx, "shop/huge", workload.Pod{Requests: map[string]int64{"a.example/gpu": 1}}))
			await(c.Get(space+"/pods/huge"), "FailedScheduling")
			await(c.Do("MERGE", "/api/v1/nodes/"+n.Name(), "spec: {unschedulable: true}"), "NodeNotSchedulable")

			time.Sleep(2 * time.Second)
			all := c.Get(space + "/events")
			rowsWant(t, c.Clients[2].Get(space+"/events"), "items", all.At("items"))
			rowsWant(t, c.Get("/apis/events.k8s.io/v1/namespaces/shop/events"),
				"items.0.note", all.At("items.0.message"))
			c.Refused(403, "own", "DELETE", space+"/events/"+all.At("items.0.metadata.name"), "")
			c.Do("DELETE", space, "")
			c.Await(space+"/events", "items.#", "0")
		})
}

func TestEventsAreBoundedAndExpire(t *testing.T) {
	scale.Gate(t)

	slow := cluster.LocalConfig{Node: cluster.Config{Failover: time.Minute}} // fewer heartbeats in the hour
	servertest.Run(t, servertest.Config{Cluster: slow}, func(t *testing.T, c *servertest.Cluster) {
		store := c.Nodes()[0].Store
		ctx, stop := context.WithTimeout(t.Context(), 110*time.Second)
		defer stop()

		flood := func(ctx context.Context) iter.Seq2[state.Event, error] {
			return func(yield func(state.Event, error) bool) {
				for i := 1; yield(state.Event{
					Time:   time.Now(),
					Object: fmt.Sprint("pod flood/p", i),
					Reason: "Placed",
				}, ctx.Err()); i++ {
					if i%300 == 0 {
						retry.Sleep(ctx, time.Second/2)
					}
				}
			}
		}

		before := store.Revision()
		_ = eventlog.Config{Store: store, Events: flood}.Record(ctx)

		count := 0
		for row := range store.Range(t.Context(), raftstore.Range{Prefix: kube.Prefix + "events/"}) {
			count += bytes.Count(row.Value, []byte("\n"))
		}

		if writes := store.Revision() - before; writes > 150 || count > 10_000 || count < 9_900 {
			t.Errorf("%d writes have left %d events", writes, count)
		}

		for _, name := range []string{"once", "again"} {
			c.Do("POST", rowsCore+"events", "{metadata: {name: "+name+"}, involvedObject: {namespace: default}}")
		}
		time.Sleep(59 * time.Minute)
		c.Do("MERGE", rowsCore+"events/again", "count: 2")
		time.Sleep(7 * time.Minute)
		rowsWant(t, c.Get("/api/v1/events"), "items.#", "1", "items.0.metadata.name", "again")
	})
}

func TestEventsOfNodesOutrankWarningsOfPods(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		burst := func(ctx context.Context) iter.Seq2[state.Event, error] {
			return func(yield func(state.Event, error) bool) {
				time.Sleep(time.Second)
				for i := range 300 {
					yield(state.Event{
						Time:    time.Now(),
						Object:  fmt.Sprint("pod default/p", i),
						Reason:  "Restarted",
						Warning: true,
					}, nil)
				}

				yield(state.Event{Time: time.Now(), Object: "node far", Reason: "Down", Warning: true}, nil)
				retry.Sleep(ctx, 3*time.Second)
			}
		}

		_ = eventlog.Config{Store: c.Nodes()[0].Store, Events: burst}.Record(t.Context())
		rowsWant(t, c.Get("/api/v1/events?fieldSelector=reason=NodeNotReady,involvedObject.name=far"), "items.#", "1")
	})
}
