package runnertest_test

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner/runnertest"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const keptKey = "default/box"

// keptSite is the server n1, and the worker w1 with a pod that has the file /work.
type keptSite struct {
	*testing.T
	*cluster.Node
	nodes *cluster.LocalCluster
	ctx   context.Context
	box   *session.Session
	dir   string // the worker's, of the pod
}

func atKeptSite(t *testing.T, p workload.Pod, test func(s keptSite)) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()

		containers := new(runnertest.Containers)
		defer containers.Close()

		nodes, err := cluster.Local(ctx, cluster.LocalConfig{
			Nodes: 1, Workers: 1, InMemory: true, Node: cluster.Config{Run: containers.Run},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer nodes.Close()

		s := keptSite{T: t, Node: nodes.Node("n1"), nodes: nodes, ctx: ctx, box: nodes.Node("n1").Session(keptKey)}
		s.dir = filepath.Join(nodes.Node("w1").Config().Dir, "pods", "default_box")

		p.Image, p.KeepFiles = "base", true
		p.NodeSelector = map[string]string{"kubernetes.io/hostname": "w1"}
		s.putWork(p)
		test(s)
	})
}

func (s keptSite) putWork(p workload.Pod) {
	s.ok(s.Pods.Put(s.ctx, keptKey, p))
	s.ok(s.Pods.Wait(s.ctx, keptKey))
	s.ok(nil, s.box.WriteFile(s.ctx, "/work", strings.NewReader("hours"), session.WriteOptions{}))
}

func (s keptSite) ok(_ any, err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// want lets the cluster settle, and expects the pod in a phase.
func (s keptSite) want(phase workload.Phase) workload.PodStatus {
	s.Helper()
	time.Sleep(20 * time.Second)

	row, err := s.Pods.Get(s.ctx, keptKey)
	if err != nil || row.Value.Status.Phase != phase {
		s.Fatalf("the pod has the status %+v, %v; want %s", row.Value.Status, err, phase)
	}

	return row.Value.Status
}

func (s keptSite) wantWork(phase workload.Phase) {
	s.Helper()
	s.want(phase)

	var text strings.Builder
	if err := s.box.ReadFile(s.ctx, "/work", &text, session.ReadOptions{}); text.String() != "hours" {
		s.Fatalf("the file has %q, %v", &text, err)
	}
}

func (s keptSite) wantNoDirectory() {
	s.Helper()
	time.Sleep(20 * time.Second)

	if _, err := os.Lstat(s.dir); !errors.Is(err, fs.ErrNotExist) {
		s.Fatalf("the pod's directory: %v; want none", err)
	}
}

func (s keptSite) withoutWorker(meanwhile func()) {
	s.ok(nil, s.nodes.Node("w1").Shutdown(s.ctx))
	meanwhile()
	s.ok(s.nodes.Start("w1"))
}

func TestKeptPodWaitsEndsAndStartsAgain(t *testing.T) {
	atKeptSite(t, workload.Pod{Idle: true, Command: []string{"false"}}, func(s keptSite) {
		s.ok(nil, s.box.Start(s.ctx, "long", session.Command{Args: []string{"sleep", "infinity"}}))
		s.nodes.Partition("w1")
		time.Sleep(2 * time.Minute)
		s.nodes.Heal()
		s.wantWork(workload.Running)
		s.withoutWorker(func() {})
		s.wantWork(workload.Running)
		if all, err := s.box.Commands(s.ctx); len(all) != 1 || !all[0].Ended.IsZero() {
			s.Errorf("the commands are %+v, %v", all, err)
		}

		s.ok(s.Pods.Evict(s.ctx, keptKey, "for a test"))
		s.wantWork(workload.Failed)
		s.withoutWorker(func() {})
		s.wantWork(workload.Failed)
		if usage := s.nodes.Node("w1").DiskUsage(s.ctx); len(usage) != 1 {
			s.Errorf("the node counts %+v", usage)
		}

		err := s.box.Mkdir(s.ctx, "/more", session.FileOptions{})
		if !errors.Is(err, cluster.ErrNotRunning) || !strings.Contains(err.Error(), "for a test") {
			s.Errorf("Mkdir: %v; want why the pod has ended", err)
		}

		s.ok(s.Pods.Restart(s.ctx, keptKey, time.Time{}))
		s.wantWork(workload.Running)
		s.ok(s.Pods.Delete(s.ctx, keptKey))
		s.wantNoDirectory()
	})
}

func TestKeptPodExpiresWhileItsNodeIsAway(t *testing.T) {
	p := workload.Pod{
		Command: []string{"sleep", "10"},
		Restart: workload.Never,
		Init:    []workload.Container{{Name: "init", Image: "base", Command: []string{"true"}}},
	}

	atKeptSite(t, p, func(s keptSite) {
		s.wantWork(workload.Succeeded)
		s.ok(s.Pods.Restart(s.ctx, keptKey, time.Now().Add(time.Minute)))
		s.ok(s.Pods.Wait(s.ctx, keptKey))
		s.wantWork(workload.Succeeded)

		s.withoutWorker(func() { time.Sleep(time.Minute) })
		s.wantNoDirectory()
	})
}

func TestKeptFilesAreReadDuringABackoff(t *testing.T) {
	for _, sides := range [][]workload.Container{nil, {{Name: "side", Image: "base"}}} {
		p := workload.Pod{Command: []string{"sleep", "10"}, Backoff: 5 * time.Minute, Containers: sides}
		atKeptSite(t, p, func(s keptSite) { s.wantWork(workload.Running) })
	}
}

func TestKeptPodDoesNotStartWithoutItsFiles(t *testing.T) {
	atKeptSite(t, workload.Pod{Idle: true}, func(s keptSite) {
		s.withoutWorker(func() { s.ok(nil, os.RemoveAll(s.dir)) })
		if exit := s.want(workload.Failed).Exit; exit.Cause != "FilesLost" || exit.Reason != exit.Cause {
			s.Errorf("the pod has ended with %+v", *exit)
		}

		s.ok(s.Pods.Restart(s.ctx, keptKey, time.Time{}))
		s.want(workload.Running)
	})
}

// After a power cut, a worker may start from rows that are older than its pods.
func TestKeptFilesOutliveOlderRows(t *testing.T) {
	atKeptSite(t, workload.Pod{Idle: true}, func(s keptSite) {
		row, err := s.Pods.Get(s.ctx, keptKey)
		s.ok(nil, err)
		s.ok(s.Pods.Delete(s.ctx, keptKey))
		s.wantNoDirectory()

		dir, older := s.nodes.Node("w1").Config().Dir, s.TempDir()
		s.withoutWorker(func() { s.ok(nil, os.CopyFS(older, os.DirFS(dir))) })
		s.putWork(row.Value)

		s.withoutWorker(func() {
			s.ok(nil, os.Rename(s.dir, filepath.Join(older, "pods", filepath.Base(s.dir))))
			s.ok(nil, os.RemoveAll(dir))
			s.ok(nil, os.Rename(older, dir))
			s.nodes.Partition("w1")
		})

		time.Sleep(time.Minute)
		s.nodes.Heal()
		s.wantWork(workload.Running)
	})
}

func TestKeptFilesAreOfferedAgainAfterAFailure(t *testing.T) {
	atKeptSite(t, workload.Pod{Idle: true}, func(s keptSite) {
		root := filepath.Join(s.dir, "root")
		s.ok(nil, os.Rename(root, root+"-away"))
		if err := s.Pods.Save(s.ctx, keptKey); err == nil || !strings.Contains(err.Error(), "opening") {
			s.Errorf("Save: %v; want the runner's error", err)
		}

		s.ok(nil, os.Rename(root+"-away", root))
		s.want(workload.Succeeded)
	})
}

// The containers of a pod with a hook count their own restarts.
func TestRestartedPodWithAHookStillCountsAsHavingFiles(t *testing.T) {
	atKeptSite(t, workload.Pod{Idle: true, PreStop: &workload.Hook{Sleep: time.Second}}, func(s keptSite) {
		s.ok(s.Pods.Evict(s.ctx, keptKey, "for a test"))
		s.ok(s.Pods.Restart(s.ctx, keptKey, time.Time{}))
		if restarts := s.want(workload.Running).Restarts; restarts != 1 {
			s.Errorf("the pod has %d restarts; want 1", restarts)
		}
	})
}
