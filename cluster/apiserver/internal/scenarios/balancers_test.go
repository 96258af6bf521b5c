package scenarios

import (
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/loadbalancer"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestAnEventSaysWhyALoadBalancerIsPending(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, n *cluster.Node) {
		web := c.Do("POST", coreNS+"services", "{metadata: {name: web}, spec: {type: LoadBalancer, ports: [{port: 22}]}}")
		time.Sleep(5 * time.Second)

		status := loadbalancer.Status{Service: "default/web", Problem: "its port is taken"}
		rowsMust(loadbalancer.Statuses(n.Store).Put(t.Context(), status.Service, status))
		time.Sleep(5 * time.Second)

		wantAt(t, c.Get(coreNS+"events?fieldSelector=involvedObject.uid="+web.At("metadata.uid")), "items.#", "1",
			"items.0.reason", "SyncLoadBalancerFailed", "items.0.message", status.Problem)
	})
}
