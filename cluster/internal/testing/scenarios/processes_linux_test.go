package scenarios

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// withProcess runs a script as a pod on one real node, and calls test once the script has reached its last command.
func withProcess(
	t *testing.T,
	cfg cluster.Config,
	script string,
	test func(ctx context.Context, c *cluster.LocalCluster, dir string, runs func() bool),
) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	dir := t.TempDir()
	cfg.Run, cfg.Failover = cluster.Processes{}.Run, time.Minute
	c := must(cluster.Local(ctx, cluster.LocalConfig{Nodes: 1, Dir: dir, Node: cfg}))(t)
	defer c.Close()

	file := filepath.Join(dir, "pid")
	pod := workload.Pod{
		Restart: workload.Never,
		Command: []string{"sh", "-c", script + "; echo $$$$ >" + file + "; sleep 120; true"},
	}
	must(c.Node("n1").Pods.Put(ctx, "default/p", pod))(t)

	var pid []byte
	for ; len(pid) == 0; pid, _ = os.ReadFile(file) {
		if !retry.Sleep(ctx, 5*time.Millisecond) {
			t.Fatal("the pod does not start")
		}
	}

	test(ctx, c, filepath.Join(dir, "n1"), func() bool {
		stat, _ := os.ReadFile("/proc/" + strings.TrimSpace(string(pid)) + "/stat")
		return strings.Contains(string(stat), "(sh)") && !strings.Contains(string(stat), ") Z ")
	})
}

func TestProcessesOfAnEmptiedDirectoryAreKilled(t *testing.T) {
	scale.Gate(t)

	for name, empty := range map[string]func(dir string) error{
		"removed": os.RemoveAll,
		"moved":   func(dir string) error { return os.Rename(dir, dir+".old") },
	} {
		t.Run(name, func(t *testing.T) {
			withProcess(t, cluster.Config{},
				"true", func(_ context.Context, c *cluster.LocalCluster, dir string, runs func() bool) {
					check(t, c.Node("n1").Close())
					must(c.Start("n1"))(t)
					if !runs() {
						t.Fatal("a pod that has its record was killed")
					}

					check(t, c.Node("n1").Close())
					check(t, empty(dir))
					must(c.Start("n1"))(t)
					if runs() {
						t.Error("a pod without a record runs on")
					}
				})
		})
	}
}

func TestProcessesAreMeasured(t *testing.T) {
	scale.Gate(t)

	for says, tc := range map[string]struct {
		script string
		room   cluster.Room
	}{
		"MiB of memory":   {"x=`head -c 4000000 /dev/zero | tr '\\0' x`", cluster.Room{MemoryBytes: 1 << 30}},
		"MiB of the disk": {"exec 3>hidden; rm hidden; head -c 4000000 /dev/zero >&3", cluster.Room{DiskBytes: 1 << 30}},
	} {
		t.Run(says, func(t *testing.T) {
			t.Parallel()
			var room atomic.Pointer[cluster.Room]
			room.Store(&cluster.Room{})

			cfg := cluster.Config{Tune: func(p *cluster.Parts) {
				p.Pressure = &cluster.PressureConfig{
					Disk:    48 << 20,
					Memory:  48 << 20,
					Measure: func() cluster.Room { return *room.Load() },
				}
			}}

			withProcess(t, cfg, tc.script,
				func(ctx context.Context, c *cluster.LocalCluster, _ string, runs func() bool) {
					var p workload.Pod
					for room.Store(&tc.room); !p.Finished(); time.Sleep(10 * time.Millisecond) {
						p = must(c.Node("n1").Pods.Get(ctx, "default/p"))(t).Value
					}
					if runs() || !strings.Contains(p.Status.Exit.Message, says) {
						t.Errorf("%+v", p.Status.Exit)
					}
				})
		})
	}
}

func TestProcessUnderAPolicyInLoopback(t *testing.T) {
	test := func(ctx context.Context, c *cluster.LocalCluster, _ string, runs func() bool) {
		n := c.Node("n1")
		await := func(key, what string, holds func(workload.PodStatus) bool) {
			t.Helper()
			for !holds(must(n.Pods.Get(ctx, key))(t).Value.Status) {
				if !retry.Sleep(ctx, 10*time.Millisecond) {
					t.Fatalf("%s is never %s", key, what)
				}
			}
		}

		closed := netpolicy.NetworkPolicy{PodSelector: new(clusterparts.Selector)}
		must(n.Policies.Put(ctx, "default/closed", closed))(t)
		await("default/p", "reported", bypassesPolicy)

		must(n.Pods.Put(ctx, "default/late", workload.Pod{Command: []string{"true"}}))(t)
		await("default/late", "refused", func(s workload.PodStatus) bool {
			return strings.Contains(s.Message, "neither enforces nor waives networkPolicy")
		})

		check(t, n.Close())
		n = must(c.Start("n1"))(t)
		check(t, n.WaitReady(ctx))
		if !runs() {
			t.Fatal("the process has ended with its node")
		}

		// Only a process that the node has found again loses the report.
		must(n.Policies.Delete(ctx, "default/closed"))(t)
		await("default/p", "cleared", func(s workload.PodStatus) bool { return s.Ready && !bypassesPolicy(s) })
		if !runs() {
			t.Error("the process was started anew")
		}
	}
	withProcess(t, cluster.Config{}, "true", test)
}
