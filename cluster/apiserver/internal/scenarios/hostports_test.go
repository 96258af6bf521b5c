package scenarios

import (
	"testing"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/netpolicy"
)

func TestAnnotationForHostPortsSurvivesEditsAndObeysPodSecurity(t *testing.T) {
	const (
		asks = "annotations: {" + workload.AnnotationHostPorts + ": game}"
		spec = "spec: {containers: [{name: c, image: i, ports: [{name: game, containerPort: 7, protocol: UDP}]}]}"
	)

	cfg := servertest.Config{Cluster: cluster.LocalConfig{Nodes: 1}}
	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		n := c.Nodes()[0]
		c.Do("POST", podsAt, "{metadata: {name: a, "+asks+"}, "+spec+"}")
		before, err := n.Pods.Wait(t.Context(), "default/a")
		if err != nil || !before.HostAddr("game").IsValid() {
			t.Fatalf("%+v, %v", before.Status, err)
		}

		owned := netpolicy.NetworkPolicy{Owner: before.OwnerKey()}
		if _, err := n.Policies.Put(t.Context(), "default/a", owned); err != nil {
			t.Fatal(err)
		}

		c.Do("MERGE", podsAt+"/a", "metadata: {labels: {a: b, "+workload.LabelPod+": null}}")
		after, err := n.Pods.Wait(t.Context(), "default/a")
		if err != nil || after.HostAddr("game") != before.HostAddr("game") || after.Labels[workload.LabelPod] == "" {
			t.Errorf("after an edit: %+v, %v", after, err)
		}

		const policyAt = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies/a"
		c.Do("MERGE", policyAt, "metadata: {labels: {a: b}}")
		c.Refused(422, "must be the key of an object in the namespace", "MERGE", policyAt,
			"metadata: {annotations: {clusterparts.github.io/owner: /cluster/pods/other/a}}")
		if row, err := n.Policies.Get(t.Context(), "default/a"); row.Value.Owner != before.OwnerKey() {
			t.Errorf("after an edit: %+v, %v", row.Value, err)
		}

		c.Do("MERGE", defaultNamespaceAt, securityLabel("enforce", "baseline"))
		c.Refused(403, "hostPort", "POST", podsAt, "{metadata: {name: b, "+asks+"}, "+spec+"}")
		c.Do("POST", podsAt, "{metadata: {name: b}, "+spec+"}")
		c.Refused(403, "hostPort", "MERGE", podsAt+"/b", "metadata: {"+asks+"}")
	})
}
