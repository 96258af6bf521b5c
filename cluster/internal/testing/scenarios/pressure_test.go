package scenarios

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
)

const smallDisk = 1 << 20

// smallMachines gives each node a disk of 1 MiB with 200 inodes, on which the files of its directory count, and 1 GiB
// of memory.
type smallMachines struct {
	foreign atomic.Int64 // bytes of n1's disk that other programs have
	memory  sync.Map     // by node: *atomic.Int64, in use
}

func (m *smallMachines) memoryOf(node string) *atomic.Int64 {
	used, _ := m.memory.LoadOrStore(node, new(atomic.Int64))
	return used.(*atomic.Int64)
}

func (m *smallMachines) configure(c *cluster.Config) {
	name, dir := c.Name, c.Dir
	measure := func() cluster.Room {
		room := cluster.Room{
			DiskBytes:     smallDisk,
			DiskFreeBytes: smallDisk,
			Inodes:        200,
			InodesFree:    200,
			MemoryBytes:   1 << 30,
		}

		room.MemoryFreeBytes = room.MemoryBytes - m.memoryOf(name).Load()
		if name == "n1" {
			room.DiskFreeBytes -= m.foreign.Load()
		}

		filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
			if info, err := os.Lstat(path); err == nil && !info.IsDir() {
				room.DiskFreeBytes, room.InodesFree = room.DiskFreeBytes-info.Size(), room.InodesFree-1
			}
			return nil
		})

		return room
	}

	c.Resources = scheduler.Resources{"memory": 1 << 30, "ephemeral-storage": smallDisk}
	c.Tune = func(p *cluster.Parts) { p.Pressure = &cluster.PressureConfig{Disk: smallDisk / 2, Measure: measure} }
}

// run does what the pod's Image says.
func (m *smallMachines) run(ctx context.Context, r cluster.Running) (err error) {
	fill := func(dir, name string, bytes int) {
		err = os.WriteFile(filepath.Join(dir, name), make([]byte, bytes), 0o600)
	}

	hold := func(bytes int64) func() {
		m.memoryOf(r.Status.Node).Add(bytes)
		r.MeasureWith(func() runner.Usage { return runner.Usage{Memory: bytes} })
		return func() { m.memoryOf(r.Status.Node).Add(-bytes) }
	}

	for _, dir := range r.Volumes {
		if _, missing := os.Stat(filepath.Join(dir, "rows")); missing != nil {
			fill(dir, "rows", 10)
		}
		_ = os.Symlink(dir, filepath.Join(r.Dir, "data")) // an eviction must not follow it
	}

	switch r.Image {
	case "fills the disk":
		fill(r.Dir, "cache", smallDisk*3/4)
	case "fills the disk and fails":
		fill(r.Dir, "cache", smallDisk*3/4)
		return errors.New("no space left on device")
	case "uses the disk":
		fill(r.Dir, "cache", smallDisk/8)
	case "makes files":
		for i := range 200 {
			fill(r.Dir, strings.Repeat("f", i+1), 0)
		}
	case "fills its claim":
		for size := smallDisk / 2; size < smallDisk && ctx.Err() == nil; size += smallDisk / 16 {
			fill(r.Volumes["data-"+r.Name], "rows", size)
			time.Sleep(1100 * time.Millisecond)
		}
	case "fills its claim at once":
		fill(r.Volumes["data-"+r.Name], "rows", smallDisk*13/16)
	case "uses memory":
		defer hold(600 << 20)()
	case "leaks memory":
		defer hold(400 << 20)()
	}

	if err == nil {
		<-ctx.Done()
	}

	return err
}

func onSmallMachines(t *testing.T, nodes int, test func(*simulation, *cluster.Node, *smallMachines)) {
	t.Helper()
	m := &smallMachines{}
	cfg := cluster.LocalConfig{Nodes: nodes, Node: cluster.Config{Run: m.run}, Configure: m.configure}

	simulate(t, cfg, func(s *simulation) {
		// Otherwise the test would act at the very instants at which the nodes measure, and either might come first.
		time.Sleep(time.Microsecond)
		test(s, s.Node("n1"), m)
	})
}

func (s *simulation) evictions() (count uint64) {
	for _, n := range s.Nodes() {
		count += n.Stats().Evictions
	}
	return count
}

// hasEvent takes "" for any reason.
func hasEvent(n *cluster.Node, reason, text string) bool {
	return slices.ContainsFunc(n.Events(), func(e cluster.Event) bool {
		return (reason == "" || e.Reason == reason) && strings.Contains(e.Message, text)
	})
}

func TestPodThatFillsTheDiskIsEvictedAndHeldBack(t *testing.T) {
	scale.Gate(t)

	for image, says := range map[string]string{
		"fills the disk":           "of the disk",
		"fills the disk and fails": "of the disk",
		"makes files":              "files",
	} {
		t.Run(image, func(t *testing.T) {
			onSmallMachines(t, 3, func(s *simulation, n *cluster.Node, _ *smallMachines) {
				s.rollOut(n, "default/modest", workload.Set{Replicas: 3, Pod: workload.Pod{Image: "uses the disk"}})
				must(n.Pods.Put(s.ctx, "default/hog", workload.Pod{Image: image}))(t)
				time.Sleep(time.Minute) // it starts at once, after 10 s and after another 20 s

				hog := s.pod(n, "default/hog").Status
				if s.evictions() != 3 || hog.Evictions != 3 || !strings.Contains(hog.Message, "it waits 40s") {
					t.Errorf("%d evictions, %+v", s.evictions(), hog)
				}
				if !hasEvent(n, "DiskPressure", "less than") || !hasEvent(n, "", says) || len(s.runs()) != 3 {
					t.Errorf("%v run", s.runsByNode())
				}

				for pod, starts := range s.startsByPod() {
					if pod != "default/hog" && starts != 1 {
						t.Errorf("%s was started %d times", pod, starts)
					}
				}
			})
		})
	}
}

// The disk has room here, so nothing but the eviction itself removes the files.
func TestEvictionForALimitNeedsNoMajority(t *testing.T) {
	onSmallMachines(t, 3, func(s *simulation, n *cluster.Node, _ *smallMachines) {
		s.rollOut(n, "default/a", workload.Set{Replicas: 1, Pod: workload.Pod{Limits: limitedTo(64 << 10)}})
		r := s.runs()[0]
		s.Partition(r.Status.Node)
		check(t, os.WriteFile(filepath.Join(r.Dir, "cache"), make([]byte, 128<<10), 0o600))
		s.within(limitTime, "its files are gone", func() bool {
			_, err := os.Stat(r.Dir)
			return err != nil && len(s.runs()) == 0
		})
	})
}

func TestEvictionNeedsNoMajority(t *testing.T) {
	onSmallMachines(t, 3, func(s *simulation, n *cluster.Node, _ *smallMachines) {
		s.rollOut(n, "default/a", workload.Set{Replicas: 1})
		r := s.runs()[0]
		s.Partition(r.Status.Node)
		check(t, os.WriteFile(filepath.Join(r.Dir, "cache"), make([]byte, smallDisk), 0o600))
		s.within(2*time.Second, "its files are gone", func() bool {
			_, err := os.Stat(r.Dir)
			return err != nil && len(s.runs()) == 0
		})
	})
}

func TestEvictedPodOfAJobFails(t *testing.T) {
	onSmallMachines(t, 1, func(s *simulation, n *cluster.Node, _ *smallMachines) {
		must(n.Pods.Put(s.ctx, "default/once", workload.Pod{Image: "fills the disk", Restart: workload.Never}))(t)
		time.Sleep(2 * failover)

		p := s.pod(n, "default/once").Status
		if p.Phase != workload.Failed || !strings.HasPrefix(p.Exit.Message, "Evicted: ") {
			t.Errorf("%+v", p)
		}

		// The files of a pod that has ended by itself go too.
		must(n.Pods.Put(s.ctx, "default/ended", workload.Pod{
			Image:   "fills the disk and fails",
			Restart: workload.Never,
		}))(t)
		time.Sleep(2 * failover)
		if stats := n.Stats(); stats.Room.DiskFreeBytes < smallDisk*9/10 || stats.Troubles["DiskPressure"] {
			t.Errorf("%+v, %v", stats.Room, stats.Troubles)
		}
		if exit := s.pod(n, "default/ended").Status.Exit; exit.Code != 1 {
			t.Errorf("the pod that has failed by itself has the exit %+v", exit)
		}
	})
}

func TestEvictionKeepsTheDataOfClaims(t *testing.T) {
	scale.Gate(t)

	for image, least := range map[string]int{
		"fills the disk":          10,
		"fills its claim":         smallDisk / 2,
		"fills its claim at once": smallDisk / 2,
	} {
		onSmallMachines(t, 1, func(s *simulation, n *cluster.Node, _ *smallMachines) {
			s.rollOut(n, "default/db", workload.Set{
				Kind:     workload.StatefulSet,
				Replicas: 1,
				Claims:   []workload.Claim{{Name: "data"}},
				Pod:      workload.Pod{Image: image},
			})

			dir := s.runs()[0].Volumes["data-db-0"]
			s.within(10*time.Second, "it is evicted", func() bool { return s.evictions() == 1 && len(s.runs()) == 0 })

			rows := must(os.ReadFile(filepath.Join(dir, "rows")))(t)
			if len(rows) < least || len(rows) > smallDisk*7/8 {
				t.Errorf("a pod that %s has left %d bytes", image, len(rows))
			}
		})
	}
}

func TestNodeWithAFullDiskTakesNoPodsAndEvictsNoBystander(t *testing.T) {
	scale.Gate(t)

	onSmallMachines(t, 3, func(s *simulation, n *cluster.Node, m *smallMachines) {
		s.rollOut(n, "default/before", workload.Set{Replicas: 3})
		m.foreign.Store(smallDisk)
		s.within(2*time.Second, "it says so", func() bool {
			return s.nodeStatus(n, "n1").Conditions["DiskPressure"] != ""
		})

		s.rollOut(n, "default/during", workload.Set{Replicas: 3})
		time.Sleep(failover)
		if s.runsByNode()["n1"] != 1 || s.evictions() > 0 {
			t.Error(s.runsByNode(), s.evictions())
		}

		expectMetrics(t, n, `cluster_troubles{trouble="DiskPressure"} 1`, "cluster_room_disk_free_bytes ",
			"cluster_evictions_total 0")
		m.foreign.Store(0)

		s.within(failover+2*time.Second, "it is over", func() bool {
			return len(s.nodeStatus(n, "n1").Conditions) == 0
		})

		s.rollOut(n, "default/after", workload.Set{Replicas: 3})
		if s.runsByNode()["n1"] != 2 {
			t.Error(s.runsByNode())
		}
	})
}

func TestNoPodIsEvictedInVainWhileHalfOfTheRoomIsLeft(t *testing.T) {
	onSmallMachines(t, 1, func(s *simulation, n *cluster.Node, m *smallMachines) {
		s.rollOut(n, "default/modest", workload.Set{Replicas: 1, Pod: workload.Pod{Image: "uses the disk"}})
		m.foreign.Store(smallDisk * 9 / 16)
		time.Sleep(failover)
		if s.evictions() > 0 || !n.Stats().Troubles["DiskPressure"] {
			t.Errorf("%d evictions, %v", s.evictions(), n.Stats().Troubles)
		}
		m.foreign.Store(smallDisk * 3 / 4)
		s.within(2*time.Second, "the node takes what room it can get", func() bool { return s.evictions() == 1 })
	})
}

func TestPodBeyondItsRequestIsEvictedForMemory(t *testing.T) {
	onSmallMachines(t, 1, func(s *simulation, n *cluster.Node, _ *smallMachines) {
		must(n.Pods.Put(s.ctx, "default/large", workload.Pod{
			Image:    "uses memory",
			Requests: scheduler.Resources{"memory": 600 << 20},
		}))(t)
		must(n.Pods.Put(s.ctx, "default/leak", workload.Pod{
			Image:    "leaks memory",
			Requests: scheduler.Resources{"memory": 100 << 20},
		}))(t)
		time.Sleep(3 * time.Second)

		runs := s.runs()
		if len(runs) != 1 || runs[0].Name != "large" || !hasEvent(n, "MemoryPressure", "") ||
			!hasEvent(n, "", "400 MiB of memory") {
			t.Errorf("%d run", len(runs))
		}

		if why := s.pod(n, "default/leak").Status.Message; !strings.Contains(why, "memory-pressure") {
			t.Error(why)
		}
	})
}

func TestPodThatCannotStartGoesToAnotherNode(t *testing.T) {
	scale.Gate(t)

	broken := errors.New("it is broken here")
	for name, breakNode := range map[string]func(*cluster.Config){
		"a step fails": func(c *cluster.Config) {
			step := runner.Step{Name: "mount", Prepare: func(context.Context, *cluster.Running) error { return broken }}
			c.Addons = []cluster.Addon{{Name: "a", Open: func(*cluster.Node) (cluster.Attachment, error) {
				return cluster.Attachment{Steps: []runner.Step{step}}, nil
			}}}
		},
		"the runner starts nothing": func(c *cluster.Config) {
			c.Run = func(_ context.Context, r cluster.Running) error { r.Agent.HoldProbes(); return broken }
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, cluster.LocalConfig{Configure: func(c *cluster.Config) {
				if c.Name != "n3" {
					breakNode(c)
				}
			}}, func(s *simulation) {
				began := time.Now()
				s.rollOut(s.Node("n1"), "default/a", workload.Set{Replicas: 3})
				if s.runsByNode()["n3"] != 3 || time.Since(began) > 3*failover {
					t.Error(s.runsByNode(), time.Since(began))
				}
			})
		})
	}
}

func TestRestartsAreCounted(t *testing.T) {
	failTwice := func(ctx context.Context, r cluster.Running) error {
		if r.Status.Restarts < 2 {
			return errors.New("not yet")
		}
		return servePodName(ctx, r)
	}

	onOneNode(t, cluster.Config{Run: failTwice}, func(s *simulation, n *cluster.Node) {
		s.rollOut(n, "default/web", webSet(2, "1"))
		expectMetrics(t, n, "cluster_restarts_total 4", `cluster_sets_restarts{set="default/web"} 4`)
	})
}

func TestNodeOffersItsDisk(t *testing.T) {
	if runtime.GOOS != "linux" && runtime.GOOS != "darwin" {
		t.Skip("the disk is not measured")
	}
	onOneNode(t, cluster.Config{}, func(s *simulation, n *cluster.Node) {
		s.rollOut(n, "default/a", workload.Set{
			Replicas: 1,
			Pod:      workload.Pod{Requests: scheduler.Resources{"ephemeral-storage": 1 << 20}},
		})
	})
}
