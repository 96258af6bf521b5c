package orchestrator

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/mover"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// withUnreplacedPod runs two pods with a claim on the worker w1. Nothing replaces "notebook", and "mobile" moves.
func withUnreplacedPod(t *testing.T, test func(server, worker commandBench)) {
	dir, workerDir := t.TempDir(), t.TempDir()

	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Hour) // the timers of raft and memberlist run out

		cfg := cluster.LocalConfig{Nodes: 1, Workers: 1, InMemory: true, Dir: dir}
		cfg.Node.Addons = []cluster.Addon{mover.Addon(mover.Config{Reserve: 1})}
		cfg.Node.Run = func(ctx context.Context, _ cluster.Running) error {
			<-ctx.Done()
			return nil
		}

		ctx := t.Context()
		nodes, err := cluster.Local(ctx, cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer nodes.Close()

		p, programErr := newProgram(Options{})
		n := &Node{Node: nodes.Node("n1"), program: p, settings: new(settings)}
		w := &Node{Node: nodes.Node("w1"), program: p, settings: new(settings)}
		w.settings.Dir = workerDir

		cordonErr := n.Cordon(ctx, "n1")
		time.Sleep(time.Second)

		pod := workload.Pod{Claims: []string{"data"}}
		_, claimErr := n.Claims.Put(ctx, "default/data", workload.Claim{})
		_, mobileErr := n.Pods.Put(ctx, "default/mobile", pod)
		pod.DeleteOnEviction, pod.Image, pod.Container = true, "notebook", "app" // as a pod of the API has them
		_, notebookErr := n.Pods.Put(ctx, "default/notebook", pod)
		time.Sleep(10 * time.Second)

		uncordonErr := n.Uncordon(ctx, "n1")
		if err := errors.Join(programErr, cordonErr, claimErr, mobileErr, notebookErr, uncordonErr); err != nil {
			t.Fatal(err)
		}

		test(commandBench{t, n, nodes}, commandBench{t, w, nodes})
	})
}

// namesNotebook is the part of a refusal that names that pod, and no other.
const namesNotebook = "nothing would replace the pods default/notebook."

func (b commandBench) expectNotebookUntouched() {
	b.t.Helper()
	time.Sleep(10 * time.Second)

	pod, podErr := b.node.Pods.Get(b.t.Context(), "default/notebook")
	node, nodeErr := b.node.Nodes.Get(b.t.Context(), "w1")
	if err := errors.Join(podErr, nodeErr); err != nil {
		b.t.Fatal(err)
	}
	if s := pod.Value.Status; !s.Ready || s.Node != "w1" || node.Value.Cordoned || node.Value.IsDraining() {
		b.t.Fatalf("the pod has the status %+v, and its node is %+v", s, node.Value)
	}
}

func TestOnlyForceDeletesAPodThatNothingReplaces(t *testing.T) {
	for _, c := range []struct{ command, arguments string }{
		{"drain", "w1"},
		{"drain -move-data", "w1"},
		{"leave", ""},
		{"leave -move-data", ""},
		{"volume move", "data n1"},
		{"forget", "w1"},
	} {
		t.Run(c.command, func(t *testing.T) {
			withUnreplacedPod(t, func(server, worker commandBench) {
				asked := server
				if strings.HasPrefix(c.command, "leave") {
					asked = worker
				}

				advice := "use -force"
				if strings.HasSuffix(c.command, "-move-data") {
					advice = "add -force to -move-data"
				}

				asked.fails(c.command+" "+c.arguments, namesNotebook, advice)
				server.expectNotebookUntouched()

				asked.succeeds(c.command + " -force " + c.arguments)
				time.Sleep(10 * time.Second)

				_, notebookErr := server.node.Pods.Get(server.t.Context(), "default/notebook")
				_, mobileErr := server.node.Pods.Get(server.t.Context(), "default/mobile")
				if !errors.Is(notebookErr, raftstore.ErrNotFound) || mobileErr != nil {
					server.t.Errorf("reading the pods gives %v and %v", notebookErr, mobileErr)
				}
			})
		})
	}
}

func TestRestoringAnEmptyClaimSparesAPodThatNothingReplaces(t *testing.T) {
	var backup bytes.Buffer
	compressed := gzip.NewWriter(&backup)
	if err := errors.Join(tar.NewWriter(compressed).Close(), compressed.Close()); err != nil {
		t.Fatal(err)
	}

	withUnreplacedPod(t, func(server, _ commandBench) {
		line := strings.Fields("volume restore data -")
		err := server.node.serveCommand(server.t.Context(), line, &backup, io.Discard)
		if err == nil || !strings.Contains(err.Error(), namesNotebook) {
			server.t.Errorf("the error is %v", err)
		}

		server.expectNotebookUntouched()
	})
}

func TestADrainNamesATakenPodUnlessItWaitsForIt(t *testing.T) {
	withUnreplacedPod(t, func(b, _ commandBench) {
		ctx := b.t.Context()
		pool := workload.Set{Pool: &workload.Pool{Buffer: 2, Max: 9}}
		pool.Pod.NodeSelector = map[string]string{"kubernetes.io/hostname": "n1"}
		_, poolErr := b.node.Sets.Put(ctx, "default/rooms", pool)

		taken, takeErr := b.node.Sets.Take(ctx, "default/rooms", workload.TakeOptions{TTL: time.Hour})
		_, protectErr := b.node.Sets.Take(ctx, "default/rooms", workload.TakeOptions{TTL: time.Minute, Protected: true})
		if err := errors.Join(poolErr, takeErr, protectErr); err != nil {
			b.t.Fatal(err)
		}

		b.fails("drain n1", "nothing would replace the pods "+taken.Key()+".")
		if _, err := b.node.Pods.Delete(ctx, taken.Key()); err != nil {
			b.t.Fatal(err)
		}
		b.succeeds("drain n1", "n1 is drained.")
	})
}

func TestDrainAndLeaveSayWhatTheyDeleteAndWaitFor(t *testing.T) {
	const manifests = `
apiVersion: apps/v1
kind: Deployment
metadata: {name: cache}
spec:
  selector: {matchLabels: {app: cache}}
  template:
    metadata: {labels: {app: cache}}
    spec:
      nodeSelector: {kubernetes.io/hostname: w1}
      containers: [{name: c, image: c, volumeMounts: [{name: v, mountPath: /v}]}]
      volumes: [{name: v, emptyDir: {}}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: guard}
spec: {minAvailable: 1, selector: {matchLabels: {app: cache}}}
`

	for _, line := range []string{"drain -force w1", "leave -move-data -force"} {
		withUnreplacedPod(t, func(server, worker commandBench) {
			ctx := server.t.Context()
			if _, _, err := server.node.Apply(ctx, []byte(manifests)); err != nil {
				server.t.Fatal(err)
			}
			time.Sleep(10 * time.Second)

			time.AfterFunc(5*time.Minute, func() {
				if _, err := server.node.Budgets.Delete(ctx, "default/guard"); err != nil {
					server.t.Error(err)
				}
			})

			asked := server
			if strings.HasPrefix(line, "leave") {
				asked = worker
			}
			asked.succeeds(line, "emptyDir and ephemeral volumes of the pods default/cache-",
				"w1 still has the pods default/cache-", "default/guard")
		})
	}
}
