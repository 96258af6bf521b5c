package scenarios

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/runner/runnertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestNoCleanupOfFinishedPodsFindsOneThatKeepsFiles(t *testing.T) {
	var cfg servertest.Config
	cfg.Cluster.Node.Run = new(runnertest.Containers).Run

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		n, ctx := c.Node("n1"), t.Context()
		kept := workload.Pod{Image: "room", KeepFiles: true, Restart: workload.Never}
		put := func(name string, pod workload.Pod, command ...string) {
			pod.Command = command
			_, err := n.Pods.Put(ctx, "default/"+name, pod)
			failOn(t, err)
		}

		put("plain", workload.Pod{Image: "room", Restart: workload.Never}, "true")
		put("succeeded", kept, "true")
		put("failed", kept, "false")
		for _, name := range []string{"evicted", "saved", "waking"} {
			put(name, kept)
		}
		time.Sleep(10 * time.Second)

		_, err := n.Pods.Evict(ctx, "default/evicted", "for a test")
		failOn(t, err)
		failOn(t, n.Pods.Save(ctx, "default/saved"))
		failOn(t, n.Pods.Save(ctx, "default/waking"))
		failOn(t, n.Cordon(ctx, "n1"))
		_, err = n.Pods.Restart(ctx, "default/waking", time.Time{})
		failOn(t, err)

		c.Do("POST", coreNS+"resourcequotas", "{metadata: {name: q}, spec: {hard: {pods: 9, count/pods: 9}}}")
		time.Sleep(10 * time.Second)
		wantAt(t, c.Get(coreNS+"resourcequotas/q"), "status.used.pods", "1", "status.used.count/pods", "6")

		c.Do("MERGE", podsAt+"/failed/status", "status: {phase: Failed, reason: Evicted}")
		for _, selector := range []string{"status.phase=Succeeded", "status.phase=Failed", "status.phase!=Running"} {
			c.Do("DELETE", podsAt+"?fieldSelector="+selector, "")
		}
		c.Await(podsAt+"/plain", "code", "404")

		looksFinished := regexp.MustCompile("Completed|Error|Evicted|Failed")
		for name, want := range map[string]struct {
			stored workload.Phase
			shown  string
		}{
			"succeeded": {workload.Succeeded, "Stopped"},
			"failed":    {workload.Failed, "Stopped"},
			"evicted":   {workload.Failed, "Stopped"},
			"saved":     {workload.Succeeded, "Saved"},
			"waking":    {workload.Pending, "Restarting"},
		} {
			row, err := n.Pods.Get(ctx, "default/"+name)
			if err != nil || row.Value.Status.Phase != want.stored || row.Value.Status.Stop == workload.Delete {
				t.Fatalf("%s has the status %+v, and the error %v", name, row.Value.Status, err)
			}

			pod := c.Get(podsAt + "/" + name)
			wantAt(t, pod, "status.phase", "Running", "status.reason", want.shown, "status.podIP", "<nil>",
				"status.containerStatuses.0.state.terminated", "<nil>")
			wantAt(t, getAsTable(c, podsAt+"/"+name), "rows.0.cells.1", "0/1", "rows.0.cells.2", want.shown)
			if reason := pod.At("status.conditions.2.reason"); looksFinished.MatchString(reason) {
				t.Errorf("%s is not ready for the reason %s", name, reason)
			}
		}

		wantAt(t, c.Get(podsAt+"/failed"), "status.containerStatuses.0.lastState.terminated.exitCode", "1")
		c.Do("DELETE", podsAt+"/saved", "")
		c.Await(podsAt+"/saved", "code", "404")
	})
}

func TestAWorkerKnowsWhichOfItsPodsHaveAController(t *testing.T) {
	idle := func(ctx context.Context, _ cluster.Running) error {
		<-ctx.Done()
		return nil
	}
	nodes := cluster.LocalConfig{Nodes: 1, Workers: 1, Node: cluster.Config{Run: idle}}

	servertest.Run(t, servertest.Config{Cluster: nodes}, func(t *testing.T, c *servertest.Cluster) {
		const spec = "spec: {nodeName: w1, containers: [{name: c, image: i}]}"
		owner := c.Do("POST", leasesNS, "metadata: {name: operator}")
		ref := "apiVersion: coordination.k8s.io/v1, kind: Lease, name: operator, uid: " + string(owner.GetUID())
		c.Do("POST", podsAt, "{metadata: {name: run, ownerReferences: [{"+ref+", controller: true}]}, "+spec+"}")

		// This pod has the same fields as the first.
		pod := workload.Pod{Image: "i", Container: "c", DeleteOnEviction: true}
		pod.NodeSelector = map[string]string{"kubernetes.io/hostname": "w1"}
		rowsMust(c.Node("n1").Pods.Put(t.Context(), "default/notebook", pod))
		time.Sleep(10 * time.Second)

		for _, err := range []error{c.Node("n1").CheckLoss(t.Context(), "w1"), c.Node("w1").Leave(t.Context())} {
			loss, isLoss := errors.AsType[*cluster.LossError](err)
			if !isLoss || !slices.Equal(loss.Unreplaced, []string{"default/notebook"}) {
				t.Errorf("the error is %v", err)
			}
		}
	})
}

func TestOnlyAPodWithoutAControllerCountsAsUnreplaced(t *testing.T) {
	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const spec = "spec: {containers: [{name: c, image: i}]}"
		owner := c.Do("POST", leasesNS, "metadata: {name: operator}")
		ref := "apiVersion: coordination.k8s.io/v1, kind: Lease, name: operator, uid: " + string(owner.GetUID())

		c.Do("POST", podsAt, "{metadata: {name: bare}, "+spec+"}")
		c.Do("POST", podsAt, "{metadata: {name: owned, ownerReferences: [{"+ref+"}]}, "+spec+"}")
		c.Do("POST", podsAt, "{metadata: {name: run, ownerReferences: [{"+ref+", controller: true}]}, "+spec+"}")
		c.Do("POST", appsNS+"deployments", plainDeployment("web", 1, ""))
		time.Sleep(10 * time.Second)

		err := c.Node("n1").CheckLoss(t.Context(), "n1")
		loss, isLoss := errors.AsType[*cluster.LossError](err)
		if !isLoss || !slices.Equal(loss.Unreplaced, []string{"default/bare", "default/owned"}) {
			t.Errorf("the error is %v", err)
		}
	})
}
