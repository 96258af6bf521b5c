package scenarios

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
)

func TestEvictionFollowsPriorityUntilTheCauseTakesTheRoom(t *testing.T) {
	onSmallMachines(t, 1, func(s *simulation, n *cluster.Node, _ *smallMachines) {
		for name, p := range map[string]workload.Pod{
			"asked":  {Priority: -5, Requests: scheduler.Resources{"ephemeral-storage": smallDisk / 4}},
			"low":    {Priority: -1},
			"middle": {},
			"high":   {Priority: 9},
		} {
			p.Image = "uses the disk"
			must(n.Pods.Put(s.ctx, "default/"+name, p))(t)
		}

		s.within(time.Second, "all run", func() bool { return len(s.runs()) == 4 })
		dir := s.runs()[1].Dir
		growHighTo := func(size int, leaves string) {
			t.Helper()
			check(t, os.WriteFile(filepath.Join(dir, "cache"), make([]byte, size), 0o600))
			time.Sleep(3 * time.Second)

			var names []string
			for _, r := range s.runs() {
				names = append(names, r.Name)
			}

			if fmt.Sprint(names) != leaves {
				t.Fatalf("%v run, want %s", names, leaves)
			}
		}

		growHighTo(smallDisk*3/16, "[asked high middle]")
		growHighTo(smallDisk*5/16, "[asked middle]")
	})
}

func TestClaimThatGrowsOnAFullDiskStopsItsPod(t *testing.T) {
	scale.Gate(t)

	onSmallMachines(t, 1, func(s *simulation, n *cluster.Node, m *smallMachines) {
		m.foreign.Store(smallDisk / 4)
		s.rollOut(n, "default/db", workload.Set{
			Kind:     workload.StatefulSet,
			Replicas: 2,
			Claims:   []workload.Claim{{Name: "data"}},
		})

		rows := filepath.Join(s.runs()[0].Volumes["data-db-0"], "rows")
		time.Sleep(2 * time.Second)
		m.foreign.Store(smallDisk)
		time.Sleep(2 * time.Second)
		check(t, os.WriteFile(rows, make([]byte, 12<<10), 0o600)) // what the store has left of a step of its reserve
		s.within(2*time.Second, "it is stopped", func() bool { return s.evictions() == 1 && len(s.runs()) == 1 })

		// Nothing but the order of the writes keeps it from being placed again.
		s.within(10*time.Millisecond, "it has left the node", func() bool {
			return s.pod(n, "default/db-0").Status.Node == ""
		})

		time.Sleep(time.Second)
		if s.runs()[0].Name != "db-1" || s.pod(n, "default/db-0").Status.Node != "" ||
			len(must(os.ReadFile(rows))(t)) != 12<<10 {
			t.Errorf("%s runs; db-0 has %+v", s.runs()[0].Name, s.pod(n, "default/db-0").Status)
		}
	})
}
