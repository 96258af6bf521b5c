package loop

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/scheduler"
)

// delayWatch delivers each event a minute after its time, and skips none. Only the first snapshot is on time.
func delayWatch[T any](source clusterparts.Watch[T]) clusterparts.Watch[T] {
	type delayed struct {
		event clusterparts.Event[T]
		err   error
		at    time.Time
	}

	var delay time.Duration
	return func(ctx context.Context) iter.Seq2[clusterparts.Event[T], error] {
		return func(yield func(clusterparts.Event[T], error) bool) {
			ctx, cancel := context.WithCancel(ctx)
			events := make(chan delayed, 1000)
			defer func() {
				cancel()
				for range events {
				}
			}()
			go func() {
				defer close(events)
				for ev, err := range source(ctx) {
					events <- delayed{ev, err, time.Now()}
				}
			}()

			for d := range events {
				select {
				case <-time.After(time.Until(d.at.Add(delay))):
				case <-ctx.Done():
					d.err = ctx.Err()
				}
				if !yield(d.event, d.err) || d.err != nil {
					return
				}
				if d.event.Op == clusterparts.Synced {
					delay = time.Minute
				}
			}
		}
	}
}

// bindIfPending is the simplest Bind: it writes unless the pod has a node. It fails the test if the node is full.
func (c *gangCluster) bindIfPending(t *testing.T, to scheduler.Placement) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	p, found := c.pods.Get(to.Pod.String())
	if !found {
		return errors.New("not found")
	}
	if p.Node != "" {
		return nil
	}

	for _, other := range []string{"a", "vip"} {
		if c.nodeOf(other) == to.Node {
			t.Errorf("%s is bound to the node that %s fills", to.Pod, other)
		}
	}
	p.Node = to.Node
	c.pods.Put(p.Key(), p, 0)
	return nil
}

// The pod a is pending again in the store, and a call binds it. The watch has yet to show that it has left.
func TestBindingOfAReusedNameKeepsItsRoom(t *testing.T) {
	for _, isDeleted := range []bool{false, true} {
		for _, firstCallTakes := range []time.Duration{0, 2 * time.Second} {
			t.Run(fmt.Sprint("deleted ", isDeleted, ", first call ", firstCallTakes), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := &gangCluster{}
					c.putNode("n", 4)
					c.put(scheduler.Pod{Name: "a"}, 4)
					c.markSynced()

					bind := func(_ context.Context, to scheduler.Placement) error {
						time.Sleep(firstCallTakes)
						return c.bindIfPending(t, to)
					}
					runLoop(t, Config{Nodes: c.nodes.Watch, Pods: delayWatch(c.pods.Watch), Bind: bind}, func() {
						advanceTime(time.Second / 2)
						c.put(scheduler.Pod{Name: "vip", Priority: 9}, 4)
						advanceTime(time.Second / 2)
						if isDeleted {
							c.pods.Delete("d/a", 0)
							advanceTime(time.Second / 2)
						}
						c.put(scheduler.Pod{Name: "a"}, 4)
						advanceTime(10 * time.Minute)

						c.pods.Delete("d/a", 0)
						advanceTime(10 * time.Minute)
						if c.nodeOf("vip") != "n" {
							t.Error("the room stays taken")
						}
					})
				})
			})
		}
	}
}

// Bind stores the pod a and never says so. Evict only marks it, so it keeps its room until it is deleted.
func TestEvictedPodInDoubtKeepsItsRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &gangCluster{}
		c.putNode("n", 4)
		c.put(scheduler.Pod{Name: "a"}, 4)
		c.markSynced()

		cfg := Config{Nodes: c.nodes.Watch, Pods: delayWatch(c.pods.Watch), Preempt: scheduler.PreemptLower}
		storesAt := time.Now().Add(50 * time.Second)
		cfg.Bind = func(_ context.Context, to scheduler.Placement) error {
			if to.Pod.Name != "a" {
				return c.bindIfPending(t, to)
			}
			if time.Now().After(storesAt) {
				_ = c.bindIfPending(t, to)
			}
			return errors.New("timeout")
		}
		cfg.Evict = func(context.Context, scheduler.PodRef, string) error {
			c.put(scheduler.Pod{Name: "a", Node: c.nodeOf("a"), Terminating: true}, 4)
			return nil
		}

		runLoop(t, cfg, func() {
			advanceTime(5 * time.Second)
			c.preempt()
			advanceTime(10 * time.Minute)
			c.pods.Delete("d/a", 0)
			advanceTime(10 * time.Minute)
			if c.nodeOf("vip") != "n" {
				t.Error("the room stays taken")
			}
		})
	})
}

func TestVolumeOfADeletedPodOutlastsALateWatch(t *testing.T) {
	for _, result := range []error{nil, errors.New("timeout")} {
		synctest.Test(t, func(t *testing.T) {
			var volumes watch.Set[scheduler.Volume]
			volumes.Put("v", scheduler.Volume{Name: "v", Class: "local"}, 0)
			volumes.Sync(0)

			c := &gangCluster{}
			c.putNode("n", 4)
			c.put(scheduler.Pod{Name: "a", Claims: []string{"a"}}, 1)
			c.markSynced()

			cfg := c.config()
			cfg.Volumes = delayWatch(volumes.Watch)
			cfg.StorageClasses = clusterparts.Of(scheduler.StorageClass.Key,
				scheduler.StorageClass{Name: "local", Late: true})
			cfg.Claims = clusterparts.Of(scheduler.Claim.Key,
				scheduler.Claim{Namespace: "d", Name: "a", Class: "local"},
				scheduler.Claim{Namespace: "d", Name: "b", Class: "local"})
			cfg.Provide = func(_ context.Context, choices []scheduler.VolumeChoice) error {
				if choices[0].Claim != "d/a" {
					t.Errorf("after %v, %s is offered the volume of d/a", result, choices[0].Claim)
					return nil
				}
				volumes.Put("v", scheduler.Volume{Name: "v", Class: "local", Claim: "d/a"}, 0)
				return result
			}

			runLoop(t, cfg, func() {
				advanceTime(time.Second)
				c.pods.Delete("d/a", 0)
				c.put(scheduler.Pod{Name: "b", Claims: []string{"b"}}, 1)
				advanceTime(10 * time.Minute)
			})
		})
	}
}

// Each evicted pod gets another node at once. If it is ready there, the budget stays as it is, and nobody writes it.
func TestDrainGoesOnWithAnUnchangedBudget(t *testing.T) {
	for becomesReady, want := range map[bool]int{true: 3, false: 1} {
		synctest.Test(t, func(t *testing.T) {
			c := &gangCluster{}
			drain := scheduler.Taint{Key: "node.kubernetes.io/unschedulable", Effect: scheduler.NoExecute}
			c.nodes.Put("n", scheduler.Node{Name: "n", Taints: []scheduler.Taint{drain}}, 0)
			c.putNode("spare", 3)
			for i := range 3 {
				c.put(scheduler.Pod{Name: fmt.Sprint("p", i), Node: "n"}, 1)
			}
			c.allow(1)

			cfg := c.syncedConfig()
			cfg.Budgets = delayWatch(c.budgets.Watch)
			runLoop(t, cfg, func() {
				advanceTime(9 * time.Second)
				if got := c.evicted(); len(got) != 1 {
					t.Errorf("evicted %q while the budget may lag", got)
				}
				if !becomesReady {
					c.allow(0)
				}

				advanceTime(10 * time.Minute)
				if got := c.evicted(); len(got) != want {
					t.Errorf("evicted %q, want %d pods", got, want)
				}
			})
		})
	}
}

// Only one successor has room, so only one more pod may go. The loop lists the budget again on the way.
func TestBudgetThatNobodyWritesEmptiesNoNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &gangCluster{}
		drain := scheduler.Taint{Key: "node.kubernetes.io/unschedulable", Effect: scheduler.NoExecute}
		c.nodes.Put("n", scheduler.Node{Name: "n", Taints: []scheduler.Taint{drain}}, 0)
		c.putNode("spare", 1)
		for i := range 10 {
			c.put(scheduler.Pod{Name: fmt.Sprint("p", i), Node: "n"}, 1)
		}
		c.allow(2)

		runLoop(t, c.syncedConfig(), func() {
			advanceTime(10 * time.Minute)
			if got := c.evicted(); len(got) != 3 {
				t.Errorf("evicted %q, want 3 pods", got)
			}
		})
	})
}

// The budget comes to allow one eviction while the first one is under way, and does not show that one.
func TestBudgetThatChangesDuringACallStaysCharged(t *testing.T) {
	for name, prepare := range map[string]func(*gangCluster){
		"it is new": func(c *gangCluster) { c.budgets.Delete("d/b", 0) },
		"it falls":  func(*gangCluster) {},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newBudgetCluster()
			prepare(c)
			c.preempt()
			c.run(t, func(e Eviction) error {
				time.Sleep(2 * time.Second)
				return e.Check()
			}, func() {
				c.allow(1)
				advanceTime(time.Second)
				c.allow(1)
				c.put(scheduler.Pod{Name: "second", Priority: 9}, 4)
				advanceTime(5 * time.Second)
				if got := c.evicted(); len(got) != 1 {
					t.Errorf("%s: evicted %q, want one pod", name, got)
				}
			})
		})
	}
}
