package uninstall_test

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/uninstall"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestProcessMovesWithItsDirectoryOnlyAfterStop(t *testing.T) {
	scale.Gate(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	cfg := newNode(t)
	original, moved := cfg.Node.Dir, cfg.Node.Dir+"2"
	dir := original
	c := must(cluster.Local(ctx, cluster.LocalConfig{
		Nodes:     1,
		Node:      cluster.Config{Run: cluster.Processes{}.Run, Failover: time.Minute},
		Configure: func(node *cluster.Config) { node.Dir = dir },
	}))
	defer c.Close()

	awaitFile := func(want string) {
		t.Helper()
		for got := []byte(nil); string(got) != want; got, _ = os.ReadFile(dir + "/pods/default_job/work/file") {
			if !retry.Sleep(ctx, 10*time.Millisecond) {
				t.Fatalf("the pod has written %q; want %q", got, want)
			}
		}
	}
	startOnCopy := func() error {
		check(t, os.RemoveAll(moved))
		check(t, exec.Command("cp", "-a", original, moved).Run())
		dir = moved
		_, err := c.Start("n1")
		return err
	}

	must(c.Node("n1").Pods.Put(ctx, "default/job", workload.Pod{
		Restart: workload.Never,
		Command: []string{"sh", "-c", "trap 'echo last >>file; exit 0' TERM; echo ran >>file; sleep 120 & wait"},
	}))
	awaitFile("ran\n")
	if err := uninstall.Stop(ctx, cfg); !errors.Is(err, uninstall.ErrRunning) {
		t.Fatalf("Stop of a running node returns %v", err)
	}

	check(t, c.Node("n1").Close())
	if err := startOnCopy(); err == nil || !strings.Contains(err.Error(), original+"/pods/default_job") {
		t.Fatalf("the start on a copy returns %v", err)
	}

	check(t, uninstall.Stop(ctx, cfg))
	check(t, startOnCopy())
	awaitFile("ran\nlast\nran\n")
}
