package scenarios

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestTheServerShowsItsOwnGroupsAndClasses(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		wantAt(t, c.Get("/apis/scheduling.k8s.io/v1/priorityclasses/system-node-critical"), "value", "2000001000")
		wantAt(t, c.Get("/api/v1/componentstatuses/store"), "conditions.0.status", "True")
		wantAt(t, c.Get(apiServices+"v1."), availabilityPath, "Local")
		c.Refused(404, "", "GET", apiServices+"v1beta1.metrics.k8s.io", "")

		apps := c.Get(apiServices + "v1.apps")
		c.Do("POST", crdPath, gizmoDefinition)
		c.Await(apiServices+"v2.shop.example", availabilityPath, "Local")
		c.Do("DELETE", crdPath+"/gizmos.shop.example", "")
		c.Await(apiServices+"v2.shop.example", "code", "404")
		wantAt(t, c.Get(apiServices+"v1.apps"), "metadata.resourceVersion", apps.GetResourceVersion())
	})
}

func TestLeasesOfLiveNodesAreRenewedWhileTheyAreRead(t *testing.T) {
	scale.Gate(t)

	const leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
	var cfg servertest.Config
	cfg.Cluster.Workers = 1

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		ageOf := func(node string) time.Duration {
			return time.Since(rowsMust(time.Parse(time.RFC3339, c.Get(leases+"/"+node).At("spec.renewTime"))))
		}

		wantAt(t, c.Await(leases+"/w1", "spec.holderIdentity", "w1"),
			"metadata.ownerReferences.0.uid", c.Get("/api/v1/nodes/w1").At("metadata.uid"))
		c.Refused(403, "its node", "DELETE", leases+"/w1", "")

		c.Node("w1").Close()
		time.Sleep(10 * time.Minute)
		if ageOf("n1") > time.Second || ageOf("w1") < time.Minute {
			t.Errorf("n1 was renewed %v ago, and w1 %v", ageOf("n1"), ageOf("w1"))
		}

		store := c.Node("n1").Store
		before := store.Revision()
		events := c.Get(leases + "?watch=1&timeoutSeconds=35").Body
		time.Sleep(time.Minute)
		if writes := store.Revision() - before; writes != 3 || strings.Count(events, "MODIFIED") != 3 {
			t.Errorf("%d writes, and the events %s", writes, events)
		}
	})
}

func TestADeadlineMovesAPodToAnotherQuota(t *testing.T) {
	onOneServer(t, func(_ *testing.T, c *servertest.Cluster) {
		const quotas = coreNS + "resourcequotas"
		c.Do("POST", coreNS+"pods", "{metadata: {name: a}, spec: {"+bareSpec+"}}")
		c.Do("POST", quotas, "{metadata: {name: q}, spec: {hard: {pods: 1, count/pods: 1}, scopes: [NotTerminating]}}")
		c.Await(quotas+"/q", "status.used.pods", "1")
		c.Refused(403, "requested: count/pods=1,pods=1", "POST", coreNS+"pods",
			"{metadata: {name: b}, spec: {"+bareSpec+"}}")

		c.Do("MERGE", coreNS+"pods/a", "spec: {activeDeadlineSeconds: 3600}")
		c.Await(quotas+"/q", "status.used.pods", "0")
	})
}
