package scenarios

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// limitTime is how long a pod may be over a limit if the disk as a whole loses no room.
const limitTime = 12 * time.Second

func limitedTo(bytes int64) map[string]int64 { return map[string]int64{"ephemeral-storage": bytes} }

// writeAsTold writes 2 MiB to each place in its Command, and waits.
func writeAsTold(ctx context.Context, r cluster.Running) error {
	return runner.RunContainers(ctx, r, func(ctx context.Context, r cluster.Running) error {
		errs := []error{r.Agent.Enforces(nil, nil)}

		// The node counts a pod's files at the instant of its start, and could see half of one.
		time.Sleep(time.Microsecond)

		data := make([]byte, 2<<20)
		for _, place := range r.Command {
			if ctx.Err() != nil { // a call that only stops the pod has no volumes
				break
			}

			var err error
			switch place {
			case "log":
				_, err = r.Log.Write(data)
			case "dir":
				err = os.WriteFile(filepath.Join(r.Dir, "file"), data, 0o600)
			case "deleted":
				r.MeasureWith(func() runner.Usage { return runner.Usage{Disk: 2 << 20} })
			default:
				err = os.WriteFile(filepath.Join(r.VolumeDir(place), "file"), data, 0o600)
			}
			errs = append(errs, err)
		}

		if err := errors.Join(errs...); err != nil {
			return err
		}

		r.Agent.Started(nil)
		<-ctx.Done()
		if errors.Is(context.Cause(ctx), runner.ErrNodeClosed) {
			return runner.ErrDetached
		}
		return nil
	})
}

func TestPodOverALimitOnDiskFails(t *testing.T) {
	scale.Gate(t)

	const ofContainer = "used 2 MiB (2 MiB in files, 0 KiB in its log), and has a limit of 1 MiB for ephemeral-storage"
	logger := workload.Container{Name: "side", Command: []string{"log"}, Limits: limitedTo(1 << 20)}
	pods := map[string]struct {
		workload.Pod
		says string
	}{
		"dir":     {workload.Pod{Command: []string{"dir"}, Limits: limitedTo(1 << 20)}, ofContainer},
		"deleted": {workload.Pod{Command: []string{"deleted"}, Limits: limitedTo(1 << 20)}, ofContainer},
		"log": {
			workload.Pod{Limits: limitedTo(1 << 30), Containers: []workload.Container{logger}},
			"its container side used 2 MiB (0 KiB in files, 2 MiB in its log)",
		},
		"volume": {
			workload.Pod{Command: []string{"v"}, Volumes: []workload.Volume{{Name: "v", SizeLimit: 1 << 20}}},
			"its volume v used 2 MiB, and has a sizeLimit of 1 MiB",
		},
		"sum": {
			workload.Pod{Command: []string{"scratch", "dir"}, Volumes: scratchVolume, Limits: limitedTo(3 << 20)},
			"it used 4 MiB (2 MiB ",
		},
		"within": {Pod: workload.Pod{
			Command: []string{"v", "dir", "log"},
			Volumes: []workload.Volume{{Name: "v", SizeLimit: 3 << 20}},
			Limits:  limitedTo(7 << 20),
		}},
	}

	onOneNode(t, cluster.Config{Run: writeAsTold}, func(s *simulation, n *cluster.Node) {
		for name, p := range pods {
			must(n.Pods.Put(s.ctx, "default/"+name, p.Pod))(t)
		}
		time.Sleep(limitTime)

		for name, p := range pods {
			status := s.pod(n, "default/"+name).Status
			if p.says == "" && (!status.Ready || len(status.Unenforced) > 0) {
				t.Errorf("%s has %+v", name, status)
			}
			if p.says != "" && (status.Phase != workload.Failed || status.Exit.Reason != "Evicted" ||
				!strings.Contains(status.Exit.Message, p.says)) {
				t.Errorf("%s is %s, with %+v", name, status.Phase, status.Exit)
			}
		}
	})
}

func TestSetReplacesAPodOverItsLimitWithBackoff(t *testing.T) {
	onOneNode(t, cluster.Config{Run: writeAsTold}, func(s *simulation, n *cluster.Node) {
		pod := workload.Pod{Command: []string{"dir"}, Limits: limitedTo(1 << 20)}
		must(n.Sets.Put(s.ctx, "default/db", workload.Set{Kind: workload.StatefulSet, Replicas: 1, Pod: pod}))(t)
		time.Sleep(time.Second)

		took := s.within(2*time.Minute, "it is evicted three times", func() bool {
			return strings.Contains(s.pod(n, "default/db-0").Status.Message, "it waits 40s")
		})
		if took < 29*time.Second || s.evictions() != 3 || !hasEvent(n, "Evicted", "has a limit of 1 MiB") {
			t.Errorf("%d evictions in %v", s.evictions(), took)
		}

		var warns []bool
		for _, e := range n.Events() {
			if e.Reason == "Evicted" {
				warns = append(warns, e.Warning)
			}
		}
		if !slices.Equal(warns, []bool{true, true, true}) {
			t.Errorf("which events of its evictions are warnings: %v", warns)
		}
	})
}

func TestWaivedLimitsOnDiskAreNamed(t *testing.T) {
	waived := []string{workload.LimitEphemeralStorage, workload.LimitVolumeSize}
	onOneNode(t, cluster.Config{Run: writeAsTold, Waive: waived}, func(s *simulation, n *cluster.Node) {
		must(n.Pods.Put(s.ctx, "default/a", workload.Pod{
			Command: []string{"v", "dir"},
			Volumes: []workload.Volume{{Name: "v", SizeLimit: 1 << 20}},
			Limits:  limitedTo(1 << 20),
		}))(t)
		time.Sleep(limitTime)

		if status := s.pod(n, "default/a").Status; !status.Ready || !slices.Equal(status.Unenforced, waived) {
			t.Errorf("%+v", status)
		}
	})
}

func TestLimitOnDiskOutlastsTheProgramAndSparesThePodOfAnEarlierOne(t *testing.T) {
	scale.Gate(t)

	onOneNode(t, cluster.Config{Run: writeAsTold}, func(s *simulation, n *cluster.Node) {
		must(n.Pods.Put(s.ctx, "default/earlier", workload.Pod{Limits: limitedTo(1 << 20)}))(t)
		must(n.Pods.Put(s.ctx, "default/later", workload.Pod{Limits: limitedTo(1 << 20)}))(t)
		must(n.Pods.Put(s.ctx, "default/waiting", workload.Pod{
			Command: []string{"dir"},
			Limits:  limitedTo(1 << 20),
			EnvFrom: []workload.EnvSource{{ConfigMap: "late"}},
		}))(t)
		time.Sleep(time.Second)
		s.within(time.Second, "two run", func() bool { return len(s.runs()) == 2 })

		runs := s.runs()
		check(t, n.Close())
		check(t, os.Remove(filepath.Join(runs[0].StateDir, "pod.limited")))
		for _, r := range runs {
			check(t, os.WriteFile(filepath.Join(r.Dir, "file"), make([]byte, 2<<20), 0o600))
		}

		n = must(s.Start("n1"))(t)
		time.Sleep(time.Minute)
		must(n.ConfigMaps.Put(s.ctx, "default/late", cluster.ConfigMap{}))(t)
		s.within(time.Minute, "the pod that had not started yet is evicted", func() bool {
			return s.pod(n, "default/waiting").Finished()
		})

		earlier, later := s.pod(n, "default/earlier").Status, s.pod(n, "default/later").Status
		if !earlier.Ready || fmt.Sprint(earlier.Unenforced) != "[limits.ephemeral-storage]" ||
			later.Phase != workload.Failed {
			t.Errorf("%+v\n%+v", earlier, later)
		}
	})
}

func TestDiskUsageIsTheLastCount(t *testing.T) {
	scale.Gate(t)

	onOneNode(t, cluster.Config{Run: writeAsTold}, func(s *simulation, n *cluster.Node) {
		s.rollOut(n, "default/db", workload.Set{
			Kind:     workload.StatefulSet,
			Replicas: 1,
			Claims:   []workload.Claim{{Name: "data"}},
			Pod: workload.Pod{
				Command:    []string{"dir", "v"},
				Containers: []workload.Container{{Name: "side", Command: []string{"log"}}},
				Volumes:    []workload.Volume{{Name: "v", SizeLimit: 5 << 20}},
			},
		})

		rows := filepath.Join(s.runs()[0].Volumes["data-db-0"], "rows")
		expect := func(want string) {
			t.Helper()
			u := n.DiskUsage(s.ctx)[0]
			got := fmt.Sprint(u.Pod, " ", u.Total.Bytes>>20)
			for _, c := range u.Containers {
				got += fmt.Sprint(", ", c.Name, " ", c.Layer.Bytes>>20, "+", c.Logs.Bytes>>20)
			}
			for _, v := range u.Volumes {
				got += fmt.Sprintf(", %s(%s) %d in %d", v.Name, v.Claim, v.Used.Bytes>>20, v.Used.Inodes)
			}
			if got != want {
				t.Errorf("got  %s\nwant %s", got, want)
			}
		}

		const first = "default/db-0 6, main 2+0, side 0+2, v() 2 in 2, data(data-db-0) 0 in 1"
		time.Sleep(limitTime)
		expect(first)
		check(t, os.WriteFile(rows, make([]byte, 3<<20), 0o600))
		expect(first)

		time.Sleep(2 * time.Minute)
		n.DiskUsage(s.ctx)
		time.Sleep(time.Second)
		expect("default/db-0 6, main 2+0, side 0+2, v() 2 in 2, data(data-db-0) 3 in 2")
	})
}

func TestNodeFreesWhatNobodyNeedsBeforeItEvicts(t *testing.T) {
	const eighth = smallDisk / 8
	m := &smallMachines{}
	var images atomic.Int64 // of an eighth each, within the foreign bytes

	run := func(ctx context.Context, r cluster.Running) error {
		if r.Name != "done" {
			return m.run(ctx, r)
		}
		_, err := r.Log.Write(make([]byte, eighth))
		return errors.Join(err, os.WriteFile(filepath.Join(r.Dir, "result"), make([]byte, eighth/2), 0o600))
	}

	reclaim := func(context.Context, string) (bool, error) {
		if images.Load() == 0 {
			return false, nil
		}
		images.Add(-1)
		m.foreign.Add(-eighth)
		return true, nil
	}

	addon := cluster.Addon{Name: "images", Open: func(n *cluster.Node) (cluster.Attachment, error) {
		return cluster.Attachment{Dirs: []string{n.Config().Dir}, Reclaim: reclaim}, nil
	}}

	node := cluster.Config{Run: run, Addons: []cluster.Addon{addon}}
	simulate(t, cluster.LocalConfig{Nodes: 1, Node: node, Configure: m.configure}, func(s *simulation) {
		n := s.Node("n1")
		must(n.Pods.Put(s.ctx, "default/done", workload.Pod{Restart: workload.Never}))(t)
		must(n.Pods.Put(s.ctx, "default/busy", workload.Pod{Image: "uses the disk", Restart: workload.Never}))(t)
		time.Sleep(2 * time.Second)

		// expect lets the disk fall just short, and then looks at what is left.
		expect := func(want string) {
			t.Helper()
			m.foreign.Add(n.Stats().Room.DiskFreeBytes - smallDisk/2 + 1)
			time.Sleep(3 * time.Second)

			log := must(n.Logs(s.ctx, "default/done", cluster.LogOptions{}))(t)
			defer log.Close()

			result := filepath.Join(n.Config().Dir, "pods", "default_done", "work", "result")
			got := fmt.Sprintf("result %t, %d images, log %t, %d evictions",
				!isRemoved(result), images.Load(), len(must(io.ReadAll(log))(t)) > 0, s.evictions())
			if got != want {
				t.Fatalf("got  %s\nwant %s", got, want)
			}
		}

		images.Store(3)
		expect("result false, 2 images, log true, 0 evictions")
		expect("result false, 0 images, log true, 0 evictions")
		expect("result false, 0 images, log false, 0 evictions")
		expect("result false, 0 images, log false, 1 evictions")

		const says = "written by its container main), without a request; " +
			"the node had 511 KiB free on its disk, and needs 512 KiB"
		if why := s.pod(n, "default/busy").Status.Exit.Message; !strings.HasSuffix(why, says) {
			t.Error(why)
		}
	})
}

func TestNodeFreesNoMoreResultsThanItHasTo(t *testing.T) {
	m := &smallMachines{}
	run := func(_ context.Context, r cluster.Running) error {
		return os.WriteFile(filepath.Join(r.Dir, "result"), make([]byte, smallDisk/7), 0o600)
	}

	config := cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Run: run}, Configure: m.configure}
	simulate(t, config, func(s *simulation) {
		n := s.Node("n1")
		for _, name := range []string{"first", "second", "third"} {
			must(n.Pods.Put(s.ctx, "default/"+name, workload.Pod{Restart: workload.Never}))(t)
			time.Sleep(2 * time.Second)
		}

		// A node was killed while it freed this one.
		work := func(name string) string { return filepath.Join(n.Config().Dir, "pods", "default_"+name, "work") }
		discarded := work("first") + ".discarded"
		check(t, os.Rename(work("first"), discarded))

		expect := func(want string) {
			t.Helper()
			m.foreign.Add(n.Stats().Room.DiskFreeBytes - smallDisk/2 + 1)
			time.Sleep(3 * time.Second)

			got := fmt.Sprint(isRemoved(discarded), isRemoved(work("second")), isRemoved(work("third")))
			if got != want {
				t.Errorf("removed: %s; want %s", got, want)
			}
		}

		expect("true false false")
		expect("true true false")
	})
}

func TestLogOfAnEvictedPodIsFreedWithoutAMajority(t *testing.T) {
	scale.Gate(t)

	onSmallMachines(t, 3, func(s *simulation, n *cluster.Node, _ *smallMachines) {
		s.rollOut(n, "default/a", workload.Set{Replicas: 1})
		r := s.runs()[0]
		s.Partition(r.Status.Node)

		must(r.Log.Write(make([]byte, smallDisk)))(t)
		s.within(3*time.Second, "the room is back", func() bool {
			return s.evictions() == 1 && s.Node(r.Status.Node).Stats().Room.DiskFreeBytes > smallDisk*3/4
		})
	})
}
