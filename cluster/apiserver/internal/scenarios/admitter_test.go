package scenarios

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

// setsOfEachKind returns a set named x of each kind that makes one pod, by the path of its collection.
func setsOfEachKind(podSpec string) map[string]string {
	sets := objectsWithPod(podSpec)
	delete(sets, podsAt)
	for at, object := range sets {
		sets[at] = strings.Replace(object, "@daily", "* * * * *", 1)
	}
	return sets
}

// admitWith returns the configuration of servers that show each creation of a resource to a function.
func admitWith(resource string, admit func(*apiserver.Admission) error) servertest.Config {
	return servertest.Config{Server: func(cfg *apiserver.Config) {
		cfg.Admit = func(_ context.Context, a *apiserver.Admission) error {
			if a.Resource != resource || a.Subresource != "" || a.Operation != "CREATE" {
				return nil
			}
			return admit(a)
		}
	}}
}

func listPodRows(t *testing.T, node *cluster.Node) (pods []workload.Pod) {
	t.Helper()
	for row, err := range node.Pods.All(t.Context()) {
		if err != nil {
			t.Fatal(err)
		}
		pods = append(pods, row.Value)
	}
	return pods
}

func wantEvent(t *testing.T, c *servertest.Cluster, kind, reason, text string) {
	t.Helper()
	selected := coreNS + "events?fieldSelector=involvedObject.kind=" + kind + ",reason=" + reason
	if a := c.Await(selected, "items.0.type", "Warning"); !strings.Contains(a.At("items.0.message"), text) {
		t.Errorf("the event says %q; want %q", a.At("items.0.message"), text)
	}
}

func TestEachKindOfSetGetsItsSidecar(t *testing.T) {
	scale.Gate(t)

	var mu sync.Mutex
	users := map[string]bool{}
	cfg := admitWith("pods", func(a *apiserver.Admission) error {
		mu.Lock()
		defer mu.Unlock()
		users[strings.TrimPrefix(a.User.Name, "system:serviceaccount:kube-system:")] = true

		pod := &kube.Object{Object: a.Object}
		proxy := map[string]any{"name": "proxy", "image": "proxy"}
		kube.SetField(pod, append([]any{proxy}, kube.Field[[]any](pod, "spec", "containers")...), "spec", "containers")
		kube.SetField(pod, "yes", "metadata", "labels", "injected")
		return nil
	})

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		for at, object := range setsOfEachKind("containers: [{name: c, image: i}]") {
			if made := c.Do("POST", at, object); strings.Contains(made.Body, workload.AnnotationAdmitPods) {
				t.Errorf("the server's annotation is shown: %s", made.Body)
			}
		}

		shown := c.Await(podsAt+"?labelSelector=injected&fieldSelector=status.phase=Running", "items.#", "7")
		wantAt(t, shown, "items.0.spec.containers.0.name", "proxy", "items.0.spec.containers.1.name", "c",
			"items.0.spec.schedulingGates", "<nil>", "items.0.metadata.ownerReferences.#", "1")

		for _, p := range listPodRows(t, c.Nodes()[0]) {
			if p.Image != "proxy" || len(p.Containers) != 1 || p.Containers[0].Image != "i" || p.Origin.Kind == "" {
				t.Errorf("the row is %+v", p)
			}
		}

		mu.Lock()
		defer mu.Unlock()
		const want = "map[daemon-set-controller:true job-controller:true replicaset-controller:true " +
			"replication-controller:true statefulset-controller:true]"
		if fmt.Sprint(users) != want {
			t.Errorf("the users are %v", users)
		}
	})
}

func TestARefusedPodDoesNotExistAndShowsOnItsSet(t *testing.T) {
	scale.Gate(t)

	refusal := errors.New("not today")
	var mu sync.Mutex
	cfg := admitWith("pods", func(*apiserver.Admission) error {
		mu.Lock()
		defer mu.Unlock()
		return refusal
	})

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		for at, object := range setsOfEachKind("containers: [{name: c, image: i}]") {
			c.Do("POST", at, object)
		}

		for _, kind := range []string{"ReplicaSet", "ReplicationController", "StatefulSet", "DaemonSet", "Job"} {
			wantEvent(t, c, kind, "FailedCreate", "is forbidden: not today")
		}

		wantAt(t, c.Get(podsAt), "items.#", "0")
		wantAt(t, c.Get(coreNS+"events?fieldSelector=involvedObject.kind=Pod"), "items.#", "0")
		wantAt(t, c.Await(appsNS+"deployments/x", "status.conditions.2.type", "ReplicaFailure"),
			"status.conditions.2.reason", "FailedCreate", "status.replicas", "<nil>", "status.unavailableReplicas", "1")
		wantAt(t, c.Get(appsNS+"replicasets"), "items.0.status.conditions.0.type", "ReplicaFailure",
			"items.1.status.conditions.0.type", "ReplicaFailure", "items.1.status.replicas", "0")
		wantAt(t, c.Get(setsBatch+"jobs/x"), "status.active", "<nil>", "status.failed", "<nil>")

		// No request reaches a pod that waits.
		c.Refused(404, "", "MERGE", podsAt+"/x-0", "spec: {schedulingGates: null}")
		c.Refused(404, "", "POST", podsAt+"/x-0/binding", "{metadata: {name: x-0}, target: {name: n1}}")

		mu.Lock()
		refusal = nil
		mu.Unlock()
		c.Await(appsNS+"deployments/x", "status.readyReplicas", "1")
		wantAt(t, c.Get(appsNS+"deployments/x"), "status.conditions.#", "2")
		c.Await(coreNS+"replicationcontrollers/x", "status.conditions", "<nil>")
	})
}

func TestAQuotaBoundsWhatAHugeSetCosts(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const limit = coreNS + "resourcequotas/q"
		c.Do("POST", coreNS+"resourcequotas", "{metadata: {name: q}, spec: {hard: {pods: 2}}}")

		variable := "image: a, env: [{name: A, value: " + strings.Repeat("x", 60<<10) + "}],"
		c.Do("POST", appsNS+"deployments", strings.Replace(plainDeployment("web", 100_000, ""), "image: a,",
			variable, 1))
		wantEvent(t, c, "Deployment", "FailedCreate",
			"exceeded quota: q, requested: pods=1, used: pods=2, limited: pods=2")

		time.Sleep(10 * time.Minute)
		node := c.Nodes()[0]
		settled := node.Store.Revision()
		time.Sleep(5 * time.Minute)
		if rows := len(listPodRows(t, node)); rows > 16 || node.Store.Revision() > settled+5 {
			t.Errorf("%d rows, and %d writes at rest", rows, node.Store.Revision()-settled)
		}

		wantAt(t, c.Get(podsAt), "items.#", "2")
		wantAt(t, c.Get(limit), "status.used.pods", "2")

		// The backoff has grown to a minute, and room ends it.
		c.Do("MERGE", limit, "spec: {hard: {pods: 40}}")
		time.Sleep(5 * time.Second)
		wantAt(t, c.Get(appsNS+"deployments/web"), "status.readyReplicas", "40")
	})
}

func TestQuotasOnLimitsAndStorageBindSets(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const limit = coreNS + "resourcequotas/q"
		c.Do("POST", coreNS+"resourcequotas",
			"{metadata: {name: q}, spec: {hard: {limits.memory: 2Gi, persistentvolumeclaims: 1, requests.storage: 1Gi}}}")

		c.Do("POST", appsNS+"deployments", plainDeployment("unsaid", 1, ""))
		wantEvent(t, c, "Deployment", "FailedCreate", "must specify limits.memory")

		c.Do("POST", appsNS+"statefulsets", `{metadata: {name: db}, spec: {replicas: 2, selector: {matchLabels: {app: db}},
		  persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete},
		  template: {metadata: {labels: {app: db}}, spec: {containers: [{name: a, image: a, resources: {limits: {memory: 1Mi}},
		    volumeMounts: [{name: data, mountPath: /data}]}]}},
		  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 40Mi}}}}]}}`)
		wantEvent(t, c, "StatefulSet", "FailedCreate",
			`persistentvolumeclaims "data-db-1" is forbidden: exceeded quota`)

		wantAt(t, c.Get(coreNS+"persistentvolumeclaims"), "items.#", "1", "items.0.metadata.labels.app", "db")
		wantAt(t, c.Get(podsAt), "items.#", "1", "items.0.status.phase", "Running")
		expectOfSet(t, c.Get(limit), "status.used.persistentvolumeclaims=1")

		c.Do("DELETE", appsNS+"statefulsets/db", "")
		c.Await(limit, "status.used", "map[limits.memory:0 persistentvolumeclaims:0 requests.storage:0]")
	})
}

func TestRetriesGiveRefusedPodsNoClaims(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", coreNS+"resourcequotas", "{metadata: {name: q}, spec: {hard: {pods: 2}}}")
		c.Await(coreNS+"resourcequotas/q", "status.used.pods", "0")
		c.Do("POST", appsNS+"statefulsets", `{metadata: {name: db}, spec: {replicas: 30, podManagementPolicy: Parallel,
		  selector: {matchLabels: {app: db}}, template: {metadata: {labels: {app: db}}, spec: {containers: [{name: a, image: a}]}},
		  volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}]}}`)

		// The first rounds have created a few claims too many, as in Kubernetes.
		wantEvent(t, c, "StatefulSet", "FailedCreate", "exceeded quota")
		claims := c.Get(coreNS + "persistentvolumeclaims").At("items.#")

		time.Sleep(10 * time.Minute)
		wantAt(t, c.Get(coreNS+"persistentvolumeclaims"), "items.#", claims)

		c.Do("MERGE", coreNS+"resourcequotas/q", "spec: {hard: {pods: 30}}")
		c.Await(appsNS+"statefulsets/db", "status.readyReplicas", "30")
	})
}

func TestAHangingWebhookHoldsUpNoOtherNamespace(t *testing.T) {
	scale.Gate(t)

	const hang = 30 * time.Second
	cfg := admitWith("pods", func(a *apiserver.Admission) error {
		if a.Namespace == "default" {
			return nil
		}

		time.Sleep(hang)
		return errors.New("no answer")
	})

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		for i := range 40 {
			c.Do("POST", "/api/v1/namespaces", fmt.Sprintf("metadata: {name: n%d}", i))
			c.Do("POST", fmt.Sprintf("/apis/apps/v1/namespaces/n%d/deployments", i), plainDeployment("web", 1, ""))
		}

		time.Sleep(time.Second)
		c.Do("POST", appsNS+"deployments", plainDeployment("web", 1, ""))
		time.Sleep(hang / 6)
		wantAt(t, c.Get(podsAt), "items.#", "1")
	})
}

func TestThePriorityOfASetsPodIsThatOfItsClass(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const classes = "/apis/scheduling.k8s.io/v1/priorityclasses"
		post := func(name, field string) {
			c.Do("POST", appsNS+"deployments",
				strings.Replace(plainDeployment(name, 1, ""), "containers:", field+", containers:", 1))
		}

		post("greedy", "priority: 2000000")
		post("early", "priorityClassName: high")
		c.Await(appsNS+"deployments/greedy", "status.conditions.2.type", "ReplicaFailure")
		c.Await(appsNS+"deployments/early", "status.conditions.2.type", "ReplicaFailure")
		wantAt(t, c.Get(podsAt), "items.#", "0")

		c.Do("POST", classes, "{metadata: {name: high}, value: 100}")
		c.Do("POST", classes, "{metadata: {name: usual}, value: 7, globalDefault: true}")
		post("plain", "restartPolicy: Always")
		c.Await(podsAt+"?fieldSelector=status.phase=Running", "items.#", "2")

		priorities := map[string]int32{}
		for _, p := range listPodRows(t, c.Nodes()[0]) {
			if !p.AwaitsAdmission() {
				priorities[p.Labels["app"]] = p.Priority
			}
		}
		if fmt.Sprint(priorities) != "map[early:100 plain:7]" {
			t.Errorf("the priorities are %v", priorities)
		}
	})
}

func TestACronJobsJobsAreAdmitted(t *testing.T) {
	scale.Gate(t)

	refusal := errors.New("no jobs")
	var mu sync.Mutex
	cfg := admitWith("jobs", func(a *apiserver.Admission) error {
		mu.Lock()
		defer mu.Unlock()

		job := &kube.Object{Object: a.Object}
		kube.SetField(job, int64(1), "spec", "backoffLimit")
		kube.SetField(job, "yes", "spec", "template", "metadata", "labels", "seen")
		return refusal
	})

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", setsBatch+"cronjobs", setsOfEachKind("containers: [{name: c, image: i}]")[setsBatch+"cronjobs"])
		wantEvent(t, c, "CronJob", "FailedCreate", "no jobs")
		wantAt(t, c.Get(setsBatch+"jobs"), "items.#", "0")
		wantAt(t, c.Get(setsBatch+"cronjobs/x"), "status.active", "<nil>")

		mu.Lock()
		refusal = nil
		mu.Unlock()
		c.Await(podsAt+"?labelSelector=seen", "items.0.status.phase", "Running")
		wantAt(t, c.Await(setsBatch+"jobs", "items.0.status.active", "1"), "items.0.spec.backoffLimit", "1",
			"items.0.status.conditions", "<nil>", "items.0.metadata.ownerReferences.0.kind", "CronJob")
	})
}

func TestSetsFromGoAreAdmittedOnlyIfTheyAsk(t *testing.T) {
	scale.Gate(t)

	cfg := admitWith("pods", func(a *apiserver.Admission) error {
		kube.SetField(&kube.Object{Object: a.Object}, "yes", "metadata", "annotations", "seen")
		return nil
	})

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		node := c.Nodes()[0]
		pod := workload.Pod{Command: []string{"db"}, AtMostOne: true, Data: []byte(`{"z":1}`)}
		for name, asks := range map[string]bool{"asks": true, "plain": false} {
			claims := []workload.Claim{{Name: "data", Shared: true}}
			set := workload.Set{Kind: workload.StatefulSet, Replicas: 1, Pod: pod, AdmitPods: asks, Claims: claims}
			if _, err := node.Sets.Put(t.Context(), "default/"+name, set); err != nil {
				t.Fatal(err)
			}
		}

		wantAt(t, c.Await(podsAt+"?fieldSelector=status.phase=Running", "items.#", "2"),
			"items.0.metadata.annotations.seen", "yes", "items.1.metadata.annotations.seen", "<nil>")

		claim, err := node.Claims.Get(t.Context(), "default/data-asks-0")
		p := listPodRows(t, node)[0]
		if err != nil || !claim.Value.Shared || !p.AtMostOne || string(p.Data) != `{"z":1}` {
			t.Errorf("the pod is %+v, and its claim %+v: %v", p, claim.Value, err)
		}

		c.Do("MERGE", appsNS+"statefulsets/asks", "spec: {replicas: 2}")
		c.Await(podsAt+"/asks-1", "metadata.annotations.seen", "yes")
	})
}

// writeAsEarlierRelease takes out of a manifest what this version's server adds, as if an earlier one had written it.
func writeAsEarlierRelease(t *testing.T, node *cluster.Node, rowKey string) {
	_, err := node.Store.Update(t.Context(), func(tx *raftstore.Tx) error {
		row, _ := tx.Get(rowKey)
		side, err := tx.Get("/cluster/kube/sides/" + rowKey)
		tx.Put(rowKey, []byte(strings.Replace(string(row.Value), `"`+workload.AnnotationAdmitPods+`":"true"`, "", 1)))

		puts := fmt.Sprintf(`"puts":%d`, row.Version)
		tx.Put(side.Key, []byte(strings.Replace(string(side.Value), puts, fmt.Sprintf(`"puts":%d`, row.Version+1), 1)))
		return err
	})

	if err != nil {
		t.Fatal(err)
	}
}

func TestAnUpgradeAdmitsOnlyNewPods(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		node := c.Nodes()[0]
		c.Do("POST", appsNS+"deployments", plainDeployment("web", 0, ""))
		c.Await(appsNS+"deployments/web", "status.observedGeneration", "1")
		c.Server.Close()

		const key = "Deployment/default/web"
		scaled, err := node.Manifests.Get(t.Context(), key)
		if err != nil {
			t.Fatal(err)
		}

		writeAsEarlierRelease(t, node, node.Manifests.Prefix()+key)
		row := strings.Replace(string(scaled.Value), `"replicas":0`, `"replicas":2`, 1)

		earlier := strings.Replace(row, `"`+workload.AnnotationAdmitPods+`":"true"`, "", 1)
		if _, err := node.Manifests.Put(t.Context(), key, []byte(earlier)); err != nil {
			t.Fatal(err)
		}
		if _, err := node.Manifests.Wait(t.Context(), key); err != nil {
			t.Fatal(err)
		}

		before := listPodRows(t, node)

		refuse := admitWith("pods", func(*apiserver.Admission) error { return errors.New("no") })
		upgraded := servertest.Serve(t, node, refuse.Server)
		time.Sleep(5 * time.Second)
		if row, _ := node.Manifests.Get(t.Context(), key); strings.Contains(string(row.Value), "admit-pods") {
			t.Errorf("a manifest that Go has written last is admitted: %s", row.Value)
		}

		upgraded.Do("MERGE", appsNS+"deployments/web", "metadata: {labels: {a: b}}")
		generation := upgraded.Get(appsNS + "deployments/web").At("metadata.generation")
		upgraded.Server.Close()
		writeAsEarlierRelease(t, node, node.Manifests.Prefix()+key)

		upgraded = servertest.Serve(t, node, refuse.Server)
		time.Sleep(5 * time.Second)
		wantAt(t, upgraded.Get(appsNS+"deployments/web"), "metadata.generation", generation,
			"status.observedGeneration", generation, "status.readyReplicas", "2")

		if _, err := node.Pods.Delete(t.Context(), before[1].Key()); err != nil {
			t.Fatal(err)
		}
		upgraded.Await(appsNS+"deployments/web", "status.conditions.2.type", "ReplicaFailure")

		time.Sleep(5 * time.Second) // the deleted pod may still be stopping
		wantAt(t, upgraded.Get(podsAt), "items.#", "1", "items.0.metadata.uid", before[0].UID())
	})
}

// startJobAsEarlierRelease closes the API server, and leaves the CronJob x and one running job as an earlier release
// would. It returns the job's key.
func startJobAsEarlierRelease(t *testing.T, c *servertest.Cluster) string {
	node := c.Nodes()[0]
	cronJob := setsOfEachKind("containers: [{name: c, image: i}]")[setsBatch+"cronjobs"]
	c.Do("POST", setsBatch+"cronjobs", strings.Replace(cronJob, "schedule:", "concurrencyPolicy: Forbid, schedule:", 1))
	c.Server.Close()
	writeAsEarlierRelease(t, node, node.Manifests.Prefix()+"CronJob/default/x")

	time.Sleep(90 * time.Second)
	pods := listPodRows(t, node)
	if len(pods) != 1 || pods[0].AwaitsAdmission() {
		t.Fatalf("the pods are %+v", pods)
	}

	return strings.TrimPrefix(pods[0].Owner, node.Sets.Prefix())
}

func TestAnUpgradeAdmitsTheNewPodsOfACronJobsJob(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		node := c.Nodes()[0]
		key := startJobAsEarlierRelease(t, c)
		before := listPodRows(t, node)[0]

		refuse := admitWith("pods", func(*apiserver.Admission) error { return errors.New("no") })
		upgraded := servertest.Serve(t, node, refuse.Server)
		time.Sleep(5 * time.Second)
		wantAt(t, upgraded.Get(setsBatch+"jobs"), "items.0.metadata.generation", "1", "items.0.status.active", "1")
		wantAt(t, upgraded.Get(podsAt), "items.#", "1", "items.0.metadata.uid", before.UID())

		if job, err := node.Sets.Get(t.Context(), key); err != nil || !job.Value.AdmitPods {
			t.Errorf("the job's pods are not admitted: %v", err)
		}

		if _, err := node.Pods.Delete(t.Context(), before.Key()); err != nil {
			t.Fatal(err)
		}
		upgraded.Await(coreNS+"events?fieldSelector=involvedObject.kind=Job,reason=FailedCreate", "items.#", "1")
	})
}

func TestAJobThatLeavesItsCronJobStaysAdmitted(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		node := c.Nodes()[0]
		key := startJobAsEarlierRelease(t, c)

		// While another holds the election, the server marks no earlier rows.
		if _, err := node.Store.Campaign(t.Context(), kube.Prefix+"admitter", []byte("n2")); err != nil {
			t.Fatal(err)
		}

		upgraded := servertest.Serve(t, node, nil)
		upgraded.Do("MERGE", setsBatch+"cronjobs/x", "metadata: {labels: {a: b}}")
		upgraded.Do("MERGE", setsBatch+"jobs/"+strings.TrimPrefix(key, "default/"), "metadata: {ownerReferences: null}")
		if job, err := node.Sets.Get(t.Context(), key); err != nil || job.Value.Owner != "" || !job.Value.AdmitPods {
			t.Errorf("the job is %+v: %v", job.Value, err)
		}
	})
}

func TestAFailoverWaitsForNoWebhook(t *testing.T) {
	scale.Gate(t)

	var mu sync.Mutex
	var refusal error
	cfg := admitWith("pods", func(*apiserver.Admission) error {
		mu.Lock()
		defer mu.Unlock()
		return refusal
	})
	cfg.Cluster.Nodes = 3

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", appsNS+"deployments", plainDeployment("web", 3, ""))
		c.Await(appsNS+"deployments/web", "status.readyReplicas", "3")
		c.Await(podsAt+"?fieldSelector=spec.nodeName=n3", "items.#", "1")

		mu.Lock()
		refusal = errors.New("the webhook was on that node")
		mu.Unlock()

		c.Node("n3").Close()
		c.Await(podsAt+"?fieldSelector=spec.nodeName!=n3,status.phase=Running", "items.#", "3")
	})
}

// admissionWitness notes which pods, claims and jobs admission has passed. It fails its test if another pod runs, or a
// pod with another claim or job.
type admissionWitness struct {
	t    *testing.T
	mu   sync.Mutex
	seen map[string]bool
}

func (w *admissionWitness) admit(_ context.Context, a *apiserver.Admission) error {
	isOfSet := a.Resource == "pods" || a.Resource == "persistentvolumeclaims" || a.Resource == "jobs"
	if !isOfSet || a.Subresource != "" || a.Operation != "CREATE" {
		return nil
	}

	time.Sleep(5 * time.Millisecond) // so that a fault can come during the call

	w.mu.Lock()
	defer w.mu.Unlock()
	w.seen[a.Name] = true
	kube.SetField(&kube.Object{Object: a.Object}, a.Name, "metadata", "annotations", "admitted-as")
	return nil
}

func (w *admissionWitness) run(ctx context.Context, r cluster.Running) error {
	w.mu.Lock()
	if !w.seen[r.Name] || r.Annotations["admitted-as"] != r.Name {
		w.t.Errorf("pod %s runs, and has the annotations %v", r.Name, r.Annotations)
	}

	others := slices.Clone(r.Pod.Claims)
	if r.Origin.Kind == workload.Job {
		others = append(others, path.Base(r.Owner))
	}
	for _, name := range others {
		if !w.seen[name] {
			w.t.Errorf("pod %s runs, and admission has not seen %s", r.Name, name)
		}
	}
	w.mu.Unlock()

	<-ctx.Done()
	return nil
}

// holderOf returns the name of the server that has won an election.
func holderOf(t *testing.T, node *cluster.Node, election string) string {
	if election == schema.Leader {
		return node.Stats().Leader
	}

	for kv, err := range node.Store.Range(t.Context(), raftstore.Range{Prefix: election}) {
		if err == nil && len(kv.Value) == len("n1") {
			return string(kv.Value)
		}
	}

	t.Fatalf("nobody has won the election %s", election)
	return ""
}

func TestNoPodRunsThatAdmissionHasNotSeen(t *testing.T) {
	scale.Gate(t)

	const steps = 12 // of the store, from the set's creation until its last pod has a node
	stride := 1
	if scale.N(10) < 10 {
		stride = 4
	}

	for i, election := range []string{schema.Leader, kube.Prefix + "admitter"} {
		for j, cuts := range []bool{true, false} {
			for step := (2*i + j) % stride; step < steps; step += stride {
				kinds := []workload.Kind{workload.Deployment, workload.StatefulSet, workload.CronJob}
				if stride > 1 { // each kind still meets each fault
					kinds = []workload.Kind{kinds[(step/stride+2*i+j)%len(kinds)]}
				}

				for _, kind := range kinds {
					t.Run(fmt.Sprintf("%s, %s, cut %v, step %d", kind, election, cuts, step), func(t *testing.T) {
						failDuringAdmission(t, kind, election, cuts, raftstore.Revision(step))
					})
				}
			}
		}
	}
}

// startTwelvePods creates a set that wants 12 pods. For a CronJob it returns just before the job is due.
func startTwelvePods(c *servertest.Client, kind workload.Kind) {
	switch kind {
	case workload.StatefulSet:
		c.Do("POST", appsNS+"statefulsets", statefulSetWithClaims(12, "whenDeleted: Delete"))
	case workload.CronJob:
		c.Do("POST", setsBatch+"cronjobs", `{metadata: {name: x}, spec: {schedule: "* * * * *", concurrencyPolicy: Forbid,
		  jobTemplate: {spec: {parallelism: 12, template: {spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}}}}}`)
		time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute - time.Millisecond)))
	default:
		c.Do("POST", appsNS+"deployments", plainDeployment("web", 12, ""))
	}
}

// failDuringAdmission cuts off or ends the winner of an election, some revisions after a set was created, or after a
// CronJob's job was due.
func failDuringAdmission(t *testing.T, kind workload.Kind, election string, cuts bool, step raftstore.Revision) {
	witness := &admissionWitness{t: t, seen: map[string]bool{}}
	cfg := servertest.Config{Server: func(cfg *apiserver.Config) { cfg.Admit = witness.admit }}
	cfg.Cluster.Nodes = 3
	cfg.Cluster.Node.Run = witness.run
	cfg.Cluster.Node.Probe = func(context.Context, cluster.Running) error { return nil }

	servertest.Run(t, cfg, func(t *testing.T, all *servertest.Cluster) {
		all.Do("POST", coreNS+"resourcequotas", "{metadata: {name: q}, spec: {hard: {pods: 10}}}")
		all.Await(coreNS+"resourcequotas/q", "status.used.pods", "0")
		for _, name := range []string{"n1", "n2", "n3"} {
			all.SetLatency(name, time.Millisecond)
		}

		victim := holderOf(t, all.Node("n1"), election)
		c := all.Clients[int(victim[1]-'0')%3]
		store := all.Node(victim).Store
		at := store.Revision() + 1 + step

		startTwelvePods(c, kind)
		if kind == workload.CronJob {
			at = store.Revision() + 1 + step
		}

		if err := store.WaitRevision(t.Context(), at); err != nil {
			t.Fatal(err)
		}

		if cuts {
			all.Partition(victim)
		} else {
			all.Node(victim).Close()
		}

		time.Sleep(30 * time.Second)
		all.Heal()
		if kind == workload.Deployment {
			c.Await(appsNS+"deployments/web", "status.readyReplicas", "10")
		}

		// A pod with a claim stays on its node, also if that is gone.
		c.Await(podsAt+"?fieldSelector=spec.nodeName!=", "items.#", "10")
		wantAt(t, c.Get(podsAt), "items.#", "10")
	})
}
