package loop

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/scheduler"
)

// A pod preempts pods of lower priority, which are placed again once there is room.
func TestPreempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &fakeCluster{}
		c.putNode("n1", 2)
		c.putPod("old", 2)
		c.markSynced()

		cfg := c.config()
		cfg.Preempt = scheduler.PreemptLower
		runLoop(t, cfg, func() {
			advanceTime(time.Second)
			vip := scheduler.Pod{Namespace: "d", Name: "vip", Priority: 5, Requests: scheduler.Resources{"cpu": 1}}
			c.pods.Put(vip.Key(), vip, 0)
			advanceTime(time.Second)

			got := c.evicted()
			if len(got) != 1 || got[0] != "old: d/vip needs its place" || c.nodeOf("vip") != "n1" ||
				c.nodeOf("old") != "" {
				t.Errorf("evicted %q, vip on %q, old on %q", got, c.nodeOf("vip"), c.nodeOf("old"))
			}

			c.pods.Delete("d/vip", 0)
			advanceTime(time.Minute)
			if c.nodeOf("old") != "n1" || len(c.evicted()) != 1 {
				t.Errorf("old is on %q, evicted %q", c.nodeOf("old"), c.evicted())
			}
		})
	})
}

// A taint evicts a pod when its toleration expires. Budgets, quotas and gangs are watched.
func TestTaintEvicts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &fakeCluster{}
		var quotas watch.Set[scheduler.Quota]
		c.putNode("n1", 2)
		minute := int64(60)
		p := scheduler.Pod{
			Namespace:   "d",
			Name:        "a",
			Tolerations: []scheduler.Toleration{{Key: "down", Operator: scheduler.OpExists, Seconds: &minute}},
		}

		c.pods.Put(p.Key(), p, 0)
		c.markSynced()

		cfg := c.config()
		cfg.Quotas = quotas.Watch
		runLoop(t, cfg, func() {
			advanceTime(time.Second)
			if c.bindCount() != 0 {
				t.Error("bound before the quotas are known")
			}

			quotas.Put("d/q", scheduler.Quota{Namespace: "d", Name: "q", Hard: scheduler.Resources{"pods": 0}}, 0)
			quotas.Sync(0)
			advanceTime(time.Minute)
			if c.pendingReason("a") != "0/1 nodes: 1 quota of pods used up" {
				t.Errorf("a pends because of %q", c.pendingReason("a"))
			}

			quotas.Delete("d/q", 0)
			advanceTime(time.Minute)
			if c.nodeOf("a") != "n1" {
				t.Fatalf("a is on %q", c.nodeOf("a"))
			}

			c.nodes.Put("n1", scheduler.Node{
				Name:   "n1",
				Taints: []scheduler.Taint{{Key: "down", Effect: scheduler.NoExecute, Added: time.Now()}},
			}, 0)
			c.putNode("n2", 1)
			advanceTime(59 * time.Second)
			if len(c.evicted()) != 0 {
				t.Errorf("evicted early: %q", c.evicted())
			}

			advanceTime(2 * time.Second)
			got := c.evicted()
			if len(got) != 1 || got[0] != "a: node n1 has a taint that it does not tolerate" || c.nodeOf("a") == "" {
				t.Errorf("evicted %q, a on %q", got, c.nodeOf("a"))
			}
		})
	})
}

func TestLostNodeEvicts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &fakeCluster{}
		c.putNode("n1", 2)
		c.putNode("n2", 2)

		for _, p := range []string{"a", "b", "c"} {
			c.putPod(p, 1)
		}

		c.markSynced()
		cfg := c.config()
		cfg.Evict = func(ctx context.Context, ref scheduler.PodRef, why string) error {
			if ref.Name == "b" {
				time.Sleep(500 * time.Millisecond) // other changes must not restart the timer
			}
			return c.doEvict(ctx, ref, why)
		}

		runLoop(t, cfg, func() {
			advanceTime(time.Second)
			if a, b := c.nodeOf("a"), c.nodeOf("b"); a != "n1" || b != "n1" || c.nodeOf("c") != "n2" {
				t.Fatalf("a on %s, b on %s, c on %s", a, b, c.nodeOf("c"))
			}

			c.nodes.Delete("n1", 0)
			advanceTime(39 * time.Second)
			if got := c.evicted(); len(got) > 0 {
				t.Errorf("evicted %q while the node may come back", got)
			}

			advanceTime(2 * time.Second)
			got := strings.Join(c.evicted(), "; ")
			if got != "a: node n1 is gone; b: node n1 is gone" && got != "b: node n1 is gone; a: node n1 is gone" {
				t.Errorf("evicted %q", got)
			}

			n2 := 0
			for _, p := range []string{"a", "b"} {
				if c.nodeOf(p) == "n2" {
					n2++
				}
			}

			if n2 != 1 {
				t.Errorf("%d of the two evicted are on n2, which has room for one", n2)
			}

			c.putNode("n3", 1)
			advanceTime(20 * time.Second)
			if c.nodeOf("a") == "" || c.nodeOf("b") == "" {
				t.Errorf("a on %q, b on %q", c.nodeOf("a"), c.nodeOf("b"))
			}
			if len(c.evicted()) != 2 {
				t.Errorf("evicted again: %v", c.evicted())
			}
		})
	})
}

// kubectl does not record when it added a taint, so the time counts from when the taint was first seen.
func TestTaintWithoutTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &fakeCluster{}
		c.putNode("n1", 2)
		minute := int64(60)
		p := scheduler.Pod{
			Namespace:   "d",
			Name:        "a",
			Tolerations: []scheduler.Toleration{{Key: "down", Operator: scheduler.OpExists, Seconds: &minute}},
		}

		c.pods.Put(p.Key(), p, 0)
		c.markSynced()
		runLoop(t, c.config(), func() {
			advanceTime(time.Second)
			for range 2 { // the watch delivers the node twice
				c.nodes.Put("n1", scheduler.Node{
					Name:   "n1",
					Taints: []scheduler.Taint{{Key: "down", Effect: scheduler.NoExecute}},
				}, 0)
				advanceTime(29 * time.Second)
				if got := c.evicted(); len(got) > 0 {
					t.Fatalf("evicted %q too early", got)
				}
			}

			advanceTime(3 * time.Second)
			if len(c.evicted()) != 1 {
				t.Errorf("evicted %q after a minute", c.evicted())
			}
		})
	})
}

// If a victim does not terminate, the preemptor tries another node after a while. A pod that found no victims is
// retried when that changes.
func TestVictimsThatStay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &fakeCluster{}
		for _, n := range []string{"1", "2"} {
			c.putNode("n"+n, 2)
			p := scheduler.Pod{Namespace: "d", Name: "old" + n, Node: "n" + n, Requests: scheduler.Resources{"cpu": 2}}
			c.pods.Put(p.Key(), p, 0)
		}

		c.putNode("n3", 4)
		for name, priority := range map[string]int32{"top": 9, "low": 0} {
			p := scheduler.Pod{
				Namespace: "d",
				Name:      name,
				Node:      "n3",
				Priority:  priority,
				Requests:  scheduler.Resources{"cpu": 2},
			}
			c.pods.Put(p.Key(), p, 0)
		}

		c.markSynced()
		cfg := c.config()
		cfg.Preempt = scheduler.PreemptLower
		cfg.Evict = func(_ context.Context, ref scheduler.PodRef, _ string) error {
			p, _ := c.pods.Get(ref.String())
			p.Terminating = true
			if p.Name == "old1" {
				c.pods.Put(p.Key(), p, 0) // hangs
			} else {
				c.pods.Delete(p.Key(), 0)
			}
			return nil
		}

		runLoop(t, cfg, func() {
			advanceTime(time.Second)
			for name, cpu := range map[string]int64{"vip": 1, "big": 4} {
				p := scheduler.Pod{Namespace: "d", Name: name, Priority: 5, Requests: scheduler.Resources{"cpu": cpu}}
				c.pods.Put(p.Key(), p, 0)
			}

			advanceTime(time.Hour)
			if c.nodeOf("vip") != "n2" {
				t.Errorf("vip is on %q", c.nodeOf("vip"))
			}

			c.pods.Delete("d/top", 0)
			advanceTime(time.Minute)
			if c.nodeOf("big") != "n3" {
				t.Errorf("big is on %q, though it could have had low evicted", c.nodeOf("big"))
			}
		})
	})
}

// While Evict refuses, a victim stays marked in the State, also over an update. The victim is spared once its preemptor
// has gone.
func TestRefusedVictim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &fakeCluster{}
		c.putNode("n1", 2)
		old := scheduler.Pod{Namespace: "d", Name: "old", Node: "n1", Requests: scheduler.Resources{"cpu": 2}}
		c.pods.Put(old.Key(), old, 0)
		c.markSynced()

		state, err := scheduler.New(scheduler.Config{})
		if err != nil {
			t.Fatal(err)
		}

		var isAllowed atomic.Bool
		cfg := c.config()
		cfg.State, cfg.Preempt = state, scheduler.PreemptLower
		cfg.Evict = func(ctx context.Context, ref scheduler.PodRef, why string) error {
			if !isAllowed.Load() {
				return errors.New("the budget is exhausted")
			}
			return c.doEvict(ctx, ref, why)
		}

		runLoop(t, cfg, func() {
			vip := scheduler.Pod{Namespace: "d", Name: "vip", Priority: 5, Requests: scheduler.Resources{"cpu": 1}}
			c.pods.Put(vip.Key(), vip, 0)
			advanceTime(5 * time.Second)

			old.Labels = map[string]string{"changed": "yes"}
			c.pods.Put(old.Key(), old, 0)
			synctest.Wait()
			if p, _ := state.Pod(old.Ref()); !p.Terminating || len(p.Labels) != 1 {
				t.Errorf("after an update, the victim is %+v", p)
			}

			c.pods.Delete(vip.Key(), 0)
			advanceTime(5 * time.Second)
			isAllowed.Store(true)
			advanceTime(time.Minute)
			if p, _ := state.Pod(old.Ref()); p.Terminating || len(c.evicted()) > 0 {
				t.Errorf("without a preemptor, evicted %q, and the victim is %+v", c.evicted(), p)
			}

			c.pods.Put(vip.Key(), vip, 0)
			advanceTime(5 * time.Second)
			if c.nodeOf("vip") != "n1" {
				t.Errorf("a new preemptor is on %q", c.nodeOf("vip"))
			}
		})
	})
}

func TestPreemptorFindsAnotherVictimIfThePriorityOfTheFirstHasRisen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, cpu := &fakeCluster{}, scheduler.Resources{"cpu": 1}
		for priority, node := range []string{"n1", "n2"} {
			c.putNode(node, 1)
			p := scheduler.Pod{Namespace: "d", Name: "on-" + node, Node: node, Priority: int32(priority), Requests: cpu}
			c.pods.Put(p.Key(), p, 0)
		}
		c.markSynced()

		cfg := c.config()
		cfg.Preempt = scheduler.PreemptLower
		cfg.Evict = func(ctx context.Context, ref scheduler.PodRef, why string) error {
			p, _ := c.pods.Get(ref.String())
			if p.Node != "n1" {
				return c.doEvict(ctx, ref, why)
			}

			p.Priority = 9
			c.pods.Put(p.Key(), p, 0)
			return errors.New("it has become protected")
		}

		runLoop(t, cfg, func() {
			c.pods.Put("d/vip", scheduler.Pod{Namespace: "d", Name: "vip", Priority: 5, Requests: cpu}, 0)
			advanceTime(10 * time.Second)
			if c.nodeOf("vip") != "n2" || c.nodeOf("on-n1") != "n1" {
				t.Errorf("vip is on %q, after evicting %q", c.nodeOf("vip"), c.evicted())
			}
		})
	})
}

// A pod can become a victim while its own Bind is under way.
func TestPreemptsAPodThatIsBeingBound(t *testing.T) {
	vip := scheduler.Pod{Namespace: "d", Name: "vip", Priority: 5, Requests: scheduler.Resources{"cpu": 1}}

	for outcome, wantEvictions := range map[string]int{"bound": 1, "updated": 1, "refused": 0, "unconfirmed": 1} {
		t.Run(outcome, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &fakeCluster{}
				c.putNode("n1", 2)
				c.putPod("old", 2)
				c.markSynced()

				var hasBegun atomic.Bool
				cfg := c.config()
				cfg.Preempt, cfg.ConfirmWithin = scheduler.PreemptLower, time.Second
				cfg.Bind = func(ctx context.Context, to scheduler.Placement) error {
					if hasBegun.Swap(true) {
						return c.doBind(ctx, to)
					}

					c.pods.Put(vip.Key(), vip, 0)
					time.Sleep(100 * time.Millisecond)

					switch outcome {
					case "refused":
						return errRefused
					case "unconfirmed":
						return nil
					case "updated":
						c.putPod("old", 2)
						time.Sleep(100 * time.Millisecond)
					}
					return c.doBind(ctx, to)
				}

				runLoop(t, cfg, func() {
					advanceTime(3 * time.Second)
					if c.nodeOf("vip") != "n1" {
						t.Errorf("vip waits, and old is on %q", c.nodeOf("old"))
					}

					c.pods.Delete("d/vip", 0)
					advanceTime(time.Minute)
					if c.nodeOf("old") != "n1" || len(c.evicted()) != wantEvictions {
						t.Errorf("old is on %q, evicted %q", c.nodeOf("old"), c.evicted())
					}
				})
			})
		})
	}
}

func TestVictimIsSparedIfItsPreemptorCannotStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c fakeCluster
		c.putNode("a", 8)
		c.putPod("victim", 8)
		c.markSynced()

		cfg, allowedAt := c.config(), time.Now().Add(time.Minute)
		cfg.Preempt = scheduler.PreemptLower
		cfg.Evict = func(ctx context.Context, ref scheduler.PodRef, why string) error {
			if time.Now().Before(allowedAt) {
				return errors.New("a budget forbids it")
			}
			return c.doEvict(ctx, ref, why)
		}

		runLoop(t, cfg, func() {
			advanceTime(time.Second)
			urgent, _ := c.pods.Get("d/victim")
			urgent.Name, urgent.Node, urgent.Priority = "urgent", "", 1
			c.pods.Put(urgent.Key(), urgent, 0)
			advanceTime(time.Second)

			c.putNode("a", 7)
			advanceTime(2 * time.Minute)
			if evicted := c.evicted(); len(evicted) > 0 {
				t.Errorf("evicted: %v", evicted)
			}
		})
	})
}

// A gang is planned at its highest priority, so its lesser member takes the room of a pod that outranks it.
func TestPreemptsAMemberOfTheSamePlan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &fakeCluster{}
		c.putNode("n1", 1)
		c.putNode("n2", 1)
		var gangs watch.Set[scheduler.Gang]
		gangs.Put("d/g", scheduler.Gang{Namespace: "d", Name: "g", Min: 1}, 0)
		gangs.Sync(0)

		for _, p := range []scheduler.Pod{
			{Name: "g0", Gang: "g", Priority: 9}, {Name: "g1", Gang: "g", Priority: 1}, {Name: "job", Priority: 5},
		} {
			p.Namespace, p.Requests = "d", scheduler.Resources{"cpu": 1}
			c.pods.Put(p.Key(), p, 0)
		}
		c.markSynced()

		cfg := c.config()
		cfg.Preempt, cfg.Gangs = scheduler.PreemptLower, gangs.Watch
		runLoop(t, cfg, func() {
			advanceTime(time.Hour)
			if c.nodeOf("job") == "" || len(c.evicted()) != 1 {
				t.Errorf("job is on %q, evicted %q", c.nodeOf("job"), c.evicted())
			}
		})
	})
}
