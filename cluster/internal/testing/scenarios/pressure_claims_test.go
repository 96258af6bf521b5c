package scenarios

import (
	"context"
	"fmt"
	"io/fs"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/nodestats"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
)

// A sharedDisk has 100 hundredths of each unit, and its node keeps 5 free.
const (
	hundredthInBytes  = 128 << 10
	hundredthInInodes = 10
)

// sharedDisk is a node with the claim "data", which asks for a hundredth, and the pod "neighbour", which holds two.
type sharedDisk struct {
	*simulation
	test     *testing.T
	node     *cluster.Node
	byInodes bool
	foreign  atomic.Int64 // hundredths that other programs have
	files    int
}

func onSharedDisk(t *testing.T, test func(*sharedDisk)) {
	scale.Gate(t)

	idle := func(ctx context.Context, _ cluster.Running) error {
		<-ctx.Done()
		return nil
	}

	for _, unit := range []string{"bytes", "inodes"} {
		t.Run(unit, func(t *testing.T) {
			d := &sharedDisk{test: t, byInodes: unit == "inodes"}
			d.foreign.Store(60)

			cfg := cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Run: idle}, Configure: d.configure}
			simulate(t, cfg, func(s *simulation) {
				time.Sleep(time.Microsecond) // off the instants at which the node measures
				d.simulation, d.node = s, s.Node("n1")
				must(d.node.Claims.Put(s.ctx, "default/data", workload.Claim{Size: hundredthInBytes}))(t)
				d.fill(d.start("neighbour", workload.Pod{}).Dir, 2)
				test(d)
			})
		})
	}
}

func (d *sharedDisk) configure(c *cluster.Config) {
	dir := c.Dir
	measure := func() cluster.Room {
		left := 100 - d.foreign.Load()
		bytes, inodes := left*hundredthInBytes, left*hundredthInInodes
		filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
			if strings.HasSuffix(path, ".filler") {
				bytes, inodes = bytes-hundredthInBytes, inodes-1
			}
			return nil
		})

		if d.byInodes {
			return cluster.Room{
				DiskBytes: 100 * hundredthInBytes, DiskFreeBytes: 100 * hundredthInBytes,
				Inodes: 100 * hundredthInInodes, InodesFree: inodes,
			}
		}

		return cluster.Room{DiskBytes: 100 * hundredthInBytes, DiskFreeBytes: bytes}
	}

	c.Tune = func(p *cluster.Parts) {
		p.Pressure = &cluster.PressureConfig{Disk: 5 * hundredthInBytes, Measure: measure}
	}
}

// start runs a pod that tolerates the shortage, and does not come back.
func (d *sharedDisk) start(name string, p workload.Pod) cluster.Running {
	p.Restart, p.Tolerations = workload.Never, []scheduler.Toleration{{Operator: scheduler.OpExists}}
	must(d.node.Pods.Put(d.ctx, "default/"+name, p))(d.test)
	time.Sleep(2 * time.Second)

	for _, r := range d.runs() {
		if r.Name == name {
			return r
		}
	}

	d.test.Fatalf("%s does not run: %+v", name, d.pod(d.node, "default/"+name).Status)
	return cluster.Running{}
}

// startWriter returns the directory of the claim.
func (d *sharedDisk) startWriter(name string, priority int32) string {
	return d.start(name, workload.Pod{Claims: []string{"data"}, Priority: priority}).Volumes["data"]
}

// fill writes at once, and gives the node time to act.
func (d *sharedDisk) fill(dir string, hundredths int) {
	files, size := hundredths, hundredthInBytes
	if d.byInodes {
		files, size = hundredths*hundredthInInodes, 0
	}

	for range files {
		d.files++
		check(d.test, os.WriteFile(filepath.Join(dir, fmt.Sprint(d.files, ".filler")), make([]byte, size), 0o600))
	}
	time.Sleep(4 * time.Second)
}

func (d *sharedDisk) expectRunning(want string) {
	d.test.Helper()
	var names []string
	for _, r := range d.runs() {
		names = append(names, r.Name)
	}
	if got := strings.Join(names, " "); got != want {
		d.test.Fatalf("%q run, want %q", got, want)
	}
}

func TestClaimThatFillsTheDiskGoesBeforeItsNeighbours(t *testing.T) {
	for name, steps := range map[string][]int{"at once": {38}, "slowly": {20, 10, 1, 1, 1, 1}} {
		t.Run(name, func(t *testing.T) {
			onSharedDisk(t, func(d *sharedDisk) {
				dir := d.startWriter("db", 1000)
				for _, step := range steps {
					d.expectRunning("db neighbour")
					d.fill(dir, step)
				}

				time.Sleep(10 * time.Second)
				d.expectRunning("neighbour")
				d.expectTraceOfClaim()
			})
		})
	}
}

func (d *sharedDisk) expectTraceOfClaim() {
	if !hasEvent(d.node, "Evicted", "its claim data held") || !hasEvent(d.node, "Warning", "claim=default/data") {
		d.test.Errorf("the events are %+v", d.node.Events())
	}

	reason := d.nodeStatus(d.node, "n1").Conditions["DiskPressure"]
	reason = strings.ReplaceAll(reason, d.node.Config().Dir, "DIR") // a path may contain any word
	if !strings.Contains(reason, "a claim") || strings.Contains(reason, "data") {
		d.test.Errorf("the condition says %q", reason)
	}

	signal := "nodefs.available"
	if d.byInodes {
		signal = "nodefs.inodesFree"
	}

	metrics, handler := httptest.NewRecorder(), nodestats.NewHandler(nodestats.Config{Summary: d.node.Summary})
	handler.ServeHTTP(metrics, httptest.NewRequest("GET", "/metrics", nil))
	if !strings.Contains(metrics.Body.String(), `kubelet_evictions{eviction_signal="`+signal+`"} 1`) {
		d.test.Error(metrics.Body)
	}
}

func TestNextPodOfAClaimRunsUntilTheClaimGrows(t *testing.T) {
	onSharedDisk(t, func(d *sharedDisk) {
		d.fill(d.startWriter("db", 0), 36)
		dir := d.startWriter("next", 0)
		time.Sleep(5 * time.Second)
		d.expectRunning("neighbour next")

		d.fill(dir, 1)
		d.expectRunning("neighbour")
	})
}

func TestSharedClaimLosesOneWriterAtATime(t *testing.T) {
	onSharedDisk(t, func(d *sharedDisk) {
		d.start("reader", workload.Pod{
			Claims: []string{"data"},
			Mounts: []workload.Mount{{Volume: "data", Path: "/data", ReadOnly: true}},
		})
		d.startWriter("low", 1)
		dir := d.startWriter("high", 2)

		d.fill(dir, 36)
		d.expectRunning("high neighbour reader")
		d.fill(dir, 1)
		d.expectRunning("neighbour reader")
	})
}

func TestClaimWithoutAPodCostsOnlyPodsThatGrow(t *testing.T) {
	onSharedDisk(t, func(d *sharedDisk) {
		dir, busy := d.startWriter("db", 0), d.start("busy", workload.Pod{})
		must(d.node.Pods.Delete(d.ctx, "default/db"))(d.test)
		time.Sleep(2 * time.Second)

		d.fill(dir, 36)
		d.expectRunning("busy neighbour")
		d.fill(busy.Dir, 1)
		d.expectRunning("neighbour")
	})
}

func TestLargeClaimIsNotBlamedForWhatAPodWrites(t *testing.T) {
	onSharedDisk(t, func(d *sharedDisk) {
		d.fill(d.startWriter("db", 0), 25)
		d.fill(d.start("hog", workload.Pod{}).Dir, 13)
		d.expectRunning("db neighbour")
	})
}

func TestPodThatFillsTheDiskGoesBeforeLargerAndLowerPods(t *testing.T) {
	for name, steps := range map[string][]int{"at once": {14}, "slowly": {5, 4, 2, 1, 1, 1}} {
		t.Run(name, func(t *testing.T) {
			onSharedDisk(t, func(d *sharedDisk) {
				d.fill(d.start("large", workload.Pod{}).Dir, 20)
				hog := d.start("hog", workload.Pod{Priority: 1000})
				for _, step := range steps {
					d.fill(hog.Dir, step)
				}
				d.expectRunning("large neighbour")
			})
		})
	}
}

func TestClaimWithinItsRequestOrOfACriticalPodMayTakeHalfOfTheRoom(t *testing.T) {
	for claim, priority := range map[string]int32{"large": 0, "data": 2_000_000_000} {
		t.Run(claim, func(t *testing.T) {
			onSharedDisk(t, func(d *sharedDisk) {
				must(d.node.Claims.Put(d.ctx, "default/large", workload.Claim{Size: 1 << 40}))(d.test)
				dir := d.start("db", workload.Pod{Claims: []string{claim}, Priority: priority}).Volumes[claim]

				d.fill(dir, 20)
				d.fill(dir, 14)
				d.expectRunning("db neighbour")
				d.fill(dir, 2)
				d.expectRunning("neighbour")
			})
		})
	}
}

func TestPodsWithinTheirRequestsStayWhenAnotherProgramFillsTheDisk(t *testing.T) {
	onSharedDisk(t, func(d *sharedDisk) {
		const request = 10 * hundredthInBytes
		must(d.node.Claims.Put(d.ctx, "default/roomy", workload.Claim{Size: request}))(d.test)
		dir := d.start("db", workload.Pod{Claims: []string{"roomy"}}).Volumes["roomy"]
		cache := d.start("cache", workload.Pod{Requests: map[string]int64{"ephemeral-storage": request}})
		d.fill(cache.Dir, 2)

		d.foreign.Store(100)
		time.Sleep(5 * time.Second)
		check(d.test, os.WriteFile(filepath.Join(dir, "row"), make([]byte, 1<<10), 0o600))
		time.Sleep(5 * time.Second)
		d.expectRunning("cache db")

		d.fill(dir, 1)
		d.fill(cache.Dir, 1)
		d.expectRunning("cache db")

		reason := d.nodeStatus(d.node, "n1").Conditions["DiskPressure"]
		if !strings.HasSuffix(reason, "free on the disk of "+d.node.Config().Dir) {
			d.test.Errorf("the condition says %q", reason)
		}
	})
}

func TestCriticalPodOutlastsAndStartsOnAFullDisk(t *testing.T) {
	onSharedDisk(t, func(d *sharedDisk) {
		critical := workload.Pod{Priority: 2_000_001_000}
		d.fill(d.start("driver", critical).Dir, 20)
		d.foreign.Add(17)
		time.Sleep(5 * time.Second)
		d.expectRunning("driver")

		d.start("late", critical)
		d.expectRunning("driver late")
	})
}
