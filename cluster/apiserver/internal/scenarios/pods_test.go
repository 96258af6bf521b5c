package scenarios

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	podsAt  = "/api/v1/namespaces/default/pods"
	nodesAt = "/api/v1/nodes"
)

// runScriptedPods gives test a cluster whose containers do what their image is called.
func runScriptedPods(t *testing.T, nodes int, test func(*testing.T, *servertest.Cluster)) {
	one := func(ctx context.Context, r cluster.Running) error {
		if r.Image == "missing" {
			return runner.ErrWaiting
		}

		r.Agent.Started(nil)
		switch r.Image {
		case "succeeds":
			r.Agent.SetTerminationMessage(r.Sourced["UID"])
		case "fails":
			fmt.Fprint(r.Log, "last words")
			return errors.New("it has failed")
		case "stubborn":
			<-r.Kill
			return errors.New("it was killed")
		default:
			<-ctx.Done()
		}

		return nil
	}

	cfg := servertest.Config{Cluster: cluster.LocalConfig{Nodes: nodes}}
	cfg.Cluster.Node.Run = func(ctx context.Context, r cluster.Running) error {
		return runner.RunContainers(ctx, r, one)
	}

	servertest.Run(t, cfg, test)
}

func wantPodFields(t *testing.T, a servertest.Answer, pathsAndValues ...string) {
	t.Helper()
	for pair := range slices.Chunk(pathsAndValues, 2) {
		if got := a.At(pair[0]); got != pair[1] {
			t.Errorf("%s is %q, and not %q: %s", pair[0], got, pair[1], a.Body)
		}
	}
}

func postReadyPod(c *servertest.Cluster, meta, spec string) servertest.Answer {
	c.T.Helper()
	name := c.Do("POST", podsAt, "{metadata: {"+meta+"}, spec: {"+spec+"}}").GetName()
	return c.Await(podsAt+"/"+name, "status.conditions.2.status", "True")
}

func TestPodStatusTellsOfEachContainer(t *testing.T) {
	scale.Gate(t)

	runScriptedPods(t, 1, func(t *testing.T, c *servertest.Cluster) {
		const main = "status.containerStatuses.0."
		made := c.Do("POST", podsAt, `{metadata: {name: a}, spec: {restartPolicy: Never, containers: [{name: c, image: succeeds,
  env: [{name: UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}], resources: {limits: {cpu: 1m, memory: 1Mi}}}]}}`)
		wantPodFields(t, made, "status.phase", "Pending", "status.qosClass", "Guaranteed", "metadata.generation", "1")
		wantPodFields(t, c.Await(podsAt+"/a", "status.phase", "Succeeded"), main+"state.terminated.message",
			made.At("metadata.uid"),
			main+"state.terminated.reason", "Completed",
			"status.hostIP", c.Get(nodesAt).At("items.0.status.addresses.0.address"))

		c.Do("POST", podsAt, `{metadata: {name: b}, spec: {restartPolicy: Never, containers: [{name: c, image: waits}],
  initContainers: [{name: i, image: succeeds}, {name: j, image: fails, terminationMessagePolicy: FallbackToLogsOnError}]}}`)
		wantPodFields(t, c.Await(podsAt+"/b", "status.phase", "Failed"), main+"state.waiting.reason", "PodInitializing",
			"status.initContainerStatuses.0.ready", "true", "status.initContainerStatuses.1.state.terminated.message",
			"last words",
			"status.conditions.1.message", "containers with incomplete status: [j]")

		c.Do("POST", podsAt, `{metadata: {name: c}, spec: {containers: [{name: c, image: fails}]}}`)
		wantPodFields(t, c.Await(podsAt+"/c", main+"state.waiting.reason", "CrashLoopBackOff"), "status.phase",
			"Running",
			main+"lastState.terminated.exitCode", "1", main+"lastState.terminated.message", "<nil>")
		wantPodFields(t, c.Get(podsAt+"?fieldSelector=status.phase=Failed"), "items.#", "1")

		c.Do("DELETE", podsAt+"/a", "")
		again := c.Do("POST", podsAt, `{metadata: {name: a}, spec: {containers: [{name: c, image: missing}]}}`)
		if again.GetUID() == made.GetUID() {
			t.Error("a new pod has the UID of the last")
		}
		wantPodFields(t, c.Await(podsAt+"/a", main+"state.waiting.reason", "CreateContainerConfigError"),
			"status.phase", "Pending")
	})
}

func TestPodChangesWhereItIs(t *testing.T) {
	scale.Gate(t)

	runScriptedPods(t, 1, func(t *testing.T, c *servertest.Cluster) {
		for name, others := range map[string]string{"one": "", "two": ", {name: d, image: waits}"} {
			at := podsAt + "/" + name
			before := postReadyPod(c, "name: "+name,
				"restartPolicy: Never, containers: [{name: c, image: waits}"+others+"]")
			c.Refused(422, "may not change", "STRATEGIC", at, `spec: {containers: [{name: c, command: [x]}]}`)
			c.Refused(422, "may not change", "MERGE", at, `spec: {nodeName: other}`)
			c.Do("STRATEGIC", at,
				`{metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: other}], tolerations: [{key: k, operator: Exists}]}}`)
			c.Refused(422, "can only be added", "MERGE", at, `spec: {tolerations: []}`)
			c.Await(at, "status.containerStatuses.0.restartCount", "1")
			c.Await(at, "status.conditions.2.status", "True")

			c.Do("STRATEGIC", at+"/ephemeralcontainers",
				`spec: {ephemeralContainers: [{name: e, image: waits}, {name: f, image: fails}]}`)
			c.Await(at, "status.ephemeralContainerStatuses.0.started", "true")
			wantPodFields(t, c.Await(at, "status.ephemeralContainerStatuses.1.state.terminated.exitCode", "1"),
				"status.conditions.2.status", "True")
			if row, _ := c.Nodes()[0].Pods.Get(t.Context(), "default/"+name); row.Value.Status.Restarts != 1 {
				t.Errorf("%s has %d restarts", name, row.Value.Status.Restarts)
			}

			written := c.Do("STRATEGIC", at+"/status",
				`status: {reason: Mine, conditions: [{type: example.com/mine, status: "True"}]}`)
			wantPodFields(t, written, "status.reason", "Mine")
			c.Do("MERGE", at, `spec: {activeDeadlineSeconds: 20}`)
			c.Refused(422, "lowered", "MERGE", at, `spec: {activeDeadlineSeconds: 21}`)
			wantPodFields(t, c.Await(at, "status.phase", "Failed"), "status.reason", "DeadlineExceeded",
				"metadata.uid", before.At("metadata.uid"),
				"metadata.generation", "4", "status.conditions.5.type", "example.com/mine",
				"status.podIP", before.At("status.podIP"))
		}
	})
}

func TestPodDeletion(t *testing.T) {
	scale.Gate(t)

	runScriptedPods(t, 1, func(t *testing.T, c *servertest.Cluster) {
		const at, spec = podsAt + "/p", "containers: [{name: c, image: stubborn}]"
		postReadyPod(c, "name: p", spec)
		wantPodFields(t, c.Do("DELETE", at+"?gracePeriodSeconds=600", ""), "metadata.deletionGracePeriodSeconds", "600",
			"metadata.generation", "2")
		time.Sleep(35 * time.Second)
		c.Do("DELETE", at+"?gracePeriodSeconds=1", "")
		time.Sleep(2 * time.Second)
		c.Refused(404, "", "GET", at, "")

		postReadyPod(c, "name: p", spec)
		c.Do("DELETE", at+"?gracePeriodSeconds=0", "")
		c.Refused(404, "", "GET", at, "")

		for _, grace := range []string{"0", "1"} {
			addr := postReadyPod(c, "name: p, finalizers: [example.com/f]", spec).At("status.podIP")
			c.Do("DELETE", at+"?gracePeriodSeconds="+grace, "")
			time.Sleep(5 * time.Second)
			wantPodFields(t, c.Get(at), "status.phase", "Failed", "status.podIP", addr)
			c.Do("MERGE", at, `metadata: {finalizers: null}`)
			c.Refused(404, "", "GET", at, "")
		}

		postReadyPod(c, "name: p, finalizers: [example.com/f]", "containers: [{name: c, image: waits}]")
		if _, err := c.Nodes()[0].Pods.Delete(t.Context(), "default/p"); err != nil {
			t.Fatal(err)
		}

		c.Await(at, "code", "404")
	})
}

func TestPodEvictionsOnAllServersKeepTheBudget(t *testing.T) {
	scale.Gate(t)

	runScriptedPods(t, 3, func(t *testing.T, c *servertest.Cluster) {
		node := c.Nodes()[0]
		selector, _ := clusterparts.NewSelector(clusterparts.Labels{"a": "b"})

		_, err := node.Budgets.Put(t.Context(), "default/b", workload.Budget{Selector: selector, MinAvailable: 2})
		if err != nil {
			t.Fatal(err)
		}

		for i := range 3 {
			postReadyPod(c, fmt.Sprint("labels: {a: b}, name: p", i), "containers: [{name: c, image: waits}]")
		}

		c.Do("POST", podsAt+"/p0/eviction?dryRun=All", "metadata: {name: p0}")
		c.Refused(409, "UID", "POST", podsAt+"/p0/eviction",
			"{metadata: {name: p0}, deleteOptions: {preconditions: {uid: other}}}")

		var wg sync.WaitGroup
		codes := make([]int, 3)
		for i, client := range c.Clients {
			wg.Go(func() {
				codes[i] = client.Try("POST", fmt.Sprint(podsAt, "/p", i, "/eviction"),
					fmt.Sprintf("metadata: {name: p%d}", i)).Code
			})
		}

		wg.Wait()
		slices.Sort(codes)
		if !slices.Equal(codes, []int{201, 429, 429}) {
			t.Errorf("the answers are %v", codes)
		}

		c.Await(podsAt, "items.#", "2")

		// A pod of a set moves, and is another object then.
		if _, err := node.Sets.Put(t.Context(), "default/web", workload.Set{
			Replicas: 1,
			Pod:      workload.Pod{Image: "waits"},
		}); err != nil {
			t.Fatal(err)
		}

		const ofSet = podsAt + "?labelSelector=pod-template-hash"
		list := c.Await(ofSet, "items.0.status.phase", "Running")
		wantPodFields(t, list, "items.0.metadata.ownerReferences.0.name",
			"web-"+list.At("items.0.metadata.labels.pod-template-hash"))
		if _, err := node.Pods.Evict(t.Context(), "default/"+list.At("items.0.metadata.name"), "test"); err != nil {
			t.Fatal(err)
		}

		var seen []string
		for _, ev := range c.Watch(ofSet + "&resourceVersion=" + list.GetResourceVersion()) {
			seen = append(seen, fmt.Sprint(ev.At("type"), " ",
				ev.At("object.metadata.uid") == list.At("items.0.metadata.uid")))
		}

		if got := strings.Join(slices.Compact(seen),
			", "); got != "MODIFIED true, DELETED true, ADDED false, MODIFIED false" {
			t.Error(got)
		}
	})
}

func TestBindingPutsAnImageOnlyOnANodeThatRunsImages(t *testing.T) {
	wait := func(ctx context.Context, _ cluster.Running) error {
		<-ctx.Done()
		return nil
	}
	images := cluster.Addon{
		Name:     "images",
		Open:     func(*cluster.Node) (cluster.Attachment, error) { return cluster.Attachment{}, nil },
		RunImage: wait,
	}

	cfg := servertest.Config{Cluster: cluster.LocalConfig{Nodes: 1, Workers: 1, Node: cluster.Config{Run: wait}}}
	cfg.Cluster.Configure = func(c *cluster.Config) {
		if c.Name == "w1" {
			c.Addons = append(c.Addons, images)
		}
	}

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", podsAt, "{metadata: {name: a}, spec: {nodeSelector: {a: b}, containers: [{name: c, image: a}]}}")
		c.Refused(409, "runs no images", "POST", podsAt+"/a/binding", "{metadata: {name: a}, target: {name: n1}}")
		c.Do("POST", podsAt+"/a/binding", "{metadata: {name: a}, target: {name: w1}}")
		c.Await(podsAt+"/a", "spec.nodeName", "w1")
	})
}

func TestPodPlacementAndNodes(t *testing.T) {
	runScriptedPods(t, 1, func(t *testing.T, c *servertest.Cluster) {
		name := c.Nodes()[0].Name()
		node, waits := nodesAt+"/"+name, "containers: [{name: c, image: waits}]"
		c.Refused(403, "may still run", "DELETE", node, "")
		wantPodFields(t, c.Do("MERGE", node, `{metadata: {labels: {a: b}}, spec: {unschedulable: true}}`),
			"spec.taints.0.key", "node.kubernetes.io/unschedulable")
		postReadyPod(c, "name: pinned", waits+", nodeName: "+name)
		c.Do("POST", podsAt, "{metadata: {name: bound}, spec: {"+waits+"}}")
		c.Await(podsAt+"/bound", "status.conditions.0.reason", "Unschedulable")
		c.Refused(409, "not up", "POST", podsAt+"/bound/binding", "{metadata: {name: bound}, target: {name: nowhere}}")
		c.Do("POST", podsAt+"/bound/binding", "{metadata: {name: bound}, target: {name: "+name+"}}")
		c.Await(podsAt+"/bound", "status.phase", "Running")
		wantPodFields(t, c.Do("MERGE", node, `spec: {unschedulable: false}`), "spec.taints", "<nil>",
			"metadata.labels.a", "b")

		const needy = "containers: [{name: c, image: waits, resources: {limits: {example.com/x: 1}}}]"
		c.Do("MERGE", node+"/status", `status: {capacity: {example.com/x: "1"}}`)
		postReadyPod(c, "name: low, finalizers: [example.com/f]", needy)
		c.Refused(403, "PriorityClass", "POST", podsAt,
			"{metadata: {name: high}, spec: {priorityClassName: high, "+needy+"}}")
		c.Refused(403, "priority", "POST", podsAt, "{metadata: {name: high}, spec: {priority: 7, "+needy+"}}")
		c.Refused(403, "RuntimeClass", "POST", podsAt,
			"{metadata: {name: high}, spec: {runtimeClassName: none, "+needy+"}}")
		c.Do("POST", "/apis/scheduling.k8s.io/v1/priorityclasses", "{metadata: {name: high}, value: 7}")
		wantPodFields(t, postReadyPod(c, "name: high", "priorityClassName: high, "+needy), "spec.priority", "7")
		wantPodFields(t, c.Get(podsAt+"/low"), "status.conditions.5.type", "DisruptionTarget")

		c.Do("MERGE", podsAt+"/bound", `spec: {tolerations: [{key: k, operator: Exists}]}`)
		time.Sleep(time.Second)
		c.Do("MERGE", node, `spec: {taints: [{key: k, effect: NoExecute}]}`)
		c.Await(podsAt+"/pinned", "code", "404")
		wantPodFields(t, c.Get(podsAt+"/bound"), "metadata.deletionTimestamp", "<nil>")

		c.Do("POST", nodesAt, "{metadata: {name: later}, spec: {unschedulable: true}}")
		c.Do("DELETE", nodesAt+"/later", "")
		wantPodFields(t, c.Get(nodesAt), "items.#", "1")
	})
}

func TestStdinOnceReplacesNoPodOfAnEarlierRelease(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		n, ctx := c.Node("n1"), t.Context()
		const spec = `"spec":{"containers":[{"name":"c","image":"i","stdin":true,"stdinOnce":true}]}`

		set := rowsMust(workload.FromManifest([]byte(`{"apiVersion":"apps/v1","kind":"Deployment","metadata":{"name":"a"},
			"spec":{"selector":{"matchLabels":{"a":"a"}},"template":{"metadata":{"labels":{"a":"a"}},` + spec + `}}}`)))
		if !set.Pod.StdinOnce {
			t.Fatal("stdinOnce is not read")
		}

		var earlier workload.Set // as a release without the field has stored it
		if err := json.Unmarshal(kube.Encode(set), &earlier); err != nil {
			t.Fatal(err)
		}
		earlier.Pod.StdinOnce = false

		for _, set := range []workload.Set{earlier, set} {
			rowsMust(n.Sets.Put(ctx, "default/a", set))
			rowsMust(n.Pods.Put(ctx, "default/single", set.Pod))
			time.Sleep(5 * time.Second)
		}

		if rowsMust(n.Sets.Get(ctx, "default/a")).Value.Pod.StdinOnce ||
			rowsMust(n.Pods.Get(ctx, "default/single")).Value.StdinOnce {
			t.Error("a row has changed")
		}
	})
}

func TestCreationAnswersWithWhatIsStored(t *testing.T) {
	unplaced := cluster.LocalConfig{Node: cluster.Config{Tune: func(p *cluster.Parts) { p.Scheduler = nil }}}
	servertest.Run(t, servertest.Config{Cluster: unplaced}, func(t *testing.T, c *servertest.Cluster) {
		for i, variant := range [][2]string{
			{"", ""},
			{"labels: {a: b}", ""},
			{"annotations: {a: b}", ""},
			{"", "hostname: p3-a"},
			{"", "nodeName: far"},
			{"finalizers: [a.example/b], annotations: {kubectl.kubernetes.io/last-applied-configuration: '{}'}", ""},
		} {
			for _, twin := range []string{"-a", "-b"} {
				name := fmt.Sprint("p", i, twin)
				made := c.Do("POST", podsAt,
					fmt.Sprintf("{metadata: {name: %s, %s}, spec: {containers: [{name: a, image: b}], %s}}",
						name, variant[0], variant[1]))
				wantPodFields(t, c.Get(podsAt+"/"+name), "metadata", made.At("metadata"), "spec", made.At("spec"),
					"status", made.At("status"))
				row, err := c.Nodes()[0].Pods.Get(t.Context(), "default/"+name)

				p := row.Value
				if err != nil || (p.Labels["a"] == "b") != (i == 1) || (p.Annotations["a"] == "b") != (i == 2) ||
					(p.Hostname == "p3-a") != (name == "p3-b") {
					t.Errorf("%s is %+v: %v", name, p, err)
				}
			}
		}
	})
}
