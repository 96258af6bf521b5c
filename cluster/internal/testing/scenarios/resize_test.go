package scenarios

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/scheduler"
)

type amounts = map[string]int64

// sizedRunner notes the limits of memory that its containers start with and are given. Its pods outlive their node.
type sizedRunner struct {
	inUse atomic.Int64 // no limit below this is accepted

	mu    sync.Mutex
	calls []string
}

func (f *sizedRunner) note(what, name string, limit int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls = append(f.calls, fmt.Sprint(what, " ", name, "=", limit))
}

func (f *sizedRunner) take() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	text := strings.Join(f.calls, ", ")
	f.calls = nil
	return text
}

func (f *sizedRunner) run(ctx context.Context, r cluster.Running) error {
	r.ResizePodWith(func(_ context.Context, p workload.Pod) error {
		if len(p.Containers) > 0 || p.Image == "slow" {
			f.note("bound", "pod", p.TotalLimit("memory"))
		}
		return nil
	})

	return runner.RunContainers(ctx, r, func(ctx context.Context, r cluster.Running) error {
		if ctx.Err() == nil && !r.Resumed {
			f.note("start", r.MainName(), r.Limits["memory"])
		}

		if r.Image != "rigid" {
			r.ResizeWith(func(_ context.Context, p workload.Pod) error {
				if limit := p.Limits["memory"]; limit > 0 && limit < f.inUse.Load() {
					return errors.New("it uses more")
				}
				f.note("resize", p.MainName(), p.Limits["memory"])
				return nil
			})
		}

		if r.Image == "slow" {
			time.Sleep(time.Second)
		}

		r.Agent.Started(nil)
		<-ctx.Done()
		if errors.Is(context.Cause(ctx), runner.ErrNodeClosed) {
			return runner.ErrDetached
		}

		return nil
	})
}

// resizeLab has one server, and one worker with 1,000 millicores that runs all pods.
type resizeLab struct {
	*simulation
	t      *testing.T
	runner *sizedRunner
	server *cluster.Node
}

func inResizeLab(t *testing.T, test func(resizeLab)) {
	f := &sizedRunner{}
	cfg := cluster.LocalConfig{Nodes: 1, Workers: 1}
	cfg.Node = cluster.Config{Run: f.run, Resources: scheduler.Resources{"cpu": 1000, "memory": 1000}}

	simulate(t, cfg, func(s *simulation) { test(resizeLab{s, s.t, f, s.Node("n1")}) })
}

var onWorker = clusterparts.Labels{clusterparts.LabelHostname: "w1"}

func (l resizeLab) start(name string, p workload.Pod) {
	l.t.Helper()
	p.NodeSelector = onWorker
	must(l.server.Pods.Put(l.ctx, "default/"+name, p))(l.t)
	time.Sleep(time.Second)
}

func (l resizeLab) resize(name string, to ...workload.ContainerSize) {
	l.t.Helper()
	must(l.server.Pods.Resize(l.ctx, "default/"+name, workload.Size{Containers: to}))(l.t)
}

func (l resizeLab) restart(node string) {
	check(l.t, l.Node(node).Close())
	must(l.Start(node))(l.t)
}

// expect describes the pod as its granted millicores, its restarts and what holds up its resize.
func (l resizeLab) expect(name, want string) {
	l.t.Helper()
	time.Sleep(6 * time.Second)

	p := l.pod(l.server, "default/"+name)
	got := fmt.Sprint(p.Requests["cpu"], "m, ", p.Status.Restarts, " restarts")
	if r := p.Status.Resize; r.Pending() {
		got += ", " + string(r.Reason)
	} else if r.InProgress() {
		got += ", " + r.Report.Failure
	}

	if got != want {
		l.t.Fatalf("%s has %q, want %q: %+v", name, got, want, p.Status.Resize)
	}
}

func (l resizeLab) expectCalls(want string) {
	l.t.Helper()
	if got := l.runner.take(); got != want {
		l.t.Fatalf("the runner was told %q, want %q", got, want)
	}
}

func requestCPU(millicores int64) workload.ContainerSize {
	return workload.ContainerSize{Requests: amounts{"cpu": millicores}}
}

func limitMemory(container string, bytes int64) workload.ContainerSize {
	return workload.ContainerSize{Name: container, Limits: amounts{"memory": bytes}}
}

func TestResizeMakesRoomInThePodFirstAndTakesItBackLast(t *testing.T) {
	scale.Gate(t)

	inResizeLab(t, func(l resizeLab) {
		l.start("p", workload.Pod{
			Limits:     amounts{"memory": 10},
			Containers: []workload.Container{{Name: "other", Limits: amounts{"memory": 20}}},
		})
		l.runner.take()

		l.resize("p", limitMemory("", 15), limitMemory("other", 5))
		l.expect("p", "0m, 0 restarts")
		l.expectCalls("bound pod=35, resize main=15, resize other=5, bound pod=20")

		restarting := limitMemory("other", 7)
		restarting.RestartOnResize = []string{"memory"}
		l.resize("p", restarting)
		l.expect("p", "0m, 1 restarts")
		calls := l.runner.take()
		if !strings.Contains(calls, "start other=7") || strings.Contains(calls, "start main") {
			t.Errorf("the runner was told %q", calls)
		}
	})
}

func TestAPodThatRestartsForAResizeDoesNotGetItsOldBoundBack(t *testing.T) {
	scale.Gate(t)

	inResizeLab(t, func(l resizeLab) {
		l.start("p", workload.Pod{Image: "slow", Limits: amounts{"memory": 20}, RestartOnResize: []string{"memory"}})
		time.Sleep(time.Second)
		l.resize("p", limitMemory("", 10))
		l.expect("p", "0m, 1 restarts")

		if _, afterwards, _ := strings.Cut(l.runner.take(), "start main=10"); strings.Contains(afterwards, "=20") {
			t.Errorf("after the restart the runner was told %q", afterwards)
		}
	})
}

func TestAPodThatCannotShrinkKeepsItsRoomAcrossARestartOfItsNode(t *testing.T) {
	scale.Gate(t)

	inResizeLab(t, func(l resizeLab) {
		l.start("p", workload.Pod{Requests: amounts{"cpu": 900}, Limits: amounts{"memory": 100}})
		l.runner.inUse.Store(80)
		l.resize("p", requestCPU(100), limitMemory("", 50))
		l.expect("p", "100m, 0 restarts, container main: it uses more")

		l.start("next", workload.Pod{Requests: amounts{"cpu": 500}})
		l.restart("w1")
		l.expect("p", "100m, 0 restarts, container main: it uses more")
		l.expectCalls("start main=100")

		l.runner.inUse.Store(0)
		l.expect("p", "100m, 0 restarts")
		l.expectCalls("resize main=50, start main=0")
	})
}

func TestARunnerThatCannotResizeSaysSo(t *testing.T) {
	scale.Gate(t)

	inResizeLab(t, func(l resizeLab) {
		l.start("p", workload.Pod{Image: "rigid", Limits: amounts{"memory": 10}})
		l.resize("p", requestCPU(100))
		l.expect("p", "100m, 0 restarts")
		l.resize("p", requestCPU(200), limitMemory("", 20))
		l.expect("p", "100m, 0 restarts, Infeasible")

		l.resize("p", workload.ContainerSize{RestartOnResize: []string{"memory"}})
		l.expect("p", "200m, 1 restarts")
		l.restart("w1")
		l.expect("p", "200m, 1 restarts")
		l.expectCalls("start main=10, start main=20")
	})
}

func TestAResizeWaitsForRoomAndKeepsIt(t *testing.T) {
	scale.Gate(t)

	inResizeLab(t, func(l resizeLab) {
		for _, name := range []string{"a", "b", "c"} {
			l.start(name, workload.Pod{Requests: amounts{"cpu": 300}})
		}

		l.resize("a", requestCPU(1001))
		l.expect("a", "300m, 0 restarts, Infeasible")
		l.resize("a", requestCPU(600))
		l.expect("a", "300m, 0 restarts, Deferred")
		l.resize("b", requestCPU(600))

		l.start("late", workload.Pod{Requests: amounts{"cpu": 200}})
		must(l.server.Pods.Delete(l.ctx, "default/c"))(t)
		l.expect("a", "600m, 0 restarts")
		l.expect("b", "300m, 0 restarts, Deferred")

		// A pod without a node is placed by its new size.
		l.resize("b", requestCPU(300))
		l.expect("late", "200m, 0 restarts")
		l.resize("late", requestCPU(100))
		l.expect("late", "100m, 0 restarts")
		if node := l.pod(l.server, "default/late").Status.Node; node != "w1" {
			t.Errorf("the last pod is on %q", node)
		}
	})
}

func TestAResizeDoesNotTakeTheRoomOfAPlacementUnderWay(t *testing.T) {
	var server atomic.Pointer[cluster.Node]
	f := &sizedRunner{}

	bind := func(ctx context.Context, to scheduler.Placement) error {
		if to.Pod.Name == "slow" {
			time.Sleep(20 * time.Second)
		}
		_, err := server.Load().Pods.Bind(ctx, to)
		return err
	}

	cfg := cluster.Config{Run: f.run, Resources: scheduler.Resources{"cpu": 1000}}
	cfg.Tune = func(p *cluster.Parts) { p.Scheduler.Bind = bind }

	onOneNode(t, cfg, func(s *simulation, n *cluster.Node) {
		server.Store(n)
		l := resizeLab{s, s.t, f, n}
		for _, name := range []string{"first", "slow"} {
			must(n.Pods.Put(s.ctx, "default/"+name, workload.Pod{Requests: amounts{"cpu": 400}}))(t)
			time.Sleep(time.Second)
		}

		l.resize("first", requestCPU(700))
		l.resize("slow", requestCPU(800))
		l.expect("first", "400m, 0 restarts, Deferred")
		time.Sleep(20 * time.Second)
		l.expect("first", "400m, 0 restarts, Deferred")
		l.expect("slow", "400m, 0 restarts, Deferred")
	})
}

// A node of an earlier version is as silent.
func TestAResizeIsNotGrantedWithoutItsNodesConsent(t *testing.T) {
	scale.Gate(t)

	inResizeLab(t, func(l resizeLab) {
		l.start("p", workload.Pod{StayOnNode: true, Requests: amounts{"cpu": 100}})
		check(t, l.Node("w1").Close())
		l.resize("p", requestCPU(50))
		time.Sleep(10 * time.Second)
		l.expect("p", "100m, 0 restarts, Deferred")

		must(l.Start("w1"))(t)
		l.expect("p", "50m, 0 restarts")
	})
}

func TestAResizeStaysWithinTheQuota(t *testing.T) {
	scale.Gate(t)

	inResizeLab(t, func(l resizeLab) {
		must(l.server.Quotas.Put(l.ctx, "default/q", scheduler.Quota{Hard: scheduler.Resources{"cpu": 500}}))(t)
		l.start("p", workload.Pod{Requests: amounts{"cpu": 100}})
		l.resize("p", requestCPU(501))
		l.expect("p", "100m, 0 restarts, Deferred")
		l.resize("p", requestCPU(500))
		l.expect("p", "500m, 0 restarts")
	})
}

func TestResizedPodsAreReplacedNeitherByTheirSetNorByApply(t *testing.T) {
	scale.Gate(t)

	const manifests = `
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec: {containers: [{name: c, command: [db], resources: {requests: {cpu: 100m}}}]}
---
apiVersion: v1
kind: Pod
metadata: {name: bare}
spec: {containers: [{name: c, command: [db], resources: {requests: {cpu: 100m}}}]}
`
	inResizeLab(t, func(l resizeLab) {
		apply := func() {
			_, _, err := l.server.Apply(l.ctx, []byte(manifests))
			check(t, err)
		}

		apply()
		time.Sleep(time.Second)
		l.runner.take()

		for _, name := range []string{"db-0", "bare"} {
			l.resize(name, requestCPU(200))
			l.expect(name, "200m, 0 restarts")
			apply()
			l.expect(name, "200m, 0 restarts")
			l.expectCalls("resize c=0")
		}
	})
}

func TestEvictionGoesByTheResizedRequest(t *testing.T) {
	onSmallMachines(t, 1, func(s *simulation, n *cluster.Node, _ *smallMachines) {
		large := workload.Pod{Image: "uses memory", Priority: -1, Requests: amounts{"memory": 1 << 20}}
		must(n.Pods.Put(s.ctx, "default/large", large))(t)
		time.Sleep(time.Second)
		must(n.Pods.Resize(s.ctx, "default/large", workload.Size{Requests: amounts{"memory": 600 << 20}}))(t)
		time.Sleep(time.Second)

		must(n.Pods.Put(s.ctx, "default/leak", workload.Pod{Image: "leaks memory"}))(t)
		time.Sleep(3 * time.Second)
		if s.runs()[0].Name != "large" || s.evictions() != 1 {
			t.Errorf("after %d evictions, %s runs", s.evictions(), s.runs()[0].Name)
		}
	})
}

func TestALaterResizeDoesNotInheritAFailure(t *testing.T) {
	scale.Gate(t)

	inResizeLab(t, func(l resizeLab) {
		l.start("p", workload.Pod{Limits: amounts{"memory": 100}})
		l.runner.inUse.Store(80)
		l.resize("p", limitMemory("", 50))
		l.expect("p", "0m, 0 restarts, container main: it uses more")

		l.resize("p", requestCPU(1001))
		l.expect("p", "0m, 0 restarts, Infeasible")
		if failure := l.pod(l.server, "default/p").Status.Resize.Report.Failure; failure != "" {
			t.Errorf("the status still has %q", failure)
		}

		l.resize("p", requestCPU(0)) // withdraws it
		l.expect("p", "0m, 0 restarts, container main: it uses more")
	})
}
