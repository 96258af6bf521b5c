package scenarios

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestEveryContainerOfAnEmptiedDirectoryIsKilled(t *testing.T) {
	scale.Gate(t)

	for name, empty := range map[string]func(dir string) error{
		"removed": os.RemoveAll,
		"moved":   func(dir string) error { return os.Rename(dir, dir+".old") },
	} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()

			dir := t.TempDir()
			c := must(cluster.Local(ctx, cluster.LocalConfig{
				Nodes: 1,
				Dir:   dir,
				Node:  cluster.Config{Run: cluster.Processes{}.Run, Failover: time.Minute},
			}))(t)
			defer c.Close()

			file := filepath.Join(dir, "pids")
			command := []string{"sh", "-c", "echo $$$$ >>" + file + "; sleep 120; true"}
			must(c.Node("n1").Pods.Put(ctx, "default/p", workload.Pod{
				Command: command, Init: []workload.Container{{Name: "side", Sidecar: true, Command: command}},
				Containers: []workload.Container{{Name: "second", Command: command}},
			}))(t)

			countRunning := func() (n int) {
				pids, _ := os.ReadFile(file)
				for _, pid := range strings.Fields(string(pids)) {
					stat, _ := os.ReadFile("/proc/" + pid + "/stat")
					if strings.Contains(string(stat), "(sh)") && !strings.Contains(string(stat), ") Z ") {
						n++
					}
				}
				return n
			}

			for countRunning() < 3 {
				if !retry.Sleep(ctx, 5*time.Millisecond) {
					t.Fatal("the pod does not start")
				}
			}

			before := must(os.ReadFile(file))(t)
			check(t, c.Node("n1").Close())
			must(c.Start("n1"))(t)
			if countRunning() != 3 || string(must(os.ReadFile(file))(t)) != string(before) {
				t.Fatal("a container that has its record was killed")
			}

			check(t, c.Node("n1").Close())
			check(t, empty(filepath.Join(dir, "n1")))
			must(c.Start("n1"))(t)
			if countRunning() > 0 {
				t.Errorf("%d containers without a record run on", countRunning())
			}
		})
	}
}
