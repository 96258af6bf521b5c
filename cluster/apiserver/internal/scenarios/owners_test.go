package scenarios

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const statefulWithClaim = `{metadata: {name: db}, spec: {replicas: 2, serviceName: db, selector: {matchLabels: {app: db}},
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete},
  template: {metadata: {labels: {app: db}}, spec: {containers: [{name: a, image: a, volumeMounts: [{name: data, mountPath: /d}]}]}},
  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: %s}}}}]}}`

// describePodsAtRest returns the name, the UID and the spec of each pod, and how many pods have a controller.
func describePodsAtRest(c *servertest.Cluster) (pods []string, controlled int) {
	c.T.Helper()
	time.Sleep(10 * time.Second)
	for _, p := range kube.As[corev1.PodList](c.Get(podsAt).Object).Items {
		pods = append(pods, fmt.Sprintf("%s %s %s %s", p.Name, p.UID, p.Status.Phase, kube.Encode(&p.Spec)))
		if len(p.OwnerReferences) > 0 {
			controlled++
		}
	}
	return pods, controlled
}

func wantPodsAtRest(c *servertest.Cluster, after string, want []string, wantControlled int) {
	c.T.Helper()
	if pods, controlled := describePodsAtRest(c); !slices.Equal(pods, want) || controlled != wantControlled {
		c.T.Fatalf("after %s, %d pods have an owner; want %d. The pods are\n%s\nand were\n%s",
			after, controlled, wantControlled, strings.Join(pods, "\n"), strings.Join(want, "\n"))
	}
}

func TestRelabellingAPodKeepsItsServiceUp(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", appsNS+"deployments", plainDeployment("web", 2, ""))
		before, _ := describePodsAtRest(c)
		name := strings.Fields(before[0])[0]

		c.Do("MERGE", podsAt+"/"+name, "metadata: {labels: {app: debug}}")
		pods, controlled := describePodsAtRest(c)
		if len(pods) != 3 || controlled != 2 || pods[0] != before[0] {
			t.Errorf("%d pods have an owner, of %q", controlled, pods)
		}

		wantAt(t, c.Get(podsAt+"?labelSelector=app=web"), "items.#", "2")
		wantAt(t, c.Get(podsAt+"/"+name), "metadata.ownerReferences", "<nil>")

		// The pod that has run longer stays.
		c.Do("MERGE", podsAt+"/"+name, "metadata: {labels: {app: web}}")
		wantPodsAtRest(c, "the label came back", before, 2)
	})
}

func TestAPodWithoutItsTemplateHashLeavesItsDeployment(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", appsNS+"deployments", plainDeployment("web", 2, ""))
		before, _ := describePodsAtRest(c)
		path := podsAt + "/" + strings.Fields(before[0])[0]
		hash := c.Get(path).At("metadata.labels.pod-template-hash")

		c.Do("MERGE", path, "metadata: {labels: {pod-template-hash: null}}")
		if pods, controlled := describePodsAtRest(c); len(pods) != 3 || controlled != 2 || pods[0] != before[0] {
			t.Errorf("%d pods have an owner, of %q", controlled, pods)
		}

		c.Do("MERGE", path, "metadata: {labels: {pod-template-hash: '"+hash+"'}}")
		wantPodsAtRest(c, "the label came back", before, 2)
	})
}

func TestASetAdoptsAgainAPodThatLosesItsReference(t *testing.T) {
	scale.Gate(t)

	for at, object := range setsOfEachKind("containers: [{name: c, image: i}]") {
		onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
			c.Do("POST", at, strings.Replace(object, "* * * * *'", "* * * * *', concurrencyPolicy: Forbid", 1))
			pod := c.Await(podsAt, "items.0.status.phase", "Running")
			before, _ := describePodsAtRest(c)

			path := podsAt + "/" + pod.At("items.0.metadata.name")
			wantAt(t, c.Do("MERGE", path, "metadata: {ownerReferences: null}"), "metadata.ownerReferences", "<nil>")
			wantPodsAtRest(c, "a pod of "+at+" lost its reference", before, 1)
			wantAt(t, c.Get(path), "metadata.ownerReferences.0.uid", pod.At("items.0.metadata.ownerReferences.0.uid"))

			c.Do("MERGE", path, "metadata: {labels: null}")
			c.Await(path, "metadata.ownerReferences", "<nil>")
		})
	}
}

func TestASetFromGoReleasesAPodWithoutItsLabel(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		putGoSet(t, c.Nodes()[0], workload.Set{Replicas: 1, Pod: workload.Pod{Command: []string{"web"}}})
		name := c.Await(podsAt, "items.0.status.phase", "Running").At("items.0.metadata.name")

		c.Do("MERGE", podsAt+"/"+name, "metadata: {labels: {"+workload.LabelSet+": null}}")
		if pods, controlled := describePodsAtRest(c); len(pods) != 2 || controlled != 1 {
			t.Errorf("%d pods have an owner, of %q", controlled, pods)
		}
	})
}

func TestNoSetAdoptsThePodOfAnotherControllerOrOfGo(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		operator := c.Do("POST", coreNS+"configmaps", "metadata: {name: operator}")
		c.Do("POST", podsAt, fmt.Sprintf(`{metadata: {name: taken, labels: {app: web}, ownerReferences: [{apiVersion: v1,
		  kind: ConfigMap, name: operator, uid: %s, controller: true}]}, spec: {containers: [{name: a, image: a}]}}`,
			operator.At("metadata.uid")))

		own := workload.Pod{Labels: map[string]string{"app": "web"}, Command: []string{"own"}}
		if _, err := c.Nodes()[0].Pods.Put(t.Context(), "default/own", own); err != nil {
			t.Fatal(err)
		}
		c.Do("MERGE", podsAt+"/own", "metadata: {labels: {seen: 'yes'}}")

		before, _ := describePodsAtRest(c)
		c.Do("POST", appsNS+"replicasets", setManifest("apps/v1", "ReplicaSet", "replicas: 0, "+setsSelected))
		wantPodsAtRest(c, "a ReplicaSet came", before, 1)

		c.Do("DELETE", coreNS+"configmaps/operator", "propagationPolicy: Orphan")
		wantPodsAtRest(c, "the controller went", before[:1], 0)
	})
}

func TestAStatefulSetIsReplacedOverItsPods(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", appsNS+"statefulsets", fmt.Sprintf(statefulWithClaim, "1Gi"))
		before, _ := describePodsAtRest(c)

		c.Do("DELETE", appsNS+"statefulsets/db", "propagationPolicy: Orphan")
		c.Await(appsNS+"statefulsets/db", "code", "404")
		wantPodsAtRest(c, "the deletion", before, 0)
		wantAt(t, c.Get(coreNS+"persistentvolumeclaims"), "items.#", "2", "items.0.metadata.deletionTimestamp", "<nil>")

		c.Do("POST", appsNS+"statefulsets", fmt.Sprintf(statefulWithClaim, "2Gi"))
		wantPodsAtRest(c, "the new set", before, 2)
		expectOfSet(t, c.Get(appsNS+"statefulsets/db"), "status.updatedReplicas=2 status.readyReplicas=2")
		wantAt(t, c.Get(coreNS+"persistentvolumeclaims"), "items.1.metadata.ownerReferences.0.name", "db")
	})
}

func TestAClaimShowsTheStatefulSetThatItGoesWith(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const claim = coreNS + "persistentvolumeclaims/data-db-0"
		set := c.Do("POST", appsNS+"statefulsets", fmt.Sprintf(statefulWithClaim, "1Gi"))
		c.Await(claim, "metadata.ownerReferences.0.uid", set.At("metadata.uid"))

		// A client's write does not make the reference last.
		wantAt(t, c.Do("MERGE", claim, "metadata: {labels: {seen: 'yes'}}"), "metadata.ownerReferences.#", "1")
		c.Do("MERGE", appsNS+"statefulsets/db", "spec: {persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain}}")
		c.Await(claim, "metadata.ownerReferences", "<nil>")

		c.Do("DELETE", appsNS+"statefulsets/db", "")
		time.Sleep(10 * time.Second)
		wantAt(t, c.Get(claim), "metadata.name", "data-db-0", "metadata.deletionTimestamp", "<nil>")
	})
}

func TestAStatefulSetLeavesTheClaimsOfPodsThatItNeverHad(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const claims = coreNS + "persistentvolumeclaims"
		for _, name := range []string{"data-db-1", "data-db-2"} {
			c.Do("POST", claims, "{metadata: {name: "+name+"}, "+
				"spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}")
		}

		c.Do("POST", appsNS+"statefulsets", fmt.Sprintf(statefulWithClaim, "1Gi"))
		c.Await(appsNS+"statefulsets/db", "status.readyReplicas", "2")
		c.Do("DELETE", appsNS+"statefulsets/db", "")

		time.Sleep(10 * time.Second)
		wantAt(t, c.Get(claims), "items.#", "1", "items.0.metadata.name", "data-db-2")
	})
}

func TestADeploymentLeavesItsReplicaSetsAndTakesThemBack(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", appsNS+"deployments", setManifest("apps/v1", "Deployment", "replicas: 2, "+setsSelected))
		c.Await(setsWeb, "status.readyReplicas", "2")
		c.Do("STRATEGIC", setsWeb, setImagePatch("web:2"))
		before, _ := describePodsAtRest(c)
		current := appsNS + "replicasets/" + c.Get(podsAt).At("items.0.metadata.ownerReferences.0.name")

		c.Do("DELETE", setsWeb, "propagationPolicy: Orphan")
		c.Await(setsWeb, "code", "404")
		wantPodsAtRest(c, "the deletion", before, 2)
		wantAt(t, c.Get(appsNS+"replicasets"), "items.#", "2")
		left := c.Get(current)
		expectOfSet(t, left, "metadata.ownerReferences=<nil> spec.replicas=2 status.readyReplicas=2")

		again := strings.Replace(setManifest("apps/v1", "Deployment", "replicas: 2, "+setsSelected), "web:1",
			"web:2", 1)
		c.Do("POST", appsNS+"deployments", again)
		wantPodsAtRest(c, "the new Deployment", before, 2)
		expectOfSet(t, c.Get(current), "metadata.ownerReferences.0.kind=Deployment spec.replicas=2 "+
			"status.readyReplicas=2 metadata.uid="+left.At("metadata.uid"))
		wantAt(t, c.Get(podsAt), "items.0.metadata.ownerReferences.0.uid", left.At("metadata.uid"))

		undoRollout(c, "1")
		time.Sleep(10 * time.Second)
		wantAt(t, c.Get(podsAt), "items.#", "2", "items.0.spec.containers.0.image", "web:1")
		expectOfSet(t, c.Get(current), "spec.replicas=0 status.replicas=0")
		wantAt(t, c.Get(appsNS+"replicasets"), "items.#", "2")

		c.Do("DELETE", setsWeb, "propagationPolicy: Foreground")
		c.Await(setsWeb, "code", "404")
		c.Await(appsNS+"replicasets", "items.#", "0")
		wantAt(t, c.Get(podsAt), "items.#", "0")
	})
}

func TestACronJobLeavesItsJobs(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", setsBatch+"cronjobs", setsOfEachKind("containers: [{name: c, image: i}]")[setsBatch+"cronjobs"])
		c.Await(podsAt, "items.0.status.phase", "Running")
		c.Do("DELETE", setsBatch+"cronjobs/x", "propagationPolicy: Orphan")
		c.Await(setsBatch+"cronjobs/x", "code", "404")

		time.Sleep(10 * time.Second)
		wantAt(t, c.Get(setsBatch+"jobs"), "items.0.metadata.ownerReferences", "<nil>", "items.0.status.active", "1")
	})
}

// TestARestoreRunsEachPodOnce does what Velero does: it creates pods, ReplicaSets and sets without their owners.
func TestARestoreRunsEachPodOnce(t *testing.T) {
	scale.Gate(t)

	collections := []string{
		podsAt, appsNS + "replicasets", appsNS + "controllerrevisions", appsNS + "daemonsets", appsNS + "deployments",
		appsNS + "statefulsets",
	}

	backup := map[string][]any{}
	onOneServer(t, func(_ *testing.T, c *servertest.Cluster) {
		c.Do("POST", appsNS+"deployments", plainDeployment("web", 2, ""))
		c.Do("POST", appsNS+"statefulsets", fmt.Sprintf(statefulWithClaim, "1Gi"))
		c.Do("POST", appsNS+"daemonsets", setsOfEachKind("containers: [{name: c, image: i}]")[appsNS+"daemonsets"])
		c.Await(podsAt+"?fieldSelector=status.phase=Running", "items.#", "5")
		for _, at := range append(collections, coreNS+"persistentvolumeclaims") {
			backup[at] = kube.Field[[]any](c.Get(at).Object, "items")
		}
	})

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		var restored []string
		for _, at := range append([]string{coreNS + "persistentvolumeclaims"}, collections...) {
			for _, item := range backup[at] {
				o := &kube.Object{Object: item.(map[string]any)}
				o.Object["metadata"] = map[string]any{
					"name": o.GetName(), "labels": o.GetLabels(), "annotations": o.GetAnnotations(),
				}
				delete(o.Object, "status")
				kube.SetField(o, nil, "spec", "nodeName")
				c.Do("POST", at, string(kube.Encode(o.Object)))
			}

			if at == podsAt {
				restored, _ = describePodsAtRest(c)
			}
		}

		wantPodsAtRest(c, "the restore", restored, 5)
		expectOfSet(t, c.Get(appsNS+"deployments/web"), "status.readyReplicas=2 status.updatedReplicas=2")
		expectOfSet(t, c.Get(appsNS+"statefulsets/db"), "status.readyReplicas=2 status.updatedReplicas=2")
		expectOfSet(t, c.Get(appsNS+"replicasets"), "items.#=1 items.0.metadata.ownerReferences.0.name=web")
	})
}

func TestAReplicaSetThatIsOrphanedTwiceTellsOfItsLastDeployment(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		orphan := func() {
			c.Do("DELETE", setsWeb, "propagationPolicy: Orphan")
			c.Await(setsWeb, "code", "404")
		}

		c.Do("POST", appsNS+"deployments", setManifest("apps/v1", "Deployment", "replicas: 4, "+setsSelected))
		c.Await(setsWeb, "status.readyReplicas", "4")
		first := appsNS + "replicasets/" + c.Get(podsAt).At("items.0.metadata.ownerReferences.0.name")
		orphan()

		c.Do("POST", appsNS+"deployments", setManifest("apps/v1", "Deployment", "replicas: 2, "+setsSelected))
		for _, image := range []string{"web:2", "web:1"} {
			settledSet(c, setsWeb)
			c.Do("STRATEGIC", setsWeb, setImagePatch(image))
		}
		settledSet(c, setsWeb)
		orphan()

		annotations := c.Get(first).At("metadata.annotations")
		for _, want := range []string{"kubernetes.io/desired-replicas:2", "kubernetes.io/revision:3"} {
			if !strings.Contains(annotations, want) {
				t.Errorf("the annotations lack %s: %s", want, annotations)
			}
		}
	})
}

func TestADeploymentContinuesTheRevisionsOfAReplicaSet(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const revision = `metadata.annotations`
		old := c.Do("POST", appsNS+"replicasets", `{metadata: {name: old, labels: {app: web},
		  annotations: {deployment.kubernetes.io/revision: '3546343826724305832'}}, spec: {`+setsSelected+`}}`)
		c.Await(appsNS+"replicasets/old", "status.readyReplicas", "1")

		manifest := strings.Replace(setManifest("apps/v1", "Deployment", setsSelected), "web:1", "web:2", 1)
		c.Do("POST", appsNS+"deployments", manifest)
		c.Await(setsWeb, revision, "map[deployment.kubernetes.io/revision:3546343826724305833]")

		wantAt(t, c.Await(appsNS+"replicasets/old", "spec.replicas", "0"), "metadata.uid", old.At("metadata.uid"),
			"metadata.ownerReferences.0.name", "web")

		c.Do("DELETE", appsNS+"replicasets/old", "")
		time.Sleep(5 * time.Second)
		wantAt(t, c.Get(appsNS+"replicasets"), "items.#", "1", "items.0.status.readyReplicas", "1")
	})
}

func TestAPodWithASecondOwnerSurvivesItsSet(t *testing.T) {
	scale.Gate(t)

	for _, policy := range []string{"Foreground", "Background"} {
		onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
			other := c.Do("POST", coreNS+"configmaps", "metadata: {name: other}")
			c.Do("POST", appsNS+"replicasets", setManifest("apps/v1", "ReplicaSet", "replicas: 2, "+setsSelected))
			before, _ := describePodsAtRest(c)

			path := podsAt + "/" + strings.Fields(before[0])[0]
			c.Do("STRATEGIC", path, "metadata: {"+ownedByAll(other)+"}")
			c.Do("DELETE", appsNS+"replicasets/web", "propagationPolicy: "+policy)
			c.Await(appsNS+"replicasets/web", "code", "404")
			wantPodsAtRest(c, "a deletion in the "+policy, before[:1], 1)
			wantAt(t, c.Get(path), "metadata.ownerReferences.#", "1")

			c.Do("DELETE", coreNS+"configmaps/other", "")
			c.Await(path, "code", "404")
		})
	}
}

func TestAnOwnerWaitsForADeletedObjectWithASecondOwner(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const at = coreNS + "configmaps"
		var owners []string
		for _, name := range []string{"a", "b"} {
			owners = append(owners, fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, name: %s, uid: %s, blockOwnerDeletion: true}",
				name, c.Do("POST", at, "metadata: {name: "+name+"}").At("metadata.uid")))
		}

		c.Do("POST", at, "metadata: {name: held, finalizers: [example.com/hold], "+
			"ownerReferences: ["+strings.Join(owners, ", ")+"]}")
		c.Do("DELETE", at+"/held", "")
		c.Do("DELETE", at+"/a", "propagationPolicy: Foreground")
		time.Sleep(10 * time.Second)
		wantAt(t, c.Get(at+"/a"), "metadata.finalizers.0", "foregroundDeletion")

		c.Do("MERGE", at+"/held", "metadata: {finalizers: null}")
		c.Await(at+"/a", "code", "404")
	})
}

func TestAnOwnerDoesNotWaitForThePodThatReplacedItsDependent(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		other := c.Do("POST", coreNS+"configmaps", "metadata: {name: other}")
		c.Do("POST", appsNS+"statefulsets", fmt.Sprintf(statefulWithClaim, "1Gi"))
		c.Await(appsNS+"statefulsets/db", "status.readyReplicas", "2")
		c.Do("STRATEGIC", podsAt+"/db-0", "metadata: {"+ownedByAll(other)+"}")

		c.Do("STRATEGIC", appsNS+"statefulsets/db", "spec: {template: {spec: {containers: [{name: a, image: b}]}}}")
		c.Await(podsAt+"/db-0", "spec.containers.0.image", "b")
		c.Do("DELETE", coreNS+"configmaps/other", "propagationPolicy: Orphan")
		c.Await(coreNS+"configmaps/other", "code", "404")
	})
}

func TestAFinalizerHoldsThePodOfASet(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		held := strings.Replace(plainDeployment("web", 1, ""), "{app: web}}, spec",
			"{app: web}, finalizers: [a.example/f]}, spec", 1)
		if warnings := c.Do("POST", appsNS+"deployments", held).Header.Values("Warning"); len(warnings) > 0 {
			t.Error(warnings)
		}

		path := podsAt + "/" + c.Await(podsAt, "items.0.status.phase", "Running").At("items.0.metadata.name")
		c.Do("DELETE", path, "")
		c.Await(path, "status.phase", "Succeeded")
		c.Await(podsAt+"?fieldSelector=status.phase=Running", "items.#", "1")

		c.Do("MERGE", path, "metadata: {finalizers: null}")
		c.Refused(404, "", "GET", path, "")
	})
}

func TestTheReplicaSetsOfADeploymentCanBeLabelledAndDeleted(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", appsNS+"deployments", plainDeployment("web", 2, ""))
		c.Await(setsWeb, "status.readyReplicas", "2")
		path := appsNS + "replicasets/" + c.Get(appsNS+"replicasets").At("items.0.metadata.name")

		wantAt(t, c.Do("MERGE", path, "metadata: {labels: {team: a}}"), "metadata.labels.team", "a")
		wantAt(t, c.Get(appsNS+"replicasets?labelSelector=team=a"), "items.#", "1")

		scaled := c.Do("MERGE", path+"/scale", "spec: {replicas: 7}")
		if !strings.Contains(scaled.Header.Get("Warning"), "change the Deployment instead") {
			t.Errorf("no warning in %v", scaled.Header)
		}

		c.Refused(403, "propagationPolicy Orphan", "DELETE", path, "propagationPolicy: Orphan")
		before, _ := describePodsAtRest(c)
		c.Do("DELETE", path, "")
		c.Refused(404, "", "GET", path, "")
		pods, controlled := describePodsAtRest(c)
		if controlled != 2 || len(pods) != 2 || slices.Contains(before, pods[0]) {
			t.Errorf("the pods are %q", pods)
		}

		wantAt(t, c.Get(appsNS+"replicasets"), "items.#", "1", "items.0.metadata.labels.team", "<nil>")
	})
}

func TestAClientsControllerRevisionTakesThePlaceOfTheSetsOwn(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const revisions = appsNS + "controllerrevisions"
		c.Do("POST", appsNS+"daemonsets", setManifest("apps/v1", "DaemonSet", setsSelected))
		first := revisions + "/" + c.Await(revisions, "items.#", "1").At("items.0.metadata.name")
		c.Refused(403, "current revision", "DELETE", first, "")

		same := c.Do("STRATEGIC", first, "metadata: {labels: {a: b}}").Object
		same.Object["revision"] = 2
		same.SetName("copy")
		same.SetResourceVersion("")
		c.Do("POST", revisions, string(kube.Encode(same.Object)))

		c.Do("DELETE", first, "")
		time.Sleep(5 * time.Second)
		wantAt(t, c.Get(revisions), "items.#", "1")
		wantAt(t, c.Get(podsAt), "items.#", "1", "items.0.metadata.deletionTimestamp", "<nil>")

		c.Do("STRATEGIC", appsNS+"daemonsets/web", setImagePatch("web:2"))
		wantAt(t, c.Await(revisions, "items.#", "2"), "items.1.revision", "3")
	})
}

// TestARestoredSetHasItsHistory restores two ControllerRevisions and then their set, as Velero does.
func TestARestoredSetHasItsHistory(t *testing.T) {
	scale.Gate(t)

	const revisions = appsNS + "controllerrevisions"
	for _, kind := range []string{"StatefulSet", "DaemonSet"} {
		sets := appsNS + strings.ToLower(kind) + "s"
		onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
			wantHistory := func(after string, want ...string) {
				t.Helper()
				time.Sleep(10 * time.Second)
				if got := describeRevisions(c); !slices.Equal(got, want) {
					t.Fatalf("after %s, the revisions are %q; want %q", after, got, want)
				}
			}

			c.Do("POST", sets, setManifest("apps/v1", kind, setsSelected))
			c.Await(revisions, "items.#", "1")
			c.Do("STRATEGIC", sets+"/web", setImagePatch("web:2"))
			backup := kube.Field[[]any](c.Await(revisions, "items.#", "2").Object, "items")
			backup = append(backup, c.Get(sets+"/web").Object.Object)
			c.Do("DELETE", sets+"/web", "")
			wantHistory("the deletion")

			c.Do("POST", revisions, "{metadata: {name: other, labels: {app: other}}, revision: 7, data: {a: b}}")
			for _, item := range backup {
				o := &kube.Object{Object: item.(map[string]any)}
				o.Object["metadata"] = map[string]any{"name": o.GetName(), "labels": o.GetLabels()}
				at := revisions
				if o.GetKind() == kind {
					at = sets
				}
				c.Do("POST", at, string(kube.Encode(o.Object)))
			}
			wantHistory("the restore", "1 web:1 of "+kind, "2 web:2 of "+kind, "7")

			c.Do("STRATEGIC", sets+"/web", setImagePatch("web:1"))
			wantHistory("the rollback", "2 web:2 of "+kind, "3 web:1 of "+kind, "7")

			c.Do("DELETE", sets+"/web", "")
			wantHistory("the second deletion", "7")
		})
	}
}

func TestASetLeavesItsRevisionsAndTakesThemBack(t *testing.T) {
	scale.Gate(t)

	const revisions = appsNS + "controllerrevisions"
	for kind, spec := range map[string]string{
		"StatefulSet": "replicas: 3, updateStrategy: {rollingUpdate: {partition: 2}}, " + setsSelected,
		"DaemonSet":   "updateStrategy: {type: OnDelete}, " + setsSelected,
	} {
		sets := appsNS + strings.ToLower(kind) + "s"
		onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
			wantHistory := func(after string, want ...string) {
				t.Helper()
				if got := describeRevisions(c); !slices.Equal(got, want) {
					t.Fatalf("after %s, the revisions are %q; want %q", after, got, want)
				}
			}

			c.Do("POST", sets, setManifest("apps/v1", kind, spec))
			describePodsAtRest(c)
			first := revisions + "/" + c.Get(revisions).At("items.0.metadata.name")
			c.Do("MERGE", first, "metadata: {annotations: {seen: 'yes'}}")
			c.Do("STRATEGIC", sets+"/web", setImagePatch("web:2"))
			before, _ := describePodsAtRest(c)

			for range 2 { // the second set also leaves the revision that it has adopted
				c.Do("DELETE", sets+"/web", "propagationPolicy: Orphan")
				wantPodsAtRest(c, "the deletion", before, 0)
				wantHistory("the deletion", "1", "2")
				wantAt(t, c.Get(first), "metadata.annotations.seen", "yes")

				c.Do("POST", sets, strings.Replace(setManifest("apps/v1", kind, spec), "web:1", "web:2", 1))
				wantPodsAtRest(c, "the new set", before, len(before))
				wantHistory("the new set", "1 web:1 of "+kind, "2 web:2 of "+kind)
			}

			// As kubectl rollout undo does. The pods that have the first template are up to date again.
			c.Do("STRATEGIC", sets+"/web", string(kube.Encode(c.Get(first).Object.Object["data"])))
			after, _ := describePodsAtRest(c)
			wantHistory("the rollback", "2 web:2 of "+kind, "3 web:1 of "+kind)
			if after[0] != before[0] || strings.Contains(strings.Join(after, ""), "web:2") {
				t.Errorf("after the rollback, the pods are %q; they were %q", after, before)
			}
			if kind == "StatefulSet" {
				wantAt(t, c.Get(sets+"/web"), "status.updatedReplicas", "3")
			}

			c.Do("DELETE", sets+"/web", "")
			c.Await(revisions, "items.#", "0")
		})
	}
}

// Kubernetes' getStatefulSetRevisions takes the set's template for the current one if the status names none.
func TestANewStatefulSetUsesItsTemplateBelowThePartition(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(_ *testing.T, c *servertest.Cluster) {
		const sets = appsNS + "statefulsets"
		set := setManifest("apps/v1", "StatefulSet", "updateStrategy: {rollingUpdate: {partition: 1}}, "+setsSelected)
		c.Do("POST", sets, set)
		before, _ := describePodsAtRest(c)
		c.Do("DELETE", sets+"/web", "propagationPolicy: Orphan")
		c.Await(sets+"/web", "code", "404")

		c.Do("POST", sets, strings.Replace(set, "web:1", "web:2", 1))
		wantPodsAtRest(c, "the new set", before, 1)
		c.Do("DELETE", podsAt+"/web-0", "")
		c.Await(podsAt+"/web-0", "spec.containers.0.image", "web:2")
	})
}

func TestASetWithAHugeHistoryLeavesItsNewestRevisions(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const sets = appsNS + "statefulsets"
		c.Do("POST", sets, setManifest("apps/v1", "StatefulSet", "replicas: 0, "+setsSelected))
		for i := range 10 {
			time.Sleep(5 * time.Second)
			note := strings.Repeat(fmt.Sprint(i), 240<<10)
			c.Do("MERGE", sets+"/web", `{"spec": {"template": {"metadata": {"annotations": {"note": "`+note+`"}}}}}`)
		}

		c.Await(appsNS+"controllerrevisions", "items.#", "11")
		c.Do("DELETE", sets+"/web", "propagationPolicy: Orphan")
		c.Await(sets+"/web", "code", "404")
		if got, want := describeRevisions(c), strings.Fields("1 10 11 4 5 6 7 8 9"); !slices.Equal(got, want) {
			t.Errorf("the revisions are %q; want %q", got, want)
		}
	})
}

// describeRevisions returns the number of each ControllerRevision, with its image and the kind of its owner.
func describeRevisions(c *servertest.Cluster) (all []string) {
	c.T.Helper()
	const revisions = appsNS + "controllerrevisions"
	for _, r := range kube.As[appsv1.ControllerRevisionList](c.Get(revisions).Object).Items {
		line := fmt.Sprint(r.Revision)
		for _, owner := range r.OwnerReferences {
			image := c.Get(revisions + "/" + r.Name).At("data.spec.template.spec.containers.0.image")
			line += " " + image + " of " + owner.Kind
		}
		all = append(all, line)
	}

	slices.Sort(all)
	return all
}

func TestScalingDownLeavesTheClaimOfAReleasedPod(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		deleting := strings.Replace(statefulWithClaim, "whenDeleted", "whenScaled", 1)
		c.Do("POST", appsNS+"statefulsets", fmt.Sprintf(deleting, "1Gi"))
		c.Await(appsNS+"statefulsets/db", "status.readyReplicas", "2")

		c.Do("MERGE", podsAt+"/db-1", "metadata: {labels: {app: debug}}")
		c.Await(podsAt+"/db-1", "metadata.ownerReferences", "<nil>")
		c.Do("MERGE", appsNS+"statefulsets/db", "spec: {replicas: 0}")

		c.Await(coreNS+"persistentvolumeclaims/data-db-0", "code", "404")
		time.Sleep(10 * time.Second)
		wantAt(t, c.Get(coreNS+"persistentvolumeclaims/data-db-1"), "metadata.deletionTimestamp", "<nil>")
	})
}

func TestAnEndedPodWithAFinalizerLeavesItsPlace(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", appsNS+"daemonsets", `{metadata: {name: agent}, spec: {selector: {matchLabels: {app: agent}},
		  template: {metadata: {labels: {app: agent}}, spec: {containers: [{name: a, image: a}]}}}}`)
		held := podsAt + "/" + c.Await(podsAt, "items.0.status.phase", "Running").At("items.0.metadata.name")

		c.Do("MERGE", held, "metadata: {finalizers: [a.example/f]}")
		c.Do("DELETE", held, "")
		c.Await(held, "status.phase", "Succeeded")
		c.Await(podsAt+"?fieldSelector=status.phase=Running", "items.#", "1")
	})
}
