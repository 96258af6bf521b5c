package scenarios

import (
	"context"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/runner/runnertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
)

const roomsPool = appsNS + "deployments/rooms"

func failOn(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestAPoolFromAManifest(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		n := c.Node("n1")
		c.Do("POST", appsNS+"deployments", plainDeployment("web", 1, ""))
		c.Await(appsNS+"deployments/web", "status.readyReplicas", "1")
		wantAt(t, getAsTable(c, appsNS+"deployments"), "columnDefinitions.#", "8", "rows.0.cells.#", "8")
		wantAt(t, getAsTable(c, coreNS+"pods"), "columnDefinitions.#", "9", "rows.0.cells.#", "9")

		c.Do("POST", appsNS+"deployments",
			plainDeployment("rooms", 1, `annotations: {clusterparts.github.io/pool-buffer: "2"}`))
		c.Await(roomsPool, "status.readyReplicas", "2")
		spec := c.Get(coreNS + "pods?labelSelector=app=rooms").At("items.0.spec")

		taken, err := n.Manifests.Take(t.Context(), "Deployment/default/rooms", workload.TakeOptions{TTL: time.Hour})
		failOn(t, err)
		time.Sleep(5 * time.Second)

		wantAt(t, getAsTable(c, appsNS+"deployments"), "columnDefinitions.8.name", "Taken",
			"rows.0.cells.1", "2/2", "rows.0.cells.8", "1", "rows.1.cells.8", "<none>")
		wantAt(t, getAsTable(c, coreNS+"pods?labelSelector="+workload.LabelTakenFrom+"=rooms"), "rows.#", "1",
			"rows.0.cells.9", "rooms", "rows.0.cells.10", "59m")

		events := c.With("Accept", "application/json;as=Table;g=meta.k8s.io;v=v1").Watch(appsNS + "deployments?")
		wantAt(t, events[1], "object.rows.0.cells.#", events[0].At("object.columnDefinitions.#"))

		c.Refused(422, "pool-buffer", "MERGE", roomsPool+"/scale", `{spec: {replicas: 5}}`)
		c.Refused(422, "pool-max", "MERGE", roomsPool, `{metadata: {annotations: {clusterparts.github.io/pool-max: x}}}`)
		c.Do("MERGE", roomsPool, `{metadata: {annotations: {clusterparts.github.io/pool-buffer: "3"}}}`)
		c.Await(roomsPool, "status.readyReplicas", "3")

		status, err := n.Manifests.Wait(t.Context(), "Deployment/default/rooms")
		if err != nil || strings.Contains(strings.Join(status.Unread, " "), "replicas") {
			t.Errorf("%v, %v", status.Unread, err)
		}

		// The set's selector still matches the pod, and must not adopt it.
		pod := coreNS + "pods/" + taken.Name
		c.Do("MERGE", pod, `{metadata: {labels: {match: "7"}}}`)
		c.Do("MERGE", pod, `{metadata: {ownerReferences: null}}`)
		time.Sleep(5 * time.Second)
		c.Do("DELETE", roomsPool, `{propagationPolicy: Foreground}`)
		c.Await(roomsPool, "code", "404")
		time.Sleep(time.Minute)

		wantAt(t, c.Get(pod), "metadata.uid", taken.UID(), "spec", spec, "metadata.deletionTimestamp", "<nil>",
			"metadata.ownerReferences.#", "1", "metadata.ownerReferences.0.controller", "true")
		c.Do("POST", pod+"/eviction", `{apiVersion: policy/v1, kind: Eviction, metadata: {name: `+taken.Name+`}}`)
		c.Await(pod, "code", "404")
	})
}

func TestWritesKeepAPoolFromGoAndItsTakenPod(t *testing.T) {
	scale.Gate(t)

	var cfg servertest.Config
	cfg.Cluster.Node.Probe = func(context.Context, cluster.Running) error { return nil }
	cfg.Cluster.Node.Run = func(ctx context.Context, r cluster.Running) error {
		r.PauseWith(func(context.Context, bool) error { return nil })
		<-ctx.Done()
		return nil
	}

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()

		n := c.Node("n1")
		set := workload.Set{Pool: &workload.Pool{Buffer: 1, Max: 9}, Rebalance: true, Pod: workload.Pod{
			Image:       "room",
			Restart:     workload.Never,
			ReapOrphans: true,
			Ports:       []clusterparts.PodPort{{Name: "game", Port: 7777}},
			HostPorts:   []scheduler.HostPort{{}},
		}}
		_, err := n.Sets.Put(ctx, "default/rooms", set)
		failOn(t, err)
		c.Await(roomsPool, "status.readyReplicas", "1")
		spec := c.Get(coreNS + "pods").At("items.0.spec")

		c.Do("MERGE", roomsPool, `{metadata: {annotations: {clusterparts.github.io/pool-max: "5"}}}`)
		set.Pool.Max = 5
		if row, _ := n.Sets.Get(ctx, "default/rooms"); !reflect.DeepEqual(row.Value, set) {
			t.Errorf("the set is %+v; want %+v", row.Value, set)
		}

		taken, err := n.Sets.Take(ctx, "default/rooms", workload.TakeOptions{TTL: time.Hour, Protected: true})
		failOn(t, err)
		failOn(t, n.Pods.Pause(ctx, taken.Key()))
		time.Sleep(time.Second)

		pod := coreNS + "pods/" + taken.Name
		wantAt(t, c.Get(pod), "spec", spec)
		before, _ := n.Pods.Get(ctx, taken.Key())

		c.Do("PUT", pod, c.Get(pod).Body)
		c.Do("MERGE", pod, `{metadata: {annotations: {note: x}}, spec: {activeDeadlineSeconds: 7200}}`)
		c.Do("MERGE", pod+"/status", `{status: {conditions: [{type: clusterparts.github.io/Taken, status: "True"}]}}`)
		c.Refused(429, "", "POST", pod+"/eviction",
			`{apiVersion: policy/v1, kind: Eviction, metadata: {name: `+taken.Name+`}}`)
		time.Sleep(5 * time.Second)

		want := before.Value
		want.Annotations, want.Deadline = map[string]string{"note": "x"}, 2*time.Hour
		if after, _ := n.Pods.Get(ctx, taken.Key()); !reflect.DeepEqual(after.Value, want) {
			t.Errorf("the pod is %+v; want %+v", after.Value, want)
		}

		wantAt(t, getAsTable(c, pod), "rows.0.cells.2", "Paused", "rows.0.cells.9", "rooms",
			"rows.0.cells.11", taken.HostAddr("game").String())
		failOn(t, n.Pods.Resume(ctx, taken.Key()))
		wantAt(t, getAsTable(c, pod), "rows.0.cells.2", "Running")
	})
}

func TestADeletionCostFromAClient(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		for kind, name := range map[string]string{"Deployment": "deployments", "ReplicaSet": "replicasets"} {
			set, pods := appsNS+name+"/"+name, coreNS+"pods?labelSelector=app="+name
			c.Do("POST", appsNS+name, strings.Replace(plainDeployment(name, 5, ""), "Deployment", kind, 1))
			c.Await(set, "status.readyReplicas", "5")

			busy := c.Get(pods).At("items.3.metadata.name")
			c.Do("MERGE", coreNS+"pods/"+busy, `{metadata: {annotations: {`+workload.AnnotationDeletionCost+`: "9"}}}`)
			c.Do("MERGE", set+"/scale", `{spec: {replicas: 1}}`)
			wantAt(t, c.Await(pods, "items.#", "1"), "items.0.metadata.name", busy)
		}
	})
}

func TestAPoolOfAKindShowsItsTakenPods(t *testing.T) {
	const path = "/apis/game.example/v1/namespaces/default/fleets"
	type fleet struct{ Map string }
	fleets := workload.Owner[fleet]{Prefix: "/fleets/", Set: func(fleet) (workload.Set, error) {
		return workload.Set{Pool: &workload.Pool{Buffer: 1}, Pod: workload.Pod{Image: "room"}}, nil
	}}

	cfg := servertest.Config{Server: func(c *apiserver.Config) {
		c.Kinds = []apiserver.Kind{apiserver.KindOf(fleets.Table(c.Node.Store), "game.example/v1", "Fleet")}
	}}
	cfg.Cluster.Node.Controllers = []workload.Controller{fleets}

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		pools := fleets.Table(c.Node("n1").Store)
		_, err := pools.Put(ctx, "default/desert", fleet{})
		failOn(t, err)
		_, err = pools.Take(ctx, "default/desert", workload.TakeOptions{})
		failOn(t, err)

		c.Await(path+"/desert", "status.taken", "1")
		wantAt(t, getAsTable(c, path), "columnDefinitions.5.name", "Taken", "rows.0.cells.5", "1")
	})
}

func TestEvictionSavesAKeptPodAndKubectlSaysSo(t *testing.T) {
	scale.Gate(t)

	var cfg servertest.Config
	cfg.Cluster.Node.Run = new(runnertest.Containers).Run

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		n, ctx, path := c.Node("n1"), t.Context(), coreNS+"pods/box"
		evict := func(status string) {
			c.Do("POST", path+"/eviction", `{apiVersion: policy/v1, kind: Eviction, metadata: {name: box}}`)
			time.Sleep(5 * time.Second)
			wantAt(t, getAsTable(c, path), "rows.0.cells.2", status)
		}

		pod := workload.Pod{Image: "room", KeepFiles: true}
		_, err := n.Pods.Put(ctx, "default/box", pod)
		failOn(t, err)
		c.Await(path, "status.phase", "Running")
		evict("Stopped")

		pod.SaveAtExpiry = true
		_, err = n.Pods.Put(ctx, "default/box", pod)
		failOn(t, err)
		evict("Saved")
		evict("Saved")
		wantAt(t, c.Get(path), "status.conditions.#", "1") // none calls it unschedulable
	})
}

func TestLostNodeWithKeptFilesIsNotDeleted(t *testing.T) {
	scale.Gate(t)

	var cfg servertest.Config
	cfg.Cluster.Workers = 1
	cfg.Cluster.Node.Run = new(runnertest.Containers).Run

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		const node = "/api/v1/nodes/w1"
		pod := workload.Pod{Image: "room", KeepFiles: true, Command: []string{"true"}, Restart: workload.Never}
		pod.NodeSelector = map[string]string{"kubernetes.io/hostname": "w1"}
		_, err := c.Node("n1").Pods.Put(t.Context(), "default/box", pod)
		failOn(t, err)
		c.Await(coreNS+"pods/box", "status.reason", "Stopped")

		failOn(t, c.Node("w1").Close())
		time.Sleep(2 * time.Minute)
		c.Refused(403, "default/box", "DELETE", node, "")

		c.Do("DELETE", coreNS+"pods/box", "")
		c.Do("DELETE", node, "")
	})
}
