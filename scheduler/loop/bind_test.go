package loop

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/scheduler"
)

func TestFailedBindReleasesResources(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &fakeCluster{}
		fail := true
		c.bind = func(b scheduler.Placement) error {
			if fail && b.Pod.Name == "a" {
				return errRefused
			}
			return nil
		}

		c.putNode("n", 1)
		c.putPod("a", 1)
		c.markSynced()

		runLoop(t, c.config(), func() {
			advanceTime(50 * time.Millisecond)
			if c.bindCount() != 1 || c.nodeOf("a") != "" {
				t.Fatalf("%d binds, a on %q", c.bindCount(), c.nodeOf("a"))
			}

			c.putPod("b", 1) // a's resources are free again
			advanceTime(time.Millisecond)
			if c.nodeOf("b") != "n" {
				t.Errorf("b is on %q; the room of a failed bind was not given back", c.nodeOf("b"))
			}

			c.mu.Lock()
			fail = false
			c.mu.Unlock()

			advanceTime(time.Minute)
			if got := c.pendingReason("a"); got != "0/1 nodes: 1 too little cpu" {
				t.Errorf("a pends because of %q", got)
			}

			before := c.bindCount()
			c.pods.Delete("d/b", 0)
			advanceTime(time.Minute)
			if c.nodeOf("a") != "n" || c.bindCount() != before+1 {
				t.Errorf("a is on %q after %d binds", c.nodeOf("a"), c.bindCount()-before)
			}
		})
	})
}

// Each try of Bind for the pod a has the next result, and the last one repeats. The watch shows none of them.
func TestUnknownOutcomeKeepsItsRoom(t *testing.T) {
	errLost := errors.New("the response is lost")
	for _, results := range [][]error{{nil}, {errLost}, {errLost, errRefused}, {nil, ErrOutdated}} {
		synctest.Test(t, func(t *testing.T) {
			c := &gangCluster{}
			c.hidden = true
			c.bind = func(to scheduler.Placement) error {
				if to.Pod.Name != "a" || to.Node != "n" {
					t.Errorf("after %v, Bind gets %v", results, to)
				}
				return results[min(c.binds, len(results))-1]
			}
			c.putNode("n", 2)
			c.putPod("a", 2)
			c.markSynced()

			runLoop(t, c.config(), func() {
				advanceTime(time.Millisecond)
				c.putPod("b", 2)
				c.putNode("other", 0)
				advanceTime(time.Hour)
				if got := c.bindCount(); got < 300 || got > 400 {
					t.Errorf("after %v, %d calls in an hour", results, got)
				}
			})
		})
	}
}

func TestFailingBindBlocksNoOtherPod(t *testing.T) {
	for _, awaitPods := range []func(context.Context) error{nil, func(context.Context) error { return nil }} {
		synctest.Test(t, func(t *testing.T) {
			c := &gangCluster{}
			c.bind = func(to scheduler.Placement) error {
				if to.Pod.Name == "low" {
					return errors.New("timeout")
				}
				return nil
			}
			c.putNode("n", 5)
			c.putPod("low", 4)
			c.markSynced()

			cfg := c.config()
			cfg.Preempt, cfg.Batch, cfg.AwaitPods = scheduler.PreemptLower, 1, awaitPods
			runLoop(t, cfg, func() {
				advanceTime(time.Second)
				c.put(scheduler.Pod{Name: "small", Priority: 9}, 1)
				c.preempt()
				advanceTime(time.Minute)
				if c.nodeOf("small") != "n" || c.nodeOf("vip") != "n" || awaitPods != nil && len(c.evicted()) > 0 {
					t.Errorf("small is on %q and vip on %q, after %q", c.nodeOf("small"), c.nodeOf("vip"), c.evicted())
				}
			})
		})
	}
}

func TestUnconfirmedPodLeavesALostNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &fakeCluster{}
		c.bind = func(to scheduler.Placement) error {
			c.hidden = to.Node == "lost"
			return nil
		}
		c.putNode("lost", 1)
		c.putPod("a", 1)
		c.markSynced()

		runLoop(t, c.config(), func() {
			advanceTime(time.Second)
			c.putNode("n", 1)
			c.nodes.Delete("lost", 0)
			advanceTime(2 * time.Minute)
			if c.nodeOf("a") != "n" {
				t.Error("the pod stays pending")
			}
		})
	})
}

// The pods of missing nodes are left to the caller, and so is one that may be on such a node.
func TestUnconfirmedPodKeepsItsRoomOnANodeThatReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &fakeCluster{hidden: true}
		c.bind = func(to scheduler.Placement) error {
			if to.Pod.Name != "a" {
				t.Errorf("%s gets the room of a", to.Pod)
			}
			return nil
		}
		c.putNode("n", 1)
		c.putPod("a", 1)
		c.markSynced()

		cfg := c.config()
		cfg.LostAfter = Never
		runLoop(t, cfg, func() {
			advanceTime(time.Second)
			c.nodes.Delete("n", 0)
			advanceTime(2 * time.Minute)
			if c.bindCount() < 2 {
				t.Error("Bind is not repeated, so the caller would never see the pod on the missing node")
			}

			c.pods.Put("d/b", scheduler.Pod{
				Namespace: "d", Name: "b", Priority: 1, Requests: scheduler.Resources{"cpu": 1},
			}, 0)
			advanceTime(time.Second)
			c.putNode("n", 1)
			advanceTime(2 * time.Minute)
		})
	})
}

func TestBindingOutlastsAWatchThatIsBehind(t *testing.T) {
	for name, isReported := range map[string]bool{"reported late": true, "never reported": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				leak.Check(t)
				c := &fakeCluster{hidden: true}
				c.putNode("n", 1)
				c.putPod("a", 1)
				c.markSynced()

				cfg, caughtUp := c.config(), make(chan struct{})
				cfg.AwaitPods = func(context.Context) error { <-caughtUp; return nil }
				runLoop(t, cfg, func() {
					advanceTime(time.Second)
					c.putPod("b", 1)
					advanceTime(time.Hour)
					if c.bindCount() != 1 {
						t.Errorf("%d binds for the room of one pod", c.bindCount())
					}

					want := 2
					if isReported {
						want = 1
						p, _ := c.pods.Get("d/a")
						p.Node = "n"
						c.pods.Put(p.Key(), p, 0)
						advanceTime(0)
					}

					close(caughtUp)
					advanceTime(5 * time.Second)
					if c.bindCount() != want {
						t.Errorf("%d binds after the watch has caught up, want %d", c.bindCount(), want)
					}
				})
			})
		})
	}
}

func TestSlowBindDelaysNoOtherPod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &fakeCluster{}
		c.putNode("n", 10)
		c.putPod("slow", 1)
		c.markSynced()

		cfg := c.config()
		release := make(chan struct{})
		cfg.Bind = func(ctx context.Context, b scheduler.Placement) error {
			if b.Pod.Name == "slow" {
				<-release
			}
			return c.doBind(ctx, b)
		}

		runLoop(t, cfg, func() {
			advanceTime(time.Second)
			c.putPod("quick", 1)
			advanceTime(time.Second)
			if c.nodeOf("quick") != "n" {
				t.Error("a slow Bind held up another pod")
			}

			close(release)
			advanceTime(time.Second)
			if c.nodeOf("slow") != "n" {
				t.Error("the slow one was not bound")
			}
		})
	})
}

// TestWorkers: no more calls of Bind run at once than Workers.
func TestWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &fakeCluster{}
		c.putNode("n", 100)

		for i := range 20 {
			c.putPod(fmt.Sprint("p", i), 1)
		}

		c.markSynced()
		cfg := c.config()
		cfg.Workers = 3

		var mu sync.Mutex
		running, most := 0, 0
		cfg.Bind = func(ctx context.Context, b scheduler.Placement) error {
			mu.Lock()
			running++
			most = max(most, running)
			mu.Unlock()
			time.Sleep(time.Second)
			mu.Lock()
			running--
			mu.Unlock()
			return c.doBind(ctx, b)
		}

		runLoop(t, cfg, func() {
			advanceTime(10 * time.Second)
			if most != 3 || c.bindCount() != 20 {
				t.Errorf("%d calls at once, %d in all; want 3 and 20", most, c.bindCount())
			}
		})
	})
}

// If a Bind fails permanently, the rest of its gang does not block another gang.
func TestGangWithFailedBind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &fakeCluster{}
		var gangs watch.Set[scheduler.Gang]

		for i := range 2 {
			c.putNode(fmt.Sprint("n", i), 1)
		}

		gangs.Put("d/a", scheduler.Gang{Namespace: "d", Name: "a", Min: 2}, 0)
		for i := range 2 {
			p := scheduler.Pod{
				Namespace: "d",
				Name:      fmt.Sprint("a", i),
				Gang:      "a",
				Requests:  scheduler.Resources{"cpu": 1},
			}
			c.pods.Put(p.Key(), p, 0)
		}

		gangs.Sync(0)
		c.markSynced()

		failed := false
		c.bind = func(b scheduler.Placement) error {
			if b.Pod.Name == "a1" && !failed { // its node is being removed
				failed = true
				c.nodes.Delete(b.Node, 0)
				return errors.New("node is gone")
			}
			return nil
		}

		cfg := c.config()
		cfg.Gangs, cfg.Preempt = gangs.Watch, scheduler.PreemptLower
		runLoop(t, cfg, func() {
			advanceTime(time.Hour)
			if c.nodeOf("a0")+c.nodeOf("a1") != "" {
				t.Errorf("a0 on %q, a1 on %q: half a gang holds a node", c.nodeOf("a0"), c.nodeOf("a1"))
			}
		})
	})
}

// A claim gets its volume before its pod is bound. A failure to provide the volume is retried.
func TestProvide(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &fakeCluster{}
		var claims watch.Set[scheduler.Claim]
		var classes watch.Set[scheduler.StorageClass]
		classes.Put("local", scheduler.StorageClass{Name: "local", Late: true, Driver: "d"}, 0)
		claims.Put("d/x", scheduler.Claim{Namespace: "d", Name: "x", Class: "local"}, 0)
		classes.Sync(0)
		claims.Sync(0)
		c.putNode("n1", 2)

		for _, name := range []string{"a", "b"} {
			p := scheduler.Pod{
				Namespace: "d",
				Name:      name,
				Claims:    []string{"x"},
				Requests:  scheduler.Resources{"cpu": 1},
			}
			c.pods.Put(p.Key(), p, 0)
		}

		c.markSynced()
		cfg := c.config()
		cfg.Claims, cfg.StorageClasses = claims.Watch, classes.Watch

		var told []scheduler.VolumeChoice
		var mu sync.Mutex
		cfg.Provide = func(_ context.Context, chosen []scheduler.VolumeChoice) error {
			mu.Lock()
			defer mu.Unlock()
			told = append(told, chosen...)
			if len(told) < 3 {
				return errors.New("no luck")
			}
			return nil
		}

		runLoop(t, cfg, func() {
			advanceTime(time.Minute)
			want := scheduler.VolumeChoice{Claim: "d/x", Node: "n1"}
			other := slices.ContainsFunc(told, func(c scheduler.VolumeChoice) bool { return c != want })
			if len(told) < 3 || len(told) > 4 || other || c.nodeOf("a") != "n1" || c.nodeOf("b") != "n1" {
				t.Errorf("told %+v, a on %q, b on %q", told, c.nodeOf("a"), c.nodeOf("b"))
			}
		})
	})
}

func TestPodWaitsForTheFirstClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &fakeCluster{}
		var claims watch.Set[scheduler.Claim]
		var volumes watch.Set[scheduler.Volume]
		volumes.Put("v", scheduler.Volume{Name: "v", Claim: "d/x"}, 0)
		volumes.Sync(0)
		claims.Sync(0)
		c.putNode("n1", 2)
		c.pods.Put("d/a", scheduler.Pod{Namespace: "d", Name: "a", Claims: []string{"x"}}, 0)
		c.markSynced()
		cfg := c.config()
		cfg.Claims, cfg.Volumes = claims.Watch, volumes.Watch

		runLoop(t, cfg, func() {
			advanceTime(time.Minute)
			if node := c.nodeOf("a"); node != "" {
				t.Errorf("bound to %s without its claim", node)
			}

			claims.Put("d/x", scheduler.Claim{Namespace: "d", Name: "x", Volume: "v"}, 0)
			advanceTime(time.Minute)
			if c.nodeOf("a") != "n1" {
				t.Error("not bound although its claim exists")
			}
		})
	})
}
