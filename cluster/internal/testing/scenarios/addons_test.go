package scenarios

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func attach(name string, a cluster.Attachment) cluster.Addon {
	return cluster.Addon{Name: name, Open: func(*cluster.Node) (cluster.Attachment, error) { return a, nil }}
}

// callLog notes what has happened, in order.
type callLog struct {
	mu    sync.Mutex
	lines []string
}

func (j *callLog) note(words ...string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.lines = append(j.lines, strings.Join(words, " "))
}

// expect compares what has been noted since its last call.
func (j *callLog) expect(t *testing.T, want ...string) {
	t.Helper()
	j.mu.Lock()
	defer j.mu.Unlock()
	if !slices.Equal(j.lines, want) {
		t.Errorf("%q has happened; want %q", j.lines, want)
	}
	j.lines = nil
}

func (j *callLog) step(name string) runner.Step {
	return runner.Step{
		Name: name,
		Prepare: func(_ context.Context, r *cluster.Running) error {
			j.note("prepare", name)
			r.Image += name
			_, err := os.Stat(r.Dir)
			return err
		},
		Undo: func(_ context.Context, p workload.Pod) error {
			j.note("undo", name, fmt.Sprint(len(p.Status.Addrs)))
			return nil
		},
	}
}

func TestStepsPrepareEachRunAndAreUndoneInReverse(t *testing.T) {
	var j callLog
	run := func(_ context.Context, r cluster.Running) error {
		j.note("run", r.Image)
		if r.Status.Restarts == 0 {
			return errors.New("the first run fails")
		}
		return nil
	}

	addons := []cluster.Addon{
		attach("first", cluster.Attachment{Steps: []runner.Step{j.step("a"), {Name: "nothing"}}}),
		attach("second", cluster.Attachment{Steps: []runner.Step{j.step("b")}}),
	}
	simulate(t, cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Run: run, Addons: addons}}, func(s *simulation) {
		n := s.Node("n1")
		must(n.Pods.Put(s.ctx, "default/p", workload.Pod{Restart: workload.OnFailure}))(t)
		s.within(time.Second, "it finishes", func() bool { return s.pod(n, "default/p").Finished() })
		j.expect(t, "prepare a", "prepare b", "run ab", "prepare a", "prepare b", "run ab", "undo b 1", "undo a 1")
		must(n.Pods.Delete(s.ctx, "default/p"))(t)
		time.Sleep(time.Second)
		j.expect(t, "undo b 1", "undo a 1")
	})
}

func TestFailingStepKeepsThePodFromStarting(t *testing.T) {
	var tries atomic.Int32
	step := runner.Step{Name: "pull", Prepare: func(context.Context, *cluster.Running) error {
		switch tries.Add(1) {
		case 1:
			return errors.New("no such image")
		case 2:
			panic("a bug")
		}
		return nil
	}}

	cfg := cluster.Config{Addons: []cluster.Addon{attach("images", cluster.Attachment{Steps: []runner.Step{step}})}}
	simulate(t, cluster.LocalConfig{Nodes: 1, Node: cfg}, func(s *simulation) {
		n := s.Node("n1")
		must(n.Pods.Put(s.ctx, "default/p", workload.Pod{}))(t)
		for _, why := range []string{"pull: no such image", "pull: panic: a bug"} {
			s.within(time.Second, why, func() bool { return s.pod(n, "default/p").Status.Message == why })
			if len(s.runs()) > 0 {
				t.Fatal("it runs")
			}
		}
		s.within(time.Second, "it starts at the third try", func() bool { return s.pod(n, "default/p").Status.Ready })
	})
}

// As a mount in the pod's directory that is busy.
func TestFailingUndoKeepsTheDirectoryAcrossARestart(t *testing.T) {
	var busy atomic.Bool
	step := runner.Step{Name: "mount", Undo: func(context.Context, workload.Pod) error {
		if busy.Load() {
			return errors.New("busy")
		}
		return nil
	}}

	cfg := cluster.Config{Addons: []cluster.Addon{attach("mounts", cluster.Attachment{Steps: []runner.Step{step}})}}
	simulate(t, cluster.LocalConfig{Nodes: 1, Node: cfg}, func(s *simulation) {
		n := s.Node("n1")
		must(n.Pods.Put(s.ctx, "default/p", workload.Pod{}))(t)
		s.within(time.Second, "it is ready", func() bool { return s.pod(n, "default/p").Status.Ready })
		dir := s.runs()[0].Dir
		isThere := func() bool { _, err := os.Stat(dir); return err == nil }
		busy.Store(true)
		must(n.Pods.Delete(s.ctx, "default/p"))(t)
		time.Sleep(time.Second)
		if status := s.pod(n, "default/p").Status; status.Ready || !strings.HasSuffix(status.Message, "mount: busy") {
			t.Errorf("it has stopped; Ready is %v and its message %q", status.Ready, status.Message)
		}

		check(t, n.Close())
		check(t, must(s.Start("n1"))(t).WaitReady(s.ctx))
		time.Sleep(time.Second)
		if !isThere() {
			t.Fatal("the directory is removed although a step is not undone")
		}

		busy.Store(false)
		s.within(5*time.Second, "the directory goes", func() bool { return !isThere() })
	})
}

func TestPodIsFinishedOnlyOnceItsStepsAreUndone(t *testing.T) {
	var busy atomic.Bool
	step := runner.Step{Name: "mount", Undo: func(context.Context, workload.Pod) error {
		if busy.Load() {
			return errors.New("busy")
		}
		return nil
	}}

	cfg := cluster.Config{Addons: []cluster.Addon{attach("mounts", cluster.Attachment{Steps: []runner.Step{step}})}}
	cfg.Run = func(context.Context, cluster.Running) error { return nil }
	simulate(t, cluster.LocalConfig{Nodes: 1, Node: cfg}, func(s *simulation) {
		busy.Store(true)
		must(s.Node("n1").Pods.Put(s.ctx, "default/p", workload.Pod{Restart: workload.Never}))(t)
		time.Sleep(time.Second)
		check(t, s.Node("n1").Close())
		n := must(s.Start("n1"))(t)
		check(t, n.WaitReady(s.ctx))
		time.Sleep(time.Second)
		if s.pod(n, "default/p").Finished() {
			t.Error("it is finished")
		}

		busy.Store(false)
		s.within(5*time.Second, "it finishes", func() bool { return s.pod(n, "default/p").Finished() })
		if starts := s.startsByPod()["default/p"]; starts != 1 {
			t.Errorf("it ran %d times", starts)
		}
	})
}

// As a volume that only one node may have.
func TestStepIsUndoneBeforeThePodMoves(t *testing.T) {
	scale.Gate(t)

	var j callLog
	volume := cluster.Addon{Name: "volume", Open: func(n *cluster.Node) (cluster.Attachment, error) {
		return cluster.Attachment{Steps: []runner.Step{{
			Name:    "attach",
			Prepare: func(context.Context, *cluster.Running) error { j.note("attach", n.Name()); return nil },
			Undo: func(ctx context.Context, _ workload.Pod) error {
				time.Sleep(time.Second)
				j.note("detach", n.Name())
				return ctx.Err()
			},
		}}}, nil
	}}

	simulate(t, cluster.LocalConfig{Nodes: 4, Node: cluster.Config{Addons: []cluster.Addon{volume}}},
		func(s *simulation) {
			n := s.Node("n4")
			check(t, n.Cordon(s.ctx, "n4"))
			must(n.Pods.Put(s.ctx, "default/p", workload.Pod{}))(t)

			awaitMove := func(from string) (to string) {
				s.within(failover, "it is ready", func() bool {
					status := s.pod(n, "default/p").Status
					to = status.Node
					return status.Ready && to != from
				})
				return to
			}

			first := awaitMove("")
			check(t, n.Drain(s.ctx, first))
			second := awaitMove(first)

			// The pod has not said that it ends with the node, and does not detach.
			check(t, s.Node(second).Shutdown(s.ctx))
			third := awaitMove(second)
			j.expect(t, "attach "+first, "detach "+first, "attach "+second, "detach "+second, "attach "+third)
			check(t, s.Close())
			if !slices.Contains(j.lines, "detach "+third) {
				t.Error("the cluster is closed, and the step is not undone")
			}
		})
}

func TestPodsWaitForTheAddonsOfAllNodes(t *testing.T) {
	var stuck atomic.Bool
	dataPlane := cluster.Addon{Name: "plane", Open: func(n *cluster.Node) (cluster.Attachment, error) {
		return cluster.Attachment{WaitRevision: func(ctx context.Context, _ uint64) error {
			for n.Name() == "n2" && stuck.Load() && ctx.Err() == nil {
				time.Sleep(10 * time.Millisecond)
			}
			return ctx.Err()
		}}, nil
	}}

	simulate(t, cluster.LocalConfig{Node: cluster.Config{Addons: []cluster.Addon{dataPlane}}}, func(s *simulation) {
		stuck.Store(true)
		must(s.Node("n1").Pods.Put(s.ctx, "default/p", pinnedToN1(workload.Pod{})))(t)
		time.Sleep(time.Second)
		if len(s.runs()) > 0 {
			t.Error("it runs before the addon of n2 knows of it")
		}
		stuck.Store(false)
		s.within(time.Second, "it runs", func() bool { return len(s.runs()) == 1 })
	})
}

func TestAddonRunsReportsAndCloses(t *testing.T) {
	type stats struct{ Requests uint64 }
	var j callLog
	var runs atomic.Int32
	addons := []cluster.Addon{
		attach("first", cluster.Attachment{
			Stats: func() any { panic("a bug") },
			Close: func() error { j.note("close first"); return nil },
		}),
		attach("second", cluster.Attachment{
			Run: func(ctx context.Context) error {
				if runs.Add(1) == 1 {
					panic("a bug")
				}
				<-ctx.Done()
				time.Sleep(time.Second)
				j.note("run ends")
				return nil
			},
			Stats: func() any { return stats{7} },
			Close: func() error { j.note("close second"); return io.ErrShortWrite },
		}),
	}

	simulate(t, cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Addons: addons}}, func(s *simulation) {
		n, metrics := s.Node("n1"), httptest.NewRecorder()
		s.within(time.Second, "it is started again", func() bool { return runs.Load() == 2 })
		n.Handler().ServeHTTP(metrics, httptest.NewRequest(http.MethodGet, "/metrics", nil))

		got := n.Stats().Addons
		if got["first"] != nil || got["second"] != (stats{7}) ||
			!strings.Contains(metrics.Body.String(), "\ncluster_addon_second_requests_total 7\n") {
			t.Errorf("the stats are %v, and the metrics:\n%s", got, metrics.Body)
		}

		s.ignoreCloseError = true
		if !errors.Is(n.Close(), io.ErrShortWrite) {
			t.Error("the addon's error is not that of Close")
		}

		j.expect(t, "run ends", "close second", "close first")
	})
}

func TestAddonThatFailsToWaitHoldsPodsBack(t *testing.T) {
	var broken atomic.Bool
	plane := attach("plane", cluster.Attachment{WaitRevision: func(context.Context, uint64) error {
		if broken.Load() {
			panic("a bug")
		}
		return nil
	}})

	simulate(t, cluster.LocalConfig{Nodes: 1, Node: cluster.Config{Addons: []cluster.Addon{plane}}},
		func(s *simulation) {
			n := s.Node("n1")
			s.rollOut(n, "default/web", webSet(1, "old"))
			broken.Store(true)
			must(n.Sets.Delete(s.ctx, "default/web"))(t)
			must(n.Pods.Put(s.ctx, "default/p", workload.Pod{Image: "new"}))(t)
			runsOnly := func(image string) bool { runs := s.runs(); return len(runs) == 1 && runs[0].Image == image }
			time.Sleep(time.Second)
			if !runsOnly("old") {
				t.Error("a pod has started or stopped")
			}

			if !slices.ContainsFunc(n.Events(), func(e cluster.Event) bool {
				return strings.Contains(e.Message, "addon=plane error=panic: a bug")
			}) {
				t.Errorf("no event names the addon: %v", n.Events())
			}

			broken.Store(false)
			s.within(failover, "the pods change", func() bool { return runsOnly("new") })
		})
}

func TestSlowStepIsNamedInTheStatus(t *testing.T) {
	step := runner.Step{
		Name:    "pull",
		Prepare: func(context.Context, *cluster.Running) error { time.Sleep(3 * time.Second); return nil },
	}

	cfg := cluster.Config{Addons: []cluster.Addon{attach("images", cluster.Attachment{Steps: []runner.Step{step}})}}
	cfg.Probe = func(context.Context, cluster.Running) error { return errors.New("not yet") }
	simulate(t, cluster.LocalConfig{Nodes: 1, Node: cfg}, func(s *simulation) {
		must(s.Node("n1").Pods.Put(s.ctx, "default/p", workload.Pod{}))(t)
		for _, why := range []string{"it waits for: pull", "Readiness probe failed: not yet"} {
			s.within(5*time.Second, why, func() bool { return s.pod(s.Node("n1"), "default/p").Status.Message == why })
		}
	})
}

// An upgrade brings a broken addon, and is rolled back.
func TestShutdownKeepsADetachedPodThatCannotBePrepared(t *testing.T) {
	scale.Gate(t)

	var broken atomic.Bool
	var j callLog
	step := runner.Step{Name: "mount", Prepare: func(context.Context, *cluster.Running) error {
		if broken.Load() {
			return errors.New("broken")
		}
		return nil
	}}

	run := func(ctx context.Context, r cluster.Running) error {
		j.note("resumed", fmt.Sprint(r.Resumed))
		<-ctx.Done()
		if errors.Is(context.Cause(ctx), cluster.ErrNodeClosed) {
			return cluster.ErrDetached
		}
		j.note("stopped")
		return nil
	}

	cfg := cluster.Config{
		Run:    run,
		Addons: []cluster.Addon{attach("mounts", cluster.Attachment{Steps: []runner.Step{step}})},
	}
	simulate(t, cluster.LocalConfig{Nodes: 1, Node: cfg}, func(s *simulation) {
		s.rollOut(s.Node("n1"), "default/web", workload.Set{Replicas: 1})
		for _, isBroken := range []bool{true, false} {
			check(t, s.Node("n1").Shutdown(s.ctx))
			broken.Store(isBroken)
			check(t, must(s.Start("n1"))(t).WaitReady(s.ctx))
		}
		time.Sleep(time.Second)
		j.expect(t, "resumed false", "resumed true")
	})
}

func TestFailingAddonClosesTheOthers(t *testing.T) {
	leak.Check(t)
	var j callLog
	_, err := cluster.Open(cluster.Config{Name: "n1", Dir: t.TempDir(), Addons: []cluster.Addon{
		attach("first", cluster.Attachment{
			Run:   func(context.Context) error { j.note("run"); return nil },
			Close: func() error { j.note("close"); return nil },
		}),
		{Name: "second", Open: func(n *cluster.Node) (cluster.Attachment, error) {
			j.note(n.Stats().Name)
			return cluster.Attachment{}, io.ErrShortWrite
		}},
	}})

	if !errors.Is(err, io.ErrShortWrite) || !strings.Contains(err.Error(), "addon second") {
		t.Errorf("Open returns %v", err)
	}

	j.expect(t, "n1", "close")
}

func TestShutdownWithoutAMajorityWaitsForNoAddon(t *testing.T) {
	scale.Gate(t)

	waits := attach("waits", cluster.Attachment{
		Shutdown: func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() },
	})
	simulate(t, cluster.LocalConfig{Node: cluster.Config{Addons: []cluster.Addon{waits}}}, func(s *simulation) {
		check(t, errors.Join(s.Node("n2").Close(), s.Node("n3").Close()))
		began := time.Now()
		if err := s.Node("n1").Shutdown(s.ctx); err == nil || time.Since(began) > failover {
			t.Error(err, time.Since(began))
		}
	})
}
