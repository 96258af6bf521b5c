package loop

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/scheduler"
)

func TestPlansNothingBeforeSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &fakeCluster{}
		c.putNode("n1", 4)
		c.putPod("p", 1)
		p := scheduler.Pod{Namespace: "d", Name: "lost", Node: "n2"}
		c.pods.Put(p.Key(), p, 0)
		c.pods.Sync(0)

		runLoop(t, c.config(), func() {
			advanceTime(time.Hour)
			if c.bindCount() != 0 || len(c.evicted()) != 0 {
				t.Fatalf("%d binds and %v evicted before the nodes are synced", c.bindCount(), c.evicted())
			}

			c.putNode("n2", 0) // it is there after all
			c.nodes.Sync(0)
			advanceTime(time.Second)
			if c.nodeOf("p") != "n1" || len(c.evicted()) != 0 {
				t.Errorf("p is on %q, evicted %v", c.nodeOf("p"), c.evicted())
			}
		})
	})
}

func TestEndsWithItsInputs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &fakeCluster{}
		c.markSynced()

		boom := errors.New("boom")
		go func() {
			time.Sleep(time.Second)
			c.nodes.Close(boom)
		}()

		if err := Run(t.Context(), c.config()); !errors.Is(err, boom) {
			t.Errorf("Run: %v", err)
		}
	})
}

func TestConfig(t *testing.T) {
	err := Run(t.Context(), Config{Workers: -1, Batch: 1 << 20, ConfirmWithin: time.Nanosecond})
	if err == nil {
		t.Fatal("taken")
	}
	for _, field := range []string{"Nodes", "Pods", "Bind", "Workers", "Batch", "ConfirmWithin"} {
		if !strings.Contains(err.Error(), "loop.Config: "+field+":") {
			t.Errorf("%s is not named in %v", field, err)
		}
	}
}

// An invalid value is counted, and logged once per reason. The last valid value stays and the loop continues.
func TestInvalidValueIsLoggedAndCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &fakeCluster{}
		c.putNode("n", 4)
		c.putPod("p", 1)
		c.markSynced()
		var out bytes.Buffer
		cfg := c.config()
		cfg.Logger = slog.New(slog.NewTextHandler(&out, nil))
		var err error

		cfg.State, err = scheduler.New(scheduler.Config{})
		if err != nil {
			t.Fatal(err)
		}

		runLoop(t, cfg, func() {
			advanceTime(time.Second)
			said := func(object string, lines int, refused uint64) {
				t.Helper()
				advanceTime(time.Second)
				if n := strings.Count(out.String(), `object="`+object+`"`); n != lines {
					t.Errorf("%d lines about %s, want %d:\n%s", n, object, lines, out.String())
				}
				if got := cfg.State.Stats().Refused; got != refused {
					t.Errorf("%d refusals counted, want %d", got, refused)
				}
			}

			said("node n", 0, 0)
			c.putNode("n", -1)
			said("node n", 1, 1)
			c.putNode("n", -1) // the same again
			said("node n", 1, 2)
			c.putNode("n", -2)
			said("node n", 2, 3)
			c.putNode("n", 4)
			said("node n", 2, 3)
			c.putNode("n", -2) // it was good in between
			said("node n", 3, 4)
			c.nodes.Delete("n", 0)
			advanceTime(time.Second)
			c.putNode("n", -2)
			said("node n", 4, 5)
			c.putPod("q", -1)
			said("pod d/q", 1, 6)
			c.pods.Delete("d/q", 0)
			advanceTime(time.Second)
			c.putPod("q", -1)
			said("pod d/q", 2, 7)
			if !strings.Contains(out.String(), "level=WARN") || !strings.Contains(out.String(), "-1 is not between") {
				t.Errorf("lines do not say why:\n%s", out.String())
			}

			c.putNode("m", 9)
			c.putPod("r", 5)
			advanceTime(time.Second)
			if c.nodeOf("r") != "m" {
				t.Errorf("r is on %q after refusals", c.nodeOf("r"))
			}
		})
	})
}

// The loop continues while Pending blocks. Afterwards Pending gets the latest status of each pod, one call at a time,
// except for pods that were placed or deleted meanwhile.
func TestSlowPendingDoesNotBlockLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &fakeCluster{}
		c.putNode("n", 1)
		c.putPod("first", 9)
		c.markSynced()
		cfg := c.config()
		release := make(chan struct{})

		var told []string
		busy := false
		cfg.Pending = func(p scheduler.PodRef, why scheduler.Diagnosis) {
			if busy {
				t.Error("two calls at once")
			}
			busy = true
			told = append(told, p.Name+": "+why.String())
			<-release
			busy = false
		}

		cfg.Bind = func(ctx context.Context, b scheduler.Placement) error {
			if b.Pod.Name == "binding" {
				<-ctx.Done()
			}
			return c.doBind(ctx, b)
		}

		runLoop(t, cfg, func() {
			advanceTime(time.Second)
			c.putPod("stays", 8)
			c.putPod("placed", 4)
			c.putPod("binding", 3)
			c.putPod("deleted", 9)
			c.putPod("elsewhere", 9)
			advanceTime(time.Second)
			c.pods.Delete("d/deleted", 0)
			p, _ := c.pods.Get("d/elsewhere") // placed by another scheduler
			p.Node = "n"
			c.pods.Put(p.Key(), p, 0)
			c.putNode("m", 4)
			c.putNode("k", 3)
			advanceTime(time.Minute)
			c.putNode("o", 1)
			advanceTime(time.Second)
			p, _ = c.pods.Get("d/stays") // tried again, for a reason of its own
			p.Requests = scheduler.Resources{"cpu": 7}
			c.pods.Put(p.Key(), p, 0)
			advanceTime(time.Minute)
			if c.nodeOf("placed") != "m" {
				t.Errorf("placed is on %q while Pending is busy", c.nodeOf("placed"))
			}

			if got := strings.Join(told, "; "); got != "first: 0/1 nodes: 1 too small in cpu" {
				t.Fatalf("told %q while the first call is under way", got)
			}

			told = nil
			close(release)
			advanceTime(time.Second)
			if got := strings.Join(told, "; "); got != "stays: 0/4 nodes: 4 too small in cpu" {
				t.Errorf("told %q", got)
			}
		})
	})
}

// On shutdown, Run waits for a running call of Pending and starts no new one.
func TestRunWaitsForPending(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &fakeCluster{}
		c.putPod("a", 1)
		c.putPod("b", 1)
		c.markSynced()
		cfg := c.config()
		calls := 0
		release := make(chan struct{})
		cfg.Pending = func(scheduler.PodRef, scheduler.Diagnosis) { calls++; <-release }
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- Run(ctx, cfg) }()
		advanceTime(time.Second)
		cancel()
		advanceTime(time.Second)

		select {
		case <-ended:
			t.Error("Run left Pending behind")
		default:
		}

		close(release)
		if err := <-ended; err != nil || calls != 1 {
			t.Errorf("Run: %v after %d calls", err, calls)
		}
	})
}

// A pod deleted while pending is never bound. A pod that is deleted before Pods shows its binding, and then recreated,
// is treated as new.
func TestDeletedPodIsForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &fakeCluster{}
		c.putPod("a", 1)
		c.markSynced()

		runLoop(t, c.config(), func() {
			advanceTime(time.Second)
			c.pods.Delete("d/a", 0)
			advanceTime(time.Second)
			c.putNode("n", 1)
			advanceTime(time.Minute)
			if c.bindCount() != 0 {
				t.Errorf("%d binds of a pod that is gone", c.bindCount())
			}

			c.mu.Lock()
			c.hidden = true
			c.mu.Unlock()

			c.putPod("b", 1)
			advanceTime(time.Second)
			c.pods.Delete("d/b", 0)
			advanceTime(time.Second)
			c.putPod("b", 1)
			advanceTime(time.Second)
			if c.bindCount() != 2 {
				t.Errorf("%d binds of two pods of one name", c.bindCount())
			}
		})
	})
}

// Objects that are already in a State would never be deleted by the watches.
func TestStateMustBeNew(t *testing.T) {
	c := &fakeCluster{}
	cfg := c.config()

	cfg.State, _ = scheduler.New(scheduler.Config{})
	if err := cfg.State.SetNode(scheduler.Node{Name: "n"}); err != nil {
		t.Fatal(err)
	}

	var fault *clusterparts.FieldError
	if err := Run(t.Context(), cfg); !errors.As(err, &fault) || fault.Path != "State" {
		t.Errorf("Run: %v", err)
	}
}
