package scenarios

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/scheduler"
)

func waitForStop(ctx context.Context, _ cluster.Running) error {
	<-ctx.Done()
	return nil
}

func TestAGangIsBoundInOneTransaction(t *testing.T) {
	onOneNode(t, cluster.Config{Run: waitForStop}, func(s *simulation, n *cluster.Node) {
		must(n.Gangs.Put(s.ctx, "default/g", scheduler.Gang{Min: 100}))(t)
		for i := range 100 { // more than the loop's workers
			must(n.Pods.Put(s.ctx, fmt.Sprint("default/p", i), workload.Pod{Gang: "g"}))(t)
		}
		time.Sleep(5 * time.Second)

		first := s.pod(n, "default/p0").Status
		for i := range 100 {
			status := s.pod(n, fmt.Sprint("default/p", i)).Status
			if status.Node == "" || status.Placement != first.Placement {
				t.Fatalf("pod %d has the placement %d, and the first pod %d", i, status.Placement, first.Placement)
			}
		}
	})
}

func TestAPodThatGrowsWhileItIsPlacedIsPlacedAgain(t *testing.T) {
	cfg := cluster.Config{Run: waitForStop, Resources: scheduler.Resources{"cpu": 1000}}
	simulate(t, cluster.LocalConfig{Nodes: 1, Node: cfg}, func(s *simulation) {
		n := s.Node("n1")
		for i := range 20 {
			key := fmt.Sprint("default/p", i)
			must(n.Pods.Put(s.ctx, key, workload.Pod{Requests: amounts{"cpu": 10}}))(t)
			must(n.Pods.Update(s.ctx, key, func(p *workload.Pod) error {
				if p.Status.Node == "" {
					p.Requests["cpu"] = 2000
				}
				return nil
			}))(t)
			time.Sleep(time.Second)

			if p := s.pod(n, key); p.Status.Node != "" && p.Requests["cpu"] > 1000 {
				t.Fatalf("%s requests %d millicores of a node that has 1000", key, p.Requests["cpu"])
			}
		}
	})
}
