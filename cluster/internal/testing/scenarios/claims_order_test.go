package scenarios

import (
	"fmt"
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// Pods and claims reach the scheduler through separate watches. With many claims, the pod's would be the faster.
func TestPodIsNotSaidToLackTheClaimsThatCameWithIt(t *testing.T) {
	scale.Gate(t)

	simulate(t, cluster.LocalConfig{Nodes: 1}, func(s *simulation) {
		n, set := s.Node("n1"), workload.Set{Kind: workload.StatefulSet, Replicas: 12}
		for i := range 8 {
			set.Claims = append(set.Claims, workload.Claim{Name: fmt.Sprint("data", i)})
		}

		s.rollOut(n, "default/db", set)
		for _, e := range n.Events() {
			if e.Reason == "Unschedulable" {
				t.Errorf("%s: %s", e.Object, e.Message)
			}
		}

		must(n.Pods.Put(s.ctx, "default/lacking", workload.Pod{Claims: []string{"missing"}}))(t)
		s.within(failover, "a pod whose claim is missing says so", func() bool {
			return hasEvent(n, "Unschedulable", "it waits for the claim default/missing, which does not exist")
		})
	})
}
