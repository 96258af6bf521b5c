package scenarios

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const nodeOfVolume = "spec.nodeAffinity.required.nodeSelectorTerms.0.matchExpressions.0.values.0"

func postNamedClaim(c *servertest.Cluster, name, spec string) (path string) {
	c.Do("POST", classedClaims, "{metadata: {name: "+name+"}, spec: {"+oneGibibyte+spec+"}}")
	return classedClaims + "/" + name
}

func postUserOfClaim(c *servertest.Cluster, name, claim, spec string) (path string) {
	c.Do("POST", podsAt, fmt.Sprintf(`{metadata: {name: %s}, spec: {containers: [{name: a, image: a}],
	  volumes: [{name: v, persistentVolumeClaim: {claimName: %s}}], %s}}`, name, claim, spec))
	return podsAt + "/" + name
}

func selectNodeOfClaim(c *servertest.Cluster, claim, node string) {
	c.Do("MERGE", claim, "metadata: {annotations: {volume.kubernetes.io/selected-node: "+node+"}}")
}

// awaitVolumeOfClaim waits as kube-scheduler does.
func awaitVolumeOfClaim(t *testing.T, c *servertest.Cluster, claim string) (path string) {
	t.Helper()
	bound := c.Await(claim, "status.phase", "Bound")
	wantText(t, bound, `"pv.kubernetes.io/bind-completed":"yes"`)

	path = boundaryVolumes + "/" + bound.At("spec.volumeName")
	wantAt(t, c.Get(path), "spec.claimRef.uid", bound.At("metadata.uid"), "status.phase", "Bound")
	return path
}

func TestSelectedNodeGetsTheStorageOfAClaim(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, n *cluster.Node) {
		c.Do("POST", boundaryClasses, "{metadata: {name: kept}, provisioner: "+workload.DirectoryDriver+
			", reclaimPolicy: Retain, volumeBindingMode: WaitForFirstConsumer}")

		for name, spec := range map[string]string{"plain": "", "kept": "storageClassName: kept"} {
			claim := postNamedClaim(c, name, spec)
			pod := postUserOfClaim(c, name, name, "schedulerName: second")
			selectNodeOfClaim(c, claim, "unknown")
			time.Sleep(5 * time.Second)
			wantAt(t, c.Get(claim), "status.phase", "Pending", "metadata.annotations", "<nil>")

			selectNodeOfClaim(c, claim, "n1")
			volume := c.Get(awaitVolumeOfClaim(t, c, claim))
			wantAt(t, volume, nodeOfVolume, "n1")
			wantText(t, volume, `/provisioned-by":"`+workload.DirectoryDriver)
			wantText(t, c.Get(claim), `/selected-node":"n1"`)

			c.Do("POST", pod+"/binding", "{metadata: {name: "+name+"}, target: {name: n1}}")
			c.Await(pod, "status.phase", "Running")
		}

		rowsMust(n.Claims.Put(t.Context(), "default/shared", workload.Claim{Shared: true}))
		wantAt(t, c.Get(awaitVolumeOfClaim(t, c, classedClaims+"/shared")), "spec.nodeAffinity", "<nil>")
	})
}

func TestClaimThatNoSchedulerSelectsForFollowsItsPod(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, n *cluster.Node) {
		rowsMust(n.StorageClasses.Put(t.Context(), "now", workload.StorageClass{Immediate: true}))
		for name, class := range map[string]string{"default": "", "immediate": "now"} {
			claim := classedClaims + "/" + name
			pod := postUserOfClaim(c, name, name, "schedulerName: second")
			rowsMust(n.Claims.Put(t.Context(), "default/"+name, workload.Claim{Class: class}))

			volume := awaitVolumeOfClaim(t, c, claim)
			wantAt(t, c.Get(volume), "spec.nodeAffinity", "<nil>")
			wantAt(t, c.Do("MERGE", claim, "metadata: {labels: {a: b}}"), "status.phase", "Bound")

			c.Do("POST", pod+"/binding", "{metadata: {name: "+name+"}, target: {name: n1}}")
			c.Await(pod, "status.phase", "Running")
			wantAt(t, c.Get(volume), nodeOfVolume, "n1")
		}
	})
}

func TestVolumeOfADirectoryOnlyFollowsItsClaim(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, n *cluster.Node) {
		since := c.Get(boundaryVolumes).At("metadata.resourceVersion")
		claim := postNamedClaim(c, "a.b", "")
		selectNodeOfClaim(c, claim, "n1")
		volume := awaitVolumeOfClaim(t, c, claim)

		c.Refused(403, "default/a.b", "MERGE", volume, "metadata: {labels: {a: b}}")
		c.Refused(403, "default/a.b", "DELETE", volume, "")
		c.Do("DELETE", boundaryVolumes, "")
		c.Do("PUT", claim, "{metadata: {name: a.b}, spec: {"+oneGibibyte+"}}")
		wantAt(t, c.Get(boundaryVolumes), "items.#", "1", "items.0."+nodeOfVolume, "n1")

		name := keys.DirectoryVolume("default/a.b")
		_, err := n.PersistentVolumes.Put(t.Context(), name, workload.PersistentVolume{Size: 1, Path: "/data"})
		if err == nil {
			t.Error("a row takes the name of a directory")
		}

		c.Do("DELETE", claim, "")
		c.Await(volume, "code", "404")
		events := c.Watch(boundaryVolumes + "?resourceVersion=" + since)
		wantAt(t, events[0], "type", "ADDED")
		wantAt(t, events[len(events)-1], "type", "DELETED")

		// An exported claim is like a new one. Another claim never gets an empty directory for that name.
		postNamedClaim(c, "a.b", "volumeName: "+name)
		wantAt(t, c.Get(claim), "spec.volumeName", "<nil>", "spec.storageClassName", "local-directory")
		other := postNamedClaim(c, "other", "volumeName: "+name)
		selectNodeOfClaim(c, other, "n1")
		c.Await(postUserOfClaim(c, "p", "a.b", ""), "status.phase", "Running")
		wantAt(t, c.Get(other), "status.phase", "Pending")
	})
}

const reclaimPolicyAt = "spec.persistentVolumeReclaimPolicy"

func setReclaimPolicy(t *testing.T, c *servertest.Cluster, volume, policy string) {
	t.Helper()
	wantAt(t, c.Do("MERGE", volume, "spec: {persistentVolumeReclaimPolicy: "+policy+"}"), reclaimPolicyAt, policy)
}

func TestDirectoryIsRetainedByAPatchOfItsVolume(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		use := func(name, spec string) (claim, pod, volume string) {
			claim, pod = postNamedClaim(c, name, spec), postUserOfClaim(c, name, name, "")
			c.Await(pod, "status.phase", "Running")
			return claim, pod, awaitVolumeOfClaim(t, c, claim)
		}
		remove := func(claim, pod string) {
			c.Do("DELETE", pod, "")
			c.Do("DELETE", claim, "")
			c.Await(claim, "code", "404")
			c.Await(pod, "code", "404")
		}

		claim, pod, volume := use("data", "")
		name := c.Get(volume).At("metadata.name")
		setReclaimPolicy(t, c, volume, "Retain")
		c.Refused(422, "reclaimPolicy", "MERGE", volume, "spec: {persistentVolumeReclaimPolicy: Recycle}")
		remove(claim, pod)
		wantAt(t, c.Await(volume, "status.phase", "Released"), reclaimPolicyAt, "Retain")

		// A later claim of that name and class gets other storage, unless it asks for the volume.
		claim, pod, other := use("data", "")
		wantAt(t, c.Get(boundaryVolumes), "items.#", "2")
		remove(claim, pod)
		c.Await(other, "code", "404")

		claim, pod, _ = use("data", "volumeName: "+name)
		wantAt(t, c.Get(claim), "spec.volumeName", name)
		remove(claim, pod)

		c.Await(volume, "status.phase", "Released")
		c.Do("MERGE", volume, "spec: {claimRef: null}")
		claim, pod, _ = use("heir", "volumeName: "+name)
		setReclaimPolicy(t, c, volume, "Delete")
		remove(claim, pod)
		c.Await(volume, "code", "404")

		claim, pod, volume = use("undecided", "")
		setReclaimPolicy(t, c, volume, "Retain")
		setReclaimPolicy(t, c, volume, "Delete")
		remove(claim, pod)
		c.Await(volume, "code", "404")

		claim, pod, volume = use("late", "")
		c.Do("DELETE", claim, "")
		setReclaimPolicy(t, c, volume, "Retain")
		c.Do("DELETE", pod, "")
		c.Await(volume, "status.phase", "Released")
	})
}

func TestDirectoryIsRetainedForAClassThatCameLater(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		const classes, team = "/apis/storage.k8s.io/v1/storageclasses", "/api/v1/namespaces/team"
		postClass := func(policy string) {
			c.Do("POST", classes,
				"{metadata: {name: keep}, provisioner: rancher.io/local-path, reclaimPolicy: "+policy+"}")
		}

		postClass("Delete")
		c.Do("POST", "/api/v1/namespaces", "metadata: {name: team}")
		c.Do("POST", team+"/persistentvolumeclaims",
			"{metadata: {name: data}, spec: {"+oneGibibyte+"storageClassName: keep}}")
		selectNodeOfClaim(c, team+"/persistentvolumeclaims/data", "n1")
		volume := awaitVolumeOfClaim(t, c, team+"/persistentvolumeclaims/data")

		c.Do("DELETE", classes+"/keep", "")
		postClass("Retain")
		c.Await(volume, reclaimPolicyAt, "Retain")
		c.Do("DELETE", classes+"/keep", "")
		postClass("Delete")

		c.Do("DELETE", team, "")
		c.Await(team, "code", "404")
		wantAt(t, c.Await(volume, "status.phase", "Released"), reclaimPolicyAt, "Retain")
	})
}

func TestClaimsAndVolumesShowTheirProtection(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		const finalizers, strip = "metadata.finalizers", "metadata: {finalizers: null}"
		addVolumeOfClass(c, "disk", "disks")
		claim := postNamedClaim(c, "data", "storageClassName: disks")
		pod := postUserOfClaim(c, "p", "data", "")
		c.Await(pod, "status.phase", "Running")
		volume := awaitVolumeOfClaim(t, c, claim)

		version := c.Get(claim).At("metadata.resourceVersion")
		wantAt(t, c.Do("MERGE", claim, strip),
			finalizers, "[kubernetes.io/pvc-protection]", "metadata.resourceVersion", version)

		c.Do("DELETE", volume, "")
		c.Do("MERGE", volume, strip)
		c.Do("MERGE", claim, "metadata: {finalizers: [example.com/f]}")
		c.Do("DELETE", claim, "")
		late := postUserOfClaim(c, "late", "data", "")
		time.Sleep(10 * time.Second)
		wantAt(t, c.Get(volume), finalizers, "[kubernetes.io/pv-protection]")
		wantAt(t, c.Get(claim), finalizers, "[kubernetes.io/pvc-protection example.com/f]")
		wantAt(t, c.Get(late), "spec.nodeName", "<nil>")

		c.Do("DELETE", pod, "")
		c.Await(claim, finalizers, "[example.com/f]")
		c.Do("MERGE", claim, strip)
		c.Await(claim, "code", "404")
		c.Await(volume, "code", "404")
	})
}

func TestAStatefulSetLeavesTheClaimsThatOthersHold(t *testing.T) {
	scale.Gate(t)

	const set, claim = appsNS + "statefulsets/db", classedClaims + "/data-db-"
	for policy, end := range map[string]struct{ method, body string }{
		"whenDeleted": {"DELETE", ""},
		"whenScaled":  {"MERGE", "spec: {replicas: 0}"},
	} {
		runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
			edit := strings.NewReplacer("whenDeleted", policy, "replicas: 2", "replicas: 4", "%s", "1Gi")
			c.Do("POST", appsNS+"statefulsets", edit.Replace(statefulWithClaim))
			c.Await(set, "status.readyReplicas", "4")

			const owned = "metadata: {ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: o, uid: %s, controller: %t}]}"
			uid := c.Do("POST", coreNS+"configmaps", "metadata: {name: o}").At("metadata.uid")
			c.Do("MERGE", claim+"1", fmt.Sprintf(owned, uid, true))
			c.Do("MERGE", claim+"2", fmt.Sprintf(owned, uid, false))
			c.Do("MERGE", claim+"3", "metadata: {finalizers: [example.com/f]}")

			c.Do(end.method, set, end.body)
			c.Await(claim+"0", "code", "404")
			c.Await(claim+"3", "metadata.finalizers", "[example.com/f]")
			for _, kept := range []string{"1", "2"} {
				wantAt(t, c.Get(claim+kept), "metadata.deletionTimestamp", "<nil>", "metadata.ownerReferences.#", "1")
			}

			c.Do("MERGE", claim+"3", "metadata: {finalizers: null}")
			c.Do("DELETE", coreNS+"configmaps/o", "")
			c.Await(classedClaims, "items.#", "0")
		})
	}
}

func TestEphemeralClaimWaitsForItsFinalizer(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(_ *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		const claim = ephemeralClaims + "/bare-v"
		c.Do("POST", podsAt, "{metadata: {name: bare}, spec: {"+ephemeralSpec+"}}")
		c.Await(podsAt+"/bare", "status.phase", "Running")
		c.Do("MERGE", claim, "metadata: {finalizers: [example.com/f]}")
		c.Do("DELETE", podsAt+"/bare", "")
		time.Sleep(time.Minute)

		c.Await(claim, "metadata.finalizers", "[example.com/f]")
		c.Do("MERGE", claim, "metadata: {finalizers: null}")
		c.Await(claim, "code", "404")
	})
}

func TestBindingThatAClaimPreventsIsAConflict(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(_ *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		const binding = "{metadata: {name: p}, target: {name: n1}}"
		pod := postUserOfClaim(c, "p", "data", "schedulerName: second")
		c.Refused(409, "data", "POST", pod+"/binding", binding)

		postNamedClaim(c, "data", "volumeName: missing")
		c.Refused(409, "data", "POST", pod+"/binding", binding)
	})
}
