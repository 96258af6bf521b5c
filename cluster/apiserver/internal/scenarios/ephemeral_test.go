package scenarios

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	ephemeralClaims = coreNS + "persistentvolumeclaims"
	ephemeralSpec   = `containers: [{name: a, image: a, volumeMounts: [{name: v, mountPath: /v}]}],
	  volumes: [{name: v, ephemeral: {volumeClaimTemplate: {metadata: {labels: {a: b}, annotations: {c: d}},
	    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Ki}}}}}}]`
)

func TestEphemeralClaimsAreAdmittedAndOwned(t *testing.T) {
	runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		const quota = coreNS + "resourcequotas/q"
		c.Do("POST", coreNS+"resourcequotas", "{metadata: {name: q}, spec: {hard: {persistentvolumeclaims: 1}}}")
		c.Await(quota, "status.used.persistentvolumeclaims", "0")

		uid := c.Do("POST", podsAt, "{metadata: {name: bare}, spec: {"+ephemeralSpec+"}}").At("metadata.uid")
		pod := c.Await(podsAt+"/bare", "status.phase", "Running")
		wantAt(t, pod, "spec.volumes.0.ephemeral.volumeClaimTemplate.metadata.labels.a", "b")
		wantAt(t, c.Get(ephemeralClaims+"/bare-v"), "metadata.labels.a", "b", "metadata.annotations.c", "d",
			"metadata.ownerReferences.#", "1", "metadata.ownerReferences.0.uid", uid)

		postSetOf(c, "Deployment", "web", ephemeralSpec)
		time.Sleep(time.Minute)
		const ofSet = podsAt + "?labelSelector=app=web"
		if waiting := c.Get(ofSet); waiting.At("items.0.spec.nodeName") != "<nil>" ||
			!strings.Contains(waiting.Body, "exceeded quota") {
			t.Errorf("the set's pod is %s", waiting.Body)
		}

		c.Do("DELETE", podsAt+"/bare", "")
		running := c.Await(ofSet, "items.0.status.phase", "Running")
		wantAt(t, running, "items.0.spec.volumes.0.ephemeral.volumeClaimTemplate.metadata.labels.a", "b")
		wantAt(t, c.Get(ephemeralClaims), "items.#", "1", "items.0.metadata.labels.a", "b",
			"items.0.metadata.name", running.At("items.0.metadata.name")+"-v")

		c.Do("DELETE", appsNS+"deployments/web", "")
		c.Await(quota, "status.used.persistentvolumeclaims", "0")
	})
}

func TestEphemeralClaimWithoutItsOwnerReferenceIsKept(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		c.Do("POST", podsAt, "{metadata: {name: bare}, spec: {"+ephemeralSpec+"}}")
		c.Await(podsAt+"/bare", "status.phase", "Running")
		c.Do("MERGE", ephemeralClaims+"/bare-v", "metadata: {labels: {e: f}}")
		c.Await(ephemeralClaims+"/bare-v", "metadata.ownerReferences.0.name", "bare")

		c.Do("MERGE", ephemeralClaims+"/bare-v", "metadata: {ownerReferences: null}")
		c.Do("DELETE", podsAt+"/bare", "")
		time.Sleep(time.Minute)
		wantAt(t, c.Get(ephemeralClaims+"/bare-v"), "status.phase", "Bound", "metadata.deletionTimestamp", "<nil>")

		// The next pod of that name does not get it.
		c.Do("POST", podsAt, "{metadata: {name: bare}, spec: {"+ephemeralSpec+"}}")
		time.Sleep(time.Minute)
		wantText(t, c.Get(podsAt+"/bare"), "was not created for this pod")
	})
}
