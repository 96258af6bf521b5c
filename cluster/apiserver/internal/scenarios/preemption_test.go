package scenarios

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/scheduler"
)

// In each round a preemptor needs the host port of one pod, while a client evicts the other pod of the same budget.
func TestPreemptionAndEvictionSpendOneBudget(t *testing.T) {
	var cfg servertest.Config
	cfg.Cluster.Node.Tune = func(p *cluster.Parts) { p.Scheduler.Preempt = scheduler.PreemptWithinBudget }

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		pods := c.Nodes()[0].Pods
		for round, evictAfter := range []time.Duration{0, 0, 0, 0, time.Second} {
			labels := map[string]string{"round": fmt.Sprint(round)}
			port := []scheduler.HostPort{{Port: uint16(2000 + round)}}
			victim, other := fmt.Sprint("victim", round), fmt.Sprint("other", round)
			c.Do("POST", "/apis/policy/v1/namespaces/default/poddisruptionbudgets", fmt.Sprintf(
				`{metadata: {name: b%d}, spec: {minAvailable: 1, selector: {matchLabels: {round: "%[1]d"}}}}`, round))
			rowsMust(pods.Put(t.Context(), "default/"+victim,
				workload.Pod{Labels: labels, HostPorts: port, DeleteOnEviction: true}))
			rowsMust(pods.Put(t.Context(), "default/"+other, workload.Pod{
				Labels:           labels,
				Priority:         1,
				DeleteOnEviction: true,
			}))

			time.Sleep(5 * time.Second)

			var wg sync.WaitGroup
			wg.Go(func() {
				time.Sleep(evictAfter)
				c.Try("POST", podsAt+"/"+other+"/eviction", "metadata: {name: "+other+"}")
			})
			rowsMust(pods.Put(t.Context(), fmt.Sprint("default/high", round),
				workload.Pod{Priority: 1, HostPorts: port}))
			wg.Wait()

			time.Sleep(5 * time.Second)
			left := c.Get(fmt.Sprint(podsAt, "?labelSelector=round=", round))
			wantAt(t, left, "items.#", "1")
			if evictAfter > 0 {
				wantAt(t, left, "items.0.metadata.name", other)
			}
		}
	})
}
