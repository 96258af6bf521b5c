package scenarios

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	setsApps     = "/apis/apps/v1/namespaces/default/"
	setsBatch    = "/apis/batch/v1/namespaces/default/"
	setsWeb      = setsApps + "deployments/web"
	setsTemplate = "template: {metadata: {labels: {app: web}}, spec: {containers: [{name: main, image: 'web:1'}]}}"
	setsSelected = "selector: {matchLabels: {app: web}}, " + setsTemplate
	setsJob      = "template: {spec: {restartPolicy: Never, containers: [{name: main, image: 'job:1'}]}}"
)

func setManifest(version, kind, spec string) string {
	return fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {name: web}, spec: {%s}}", version, kind, spec)
}

func setImagePatch(image string) string {
	return "spec: {template: {spec: {containers: [{name: main, image: '" + image + "'}]}}}"
}

// runSets has pods that are never ready with the image "bad". Those of an indexed Job end at once, the odd ones with a
// failure.
func runSets(t *testing.T, test func(*testing.T, *servertest.Cluster, *cluster.Node)) {
	var cfg servertest.Config
	cfg.Cluster.Node.Run = func(ctx context.Context, r cluster.Running) error {
		if r.Pod.Env["JOB_COMPLETION_INDEX"] == "" {
			<-ctx.Done()
		} else if r.Pod.Origin.Index%2 == 1 {
			return errors.New("odd")
		}
		return nil
	}

	cfg.Cluster.Node.Probe = func(_ context.Context, r cluster.Running) error {
		if r.Pod.Image == "bad" {
			return errors.New("bad")
		}
		return nil
	}

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) { test(t, c, c.Nodes()[0]) })
}

// expectOfSet takes words of the form path=value.
func expectOfSet(t *testing.T, a servertest.Answer, wanted string) {
	t.Helper()
	for word := range strings.FieldsSeq(wanted) {
		if path, want, _ := strings.Cut(word, "="); a.At(path) != want {
			t.Fatalf("%s is %s, and not %s: %s", path, a.At(path), want, a.Body)
		}
	}
}

func settledSet(c *servertest.Cluster, path string) servertest.Answer {
	c.T.Helper()
	time.Sleep(5 * time.Second)
	return c.Get(path)
}

func putGoSet(t *testing.T, node *cluster.Node, s workload.Set) {
	t.Helper()
	if _, err := node.Sets.Put(t.Context(), "default/web", s); err != nil {
		t.Fatal(err)
	}
}

// undoRollout does what kubectl does, and returns the ReplicaSet.
func undoRollout(c *servertest.Cluster, revision string) appsv1.ReplicaSet {
	c.T.Helper()
	for _, rs := range kube.As[appsv1.ReplicaSetList](c.Get(setsApps + "replicasets").Object).Items {
		if rs.Annotations["deployment.kubernetes.io/revision"] == revision {
			delete(rs.Spec.Template.Labels, "pod-template-hash")
			c.Do("JSONPATCH", setsWeb, fmt.Sprintf("[{op: replace, path: /spec/template, value: %s}]",
				kube.Encode(rs.Spec.Template)))
			return rs
		}
	}

	c.T.Fatalf("no revision %s", revision)
	return appsv1.ReplicaSet{}
}

func TestADeploymentRollsOutStallsAndGoesBack(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		made := c.Do("POST", setsApps+"deployments",
			setManifest("apps/v1", "Deployment", "replicas: 2, progressDeadlineSeconds: 20, "+setsSelected))
		expectOfSet(t, made, "metadata.generation=1 status.observedGeneration=<nil>")
		if made.Header.Get("Warning") != "" {
			t.Error(made.Header.Values("Warning"))
		}

		expectOfSet(t, settledSet(c, setsWeb),
			"status.availableReplicas=2 status.conditions.0.status=True status.conditions.1.reason=NewReplicaSetAvailable")
		expectOfSet(t, c.Do("MERGE", setsWeb, "metadata: {labels: {a: b}}"),
			"metadata.labels.a=b metadata.generation=1 status.observedGeneration=1")
		expectOfSet(t, c.Do("MERGE", setsWeb+"?dryRun=All", "spec: {replicas: 7}"),
			"spec.replicas=7 metadata.generation=2 status.observedGeneration=1 status.replicas=2")
		expectOfSet(t, c.Do("STRATEGIC", setsWeb, setImagePatch("bad")),
			"metadata.generation=2 status.observedGeneration=1")
		expectOfSet(t, c.Await(setsWeb, "status.conditions.1.reason", "ProgressDeadlineExceeded"),
			"status.replicas=3 status.unavailableReplicas=1 status.observedGeneration=2")

		first := setsApps + "replicasets/" + undoRollout(c, "1").Name
		expectOfSet(t, settledSet(c, setsWeb), "status.replicas=2 status.updatedReplicas=2")
		expectOfSet(t, c.Get(first),
			"spec.replicas=2 status.readyReplicas=2 metadata.ownerReferences.0.uid="+made.At("metadata.uid"))
		c.Refused(422, "spec.progressDeadlineSeconds", "MERGE", setsWeb, "spec: {minReadySeconds: 30}")
		c.Do("DELETE", setsWeb, "")

		seen := map[string]int{}
		for _, e := range c.Watch(setsApps + "replicasets?resourceVersion=" + made.GetResourceVersion()) {
			seen[e.At("type")]++
		}

		if seen["ADDED"] != 2 || seen["DELETED"] != 2 {
			t.Errorf("the events of its ReplicaSets: %v", seen)
		}
	})
}

func TestASetFromGoKeepsWhatAManifestCannotSay(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, node *cluster.Node) {
		pod := workload.Pod{
			Command:   []string{"web"},
			Args:      []string{"-v"},
			Data:      []byte(`{"z":1,"a":2}`),
			Grace:     1500 * time.Millisecond,
			AtMostOne: true,
		}

		expectPod := func(want workload.Pod) {
			t.Helper()
			row, err := node.Sets.Get(t.Context(), "default/web")
			if err != nil || row.Value.Replicas != 2 || !reflect.DeepEqual(row.Value.Pod, want) {
				t.Fatalf("%s, %v", kube.Encode(row.Value), err)
			}
			expectOfSet(t, settledSet(c, setsWeb), "status.updatedReplicas=2 status.replicas=2")
		}

		putGoSet(t, node, workload.Set{Pod: pod, Replicas: 1})
		if a := settledSet(c, setsWeb); a.At("metadata.creationTimestamp") == "<nil>" {
			t.Error(a.Body)
		}

		c.Do("MERGE", setsWeb+"/scale", "spec: {replicas: 2}")
		c.Do("MERGE", setsWeb, "metadata: {annotations: {kubernetes.io/change-cause: first}}")
		expectPod(pod)
		c.Do("STRATEGIC", setsWeb, "spec: {template: {spec: {containers: [{name: main, env: [{name: A, value: b}]}]}}}")
		edited, fromGo := pod, pod
		edited.Env, fromGo.Data = map[string]string{"A": "b"}, []byte("3")
		expectPod(edited)
		putGoSet(t, node, workload.Set{Pod: fromGo, Replicas: 2})
		expectOfSet(t, settledSet(c, setsWeb), "metadata.generation=4 status.observedGeneration=4")
		if rs := undoRollout(c, "1"); rs.Annotations["kubernetes.io/change-cause"] != "first" {
			t.Error(rs.Annotations)
		}

		expectPod(pod)

		_, _, err := node.Apply(t.Context(), []byte(setManifest("apps/v1", "Deployment", setsSelected)))
		if err != nil {
			t.Fatal(err)
		}
		c.Await("/api/v1/namespaces/default/events?fieldSelector=reason=NameConflict", "items.#", "1")
		expectOfSet(t, c.Get(setsWeb), "spec.replicas=2")
		c.Do("DELETE", setsWeb, "")
		expectOfSet(t, c.Get(setsWeb), "spec.replicas=1")
	})
}

func TestSetThatWasHiddenHasOneVersionInWatchesAndLists(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, node *cluster.Node) {
		c.Do("POST", setsApps+"deployments", setManifest("apps/v1", "Deployment", setsSelected))
		putGoSet(t, node, workload.Set{Pod: workload.Pod{Image: "a"}, Replicas: 2})
		before := settledSet(c, setsApps+"deployments").At("metadata.resourceVersion")

		c.Do("DELETE", setsWeb, "")
		for _, kind := range []string{"deployments", "replicasets"} {
			listed := settledSet(c, setsApps+kind).At("items.0.metadata.resourceVersion")
			events := c.Watch(setsApps + kind + "?resourceVersion=" + before)
			expectOfSet(t, events[len(events)-1], "object.metadata.resourceVersion="+listed)
		}
	})
}

func TestTemplateThatWasHiddenHasOneVersionInWatchesAndLists(t *testing.T) {
	scale.Gate(t)

	for kind, other := range map[string]struct{ resource, members string }{
		"Deployment": {"replicasets", "kind: ReplicaSet, spec: {replicas: 0, " +
			strings.ReplaceAll(setsSelected, "app: web", "app: other") + "}"},
		"StatefulSet": {"controllerrevisions", "kind: ControllerRevision, revision: 1, data: {}"},
	} {
		runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
			sets, templates := setsApps+strings.ToLower(kind)+"s", setsApps+other.resource

			c.Do("POST", sets, setManifest("apps/v1", kind, setsSelected))
			name := settledSet(c, templates).At("items.0.metadata.name")
			c.Do("DELETE", sets+"/web", "")
			settledSet(c, templates)

			// Another object has the name that the template gets again.
			c.Do("POST", templates, "{apiVersion: apps/v1, metadata: {name: "+name+"}, "+other.members+"}")
			c.Do("POST", sets, setManifest("apps/v1", kind, setsSelected))
			before := settledSet(c, templates).At("metadata.resourceVersion")

			c.Do("DELETE", templates+"/"+name, "")
			shown := settledSet(c, templates+"/"+name).At("metadata.resourceVersion")
			events := c.Watch(templates + "?resourceVersion=" + before)
			expectOfSet(t, events[len(events)-1], "object.metadata.resourceVersion="+shown)
		})
	}
}

func TestEachKindOfSetFromGoCanBeEdited(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, node *cluster.Node) {
		for path, s := range map[string]workload.Set{
			setsApps + "deployments/web":  {Strategy: workload.Recreate, Pod: workload.Pod{Readiness: &workload.Probe{}}},
			setsApps + "statefulsets/web": {Kind: workload.StatefulSet, Claims: []workload.Claim{{Name: "data", Shared: true}}},
			setsApps + "daemonsets/web":   {Kind: workload.DaemonSet, MaxSurge: 1},
			setsBatch + "jobs/web":        {Kind: workload.Job, Backoff: time.Second},
			setsBatch + "cronjobs/web":    {Kind: workload.CronJob, Schedule: "@every 1h"},
		} {
			putGoSet(t, node, s)
			c.Do("MERGE", path, "metadata: {annotations: {a: b}}")
			s.Annotations = map[string]string{"a": "b"}
			if row, err := node.Sets.Get(t.Context(), "default/web"); err != nil || !reflect.DeepEqual(row.Value, s) {
				t.Errorf("%s: %s, %v", path, kube.Encode(row.Value), err)
			}
			c.Do("DELETE", path, "")
		}
	})
}

func TestScalingAnAppliedManifestReplacesNoPod(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, node *cluster.Node) {
		spec := strings.Replace(setsSelected, "containers:", "laterField: 1, containers:", 1)
		if _, _, err := node.Apply(t.Context(), []byte(setManifest("apps/v1", "Deployment", spec))); err != nil {
			t.Fatal(err)
		}
		settledSet(c, setsWeb)
		c.Do("MERGE", setsWeb+"/scale", "spec: {replicas: 2}")
		expectOfSet(t, settledSet(c, setsApps+"replicasets"), "items.#=1 items.0.status.readyReplicas=2")
	})
}

func TestSetsGoBackToAControllerRevision(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		const revisions = setsApps + "controllerrevisions"
		for kind, ready := range map[string]string{
			"StatefulSet": "status.currentReplicas=1 status.readyReplicas=1",
			"DaemonSet":   "status.updatedNumberScheduled=1 status.numberReady=1",
		} {
			path := setsApps + strings.ToLower(kind) + "s"
			c.Do("POST", path, setManifest("apps/v1", kind, setsSelected))
			first := revisions + "/" + settledSet(c, revisions+"?labelSelector=app=web").At("items.0.metadata.name")
			c.Do("STRATEGIC", path+"/web", setImagePatch("web:2"))
			c.Do("STRATEGIC", path+"/web", string(kube.Encode(settledSet(c, first).Object.Object["data"])))
			expectOfSet(t, settledSet(c, first), "revision=3 metadata.ownerReferences.0.kind="+kind)
			expectOfSet(t, c.Get(path+"/web"), ready)
			c.Do("DELETE", path+"/web", "")
		}

		c.Do("POST", revisions, "{metadata: {name: web-1}, revision: 5, data: {a: 1}}")
		expectOfSet(t, c.Get(revisions), "items.#=1 items.0.revision=5")
	})
}

func TestTheClusterCorrectsASetsStatusAndKeepsOtherConditions(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		const path = "/api/v1/namespaces/default/replicationcontrollers"
		c.Do("POST", path, setManifest("v1", "ReplicationController", setsTemplate))
		settledSet(c, path)
		expectOfSet(t, c.Do("MERGE", path+"/web/status",
			"status: {replicas: 9, conditions: [{type: Mine, status: 'True'}]}"), "status.replicas=9")
		expectOfSet(t, settledSet(c, path+"/web"),
			"status.replicas=1 status.conditions.0.type=Mine metadata.generation=1 status.observedGeneration=1")
	})
}

func TestASetThatIsBeingDeletedMakesNoPods(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, node *cluster.Node) {
		expectPods := func(n int) []workload.Pod {
			t.Helper()
			settledSet(c, setsWeb)
			pods, err := node.Manifests.Pods(t.Context(), "Deployment/default/web")
			if err != nil || len(pods) != n {
				t.Fatalf("%d pods, and not %d: %v", len(pods), n, err)
			}
			return pods
		}

		c.Do("POST", setsApps+"deployments", setManifest("apps/v1", "Deployment", "replicas: 3, "+setsSelected))
		c.Do("MERGE", setsWeb, "metadata: {finalizers: [a.example/hold]}")
		expectPods(3)
		c.Do("DELETE", setsWeb, "")
		if _, err := node.Pods.Delete(t.Context(), expectPods(3)[0].Key()); err != nil {
			t.Fatal(err)
		}

		expectPods(2)
		c.Do("DELETE", setsWeb, "propagationPolicy: Foreground")
		expectPods(0)
		c.Do("MERGE", setsWeb, "metadata: {finalizers: null}")
		c.Await(setsWeb, "code", "404")
	})
}

func TestJobsEndAsTheirPoliciesSay(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		onExit := func(action string) string {
			return "podFailurePolicy: {rules: [{action: " + action + ", onExitCodes: {operator: NotIn, values: [42]}}]}"
		}

		for _, job := range []struct{ spec, end, reason, status string }{
			{"completions: 1", "Complete", "CompletionsReached", "status.succeeded=1"},
			{"completions: 2, backoffLimit: 0", "Failed", "BackoffLimitExceeded", "status.completionTime=<nil>"},
			{"completions: 2, " + onExit("FailJob"), "Failed", "PodFailurePolicy", "status.failed=1"},
			{"completions: 2, backoffLimit: 0, activeDeadlineSeconds: 5, " + onExit("Ignore"), "Failed", "DeadlineExceeded", "status.failed=<nil>"},
			{"completions: 4, backoffLimitPerIndex: 1", "Failed", "FailedIndexes", "status.failed=4 status.failedIndexes=1,3 status.completedIndexes=0,2"},
			{"completions: 3, backoffLimitPerIndex: 5, " + onExit("FailIndex"), "Failed", "FailedIndexes", "status.failed=1 status.succeeded=2"},
			{"completions: 9, backoffLimitPerIndex: 0, maxFailedIndexes: 1", "Failed", "MaxFailedIndexesExceeded", "status.failedIndexes=1,3"},
			{"completions: 9, backoffLimitPerIndex: 0, successPolicy: {rules: [{succeededIndexes: 1-8, succeededCount: 2}]}", "Complete", "SuccessPolicy", "status.completedIndexes=0,2,4"},
		} {
			made := c.Do("POST", setsBatch+"jobs",
				setManifest("batch/v1", "Job", "completionMode: Indexed, "+job.spec+", "+setsJob))
			expectOfSet(t, made, "spec.template.metadata.labels.controller-uid="+made.At("metadata.uid"))
			if made.Header.Get("Warning") != "" {
				t.Error(made.Header.Values("Warning"))
			}
			expectOfSet(t, c.Await(setsBatch+"jobs/web", "status.conditions.1.type", job.end),
				job.status+" status.conditions.1.reason="+job.reason)
			c.Do("DELETE", setsBatch+"jobs/web", "")
		}

		c.Refused(422, "spec.successPolicy", "POST", setsBatch+"jobs",
			setManifest("batch/v1", "Job", "successPolicy: {rules: [{succeededCount: 1}]}, "+setsJob))
	})
}

func TestACronJobOwnsItsJobs(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		c.Do("POST", setsBatch+"cronjobs", setManifest("batch/v1",
			"CronJob", "schedule: '* * * * *', jobTemplate: {metadata: {labels: {a: b}}, spec: {"+setsJob+"}}"))
		cron := c.Await(setsBatch+"cronjobs/web", "status.active.#", "1")
		job := setsBatch + "jobs/" + cron.At("status.active.0.name")
		c.Do("MERGE", job, "spec: {suspend: true}")
		expectOfSet(t, settledSet(c, job),
			"metadata.labels.a=b status.conditions.0.type=Suspended metadata.ownerReferences.#=1 metadata.uid="+
				cron.At("status.active.0.uid")+" metadata.ownerReferences.0.uid="+cron.At("metadata.uid"))
		c.Do("DELETE", setsBatch+"cronjobs/web", "propagationPolicy: Foreground")
		c.Await(job, "code", "404")
	})
}

func TestAutoscalersAndBudgetsReportOnASetFromGo(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, node *cluster.Node) {
		const autoscalers, budgets = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers",
			"/apis/policy/v1/namespaces/default/poddisruptionbudgets"
		c.Do("POST", budgets, setManifest("policy/v1", "PodDisruptionBudget", "minAvailable: 50%, selector: {}"))
		c.Do("POST", autoscalers, setManifest("autoscaling/v2", "HorizontalPodAutoscaler",
			"scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}, maxReplicas: 5, "+
				"metrics: [{type: External, external: {metric: {name: queue}, target: {type: AverageValue, averageValue: 10}}}]"))
		c.Await(autoscalers+"/web", "status.conditions.0.reason", "FailedGetScale")
		putGoSet(t, node, workload.Set{Replicas: 1})
		if err := node.Sets.Report(t.Context(), "default/web", "queue", 30); err != nil {
			t.Fatal(err)
		}

		expectOfSet(t, c.Await(autoscalers+"/web", "status.currentMetrics.0.external.current.averageValue", "10"),
			"status.currentReplicas=3 status.conditions.1.status=True")
		expectOfSet(t, c.Get(budgets+"/web"),
			"status.expectedPods=3 status.desiredHealthy=2 status.disruptionsAllowed=1 status.observedGeneration=1")

		_, err := node.Budgets.Update(t.Context(), "default/web", func(b *workload.Budget) error {
			b.MinAvailable = 3
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}

		expectOfSet(t, settledSet(c, budgets+"/web"),
			"spec.minAvailable=3 status.conditions.0.status=False status.observedGeneration=2")
		c.Do("DELETE", budgets+"/web", "")
		c.Do("DELETE", autoscalers+"/web", "")
		expectOfSet(t, settledSet(c, setsWeb), "spec.replicas=3 status.replicas=3")
		c.Do("MERGE", setsWeb+"/scale", "spec: {replicas: 1}")
		expectOfSet(t, settledSet(c, setsWeb), "spec.replicas=1 status.replicas=1")

		for kv := range node.Store.Range(t.Context(), raftstore.Range{Prefix: "/cluster/reports/"}) {
			t.Errorf("%s is left", kv.Key)
		}
	})
}

func TestTheClaimsOfAStatefulSetKeepItsLabels(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		const claims = "/api/v1/namespaces/default/persistentvolumeclaims?labelSelector=app=web,a=b"
		c.Do("POST", setsApps+"statefulsets", setManifest("apps/v1", "StatefulSet", "replicas: 2, "+setsSelected+
			", volumeClaimTemplates: [{metadata: {name: my-data, labels: {a: b}}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Ki}}}}]"))
		c.Await(claims, "items.#", "2")
		c.Do("DELETE", setsApps+"statefulsets/web", "")
		expectOfSet(t, settledSet(c, claims), "items.#=2")
	})
}
