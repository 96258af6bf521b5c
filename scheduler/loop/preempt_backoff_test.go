package loop

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

// A spread lets only a few replicas preempt or start at a time. No such wave may wait for a timer.
func TestSpreadPreemptorsWaitForNoBackoff(t *testing.T) {
	const replicas = 30
	cpu, labels := scheduler.Resources{"cpu": 1}, clusterparts.Labels{"app": "web"}
	selector, err := clusterparts.NewSelector(labels)
	if err != nil {
		t.Fatal(err)
	}

	for _, batch := range []int{4, 256} {
		synctest.Test(t, func(t *testing.T) {
			c := &fakeCluster{}
			for i := range replicas {
				name := fmt.Sprint("n", i)
				zone := clusterparts.Labels{clusterparts.LabelZone: fmt.Sprint("z", i%3)}
				c.nodes.Put(name, scheduler.Node{Name: name, Labels: zone, Allocatable: cpu}, 0)

				victim := scheduler.Pod{Namespace: "d", Name: "on-" + name, Node: name, Requests: cpu}
				c.pods.Put(victim.Key(), victim, 0)

				p := scheduler.Pod{Namespace: "d", Name: fmt.Sprint("web", i), Labels: labels, Requests: cpu}
				p.Priority = 5
				p.Spread = []scheduler.Spread{{Selector: selector, TopologyKey: clusterparts.LabelZone, MaxSkew: 1}}
				c.pods.Put(p.Key(), p, 0)
			}
			c.markSynced()

			cfg := c.config()
			cfg.Preempt, cfg.Batch, cfg.Workers = scheduler.PreemptLower, batch, 2
			cfg.Evict = func(_ context.Context, ref scheduler.PodRef, _ string) error {
				c.pods.Delete(ref.String(), 0)
				return nil
			}
			runLoop(t, cfg, func() {
				advanceTime(time.Millisecond)
				if got := c.bindCount(); got != replicas {
					t.Errorf("with batches of %d, %d of %d replicas are bound", batch, got, replicas)
				}
			})
		})
	}
}
