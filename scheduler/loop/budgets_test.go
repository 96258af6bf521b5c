package loop

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

func (c *gangCluster) allow(n int) {
	all := new(clusterparts.Selector)
	c.budgets.Put("d/b", scheduler.Budget{Namespace: "d", Name: "b", Selector: all, Allowed: int32(n)}, 0)
}

// newBudgetCluster has three full nodes, and a budget that lets two of their pods go.
func newBudgetCluster() *gangCluster {
	c := &gangCluster{}
	for _, n := range []string{"1", "2", "3"} {
		c.putNode("n"+n, 4)
		c.put(scheduler.Pod{Name: "low" + n, Node: "n" + n}, 4)
	}
	c.allow(2)
	return c
}

func TestBudgetUpdateOvertakesEvictions(t *testing.T) {
	for name, test := range map[string]struct{ call, lag time.Duration }{
		"Evict is slow":       {100 * time.Millisecond, time.Millisecond},
		"the budget lags":     {0, 100 * time.Millisecond},
		"the budget lags far": {0, 30 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newBudgetCluster()
				c.run(t, func(Eviction) error {
					time.Sleep(test.call)
					left := max(1-len(c.evicted()), 0)
					time.AfterFunc(test.lag, func() { c.allow(left) })
					return nil
				}, func() {
					for i := range 3 {
						c.put(scheduler.Pod{Name: fmt.Sprint("vip", i), Priority: 9}, 4)
						advanceTime(60 * time.Millisecond)
					}
				})

				if got := c.evicted(); len(got) != 2 {
					t.Errorf("evicted %q, want 2 pods", got)
				}
			})
		})
	}
}

func TestChargeEndsOnceTheBudgetReflectsIt(t *testing.T) {
	for name, test := range map[string]struct {
		allowed int
		within  time.Duration
	}{
		"it falls":                         {1, time.Second},
		"its fall and recovery are merged": {2, 11 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newBudgetCluster()
				c.preempt()
				c.run(t, func(Eviction) error { return nil }, func() {
					c.allow(test.allowed)
					c.put(scheduler.Pod{Name: "second", Priority: 9}, 4)
					c.put(scheduler.Pod{Name: "third", Priority: 9}, 4)
					advanceTime(test.within)

					if got := c.evicted(); len(got) != 1+test.allowed {
						t.Errorf("evicted %q, want %d pods", got, 1+test.allowed)
					}
				})
			})
		})
	}
}

// The first victim may be gone, and neither watch shows that. Its preemptor leaves, and another one comes.
func TestUnknownEvictionKeepsItsBudget(t *testing.T) {
	for _, result := range []error{nil, errors.New("timeout")} {
		synctest.Test(t, func(t *testing.T) {
			c := newBudgetCluster()
			c.allow(1)
			c.preempt()
			cfg := c.syncedConfig()
			cfg.Evict = func(_ context.Context, pod scheduler.PodRef, _ string) error {
				if pod.Name != "low1" {
					t.Errorf("after %v, %s is evicted too", result, pod)
				}
				return result
			}

			runLoop(t, cfg, func() {
				advanceTime(time.Second)
				c.allow(1)
				c.pods.Delete("d/vip", 0)
				other := clusterparts.Labels{clusterparts.LabelHostname: "n2"}
				c.put(scheduler.Pod{Name: "second", Priority: 9, NodeSelector: other}, 4)
				advanceTime(time.Hour)
			})
		})
	}
}

func TestOnlyADrainWaitsForBudgets(t *testing.T) {
	drain := scheduler.Taint{Key: "node.kubernetes.io/unschedulable", Effect: scheduler.NoExecute}
	other := scheduler.Taint{Key: "other", Effect: scheduler.NoExecute}
	for reason, taints := range map[Reason][]scheduler.Taint{Drained: {drain}, Tainted: {drain, other}, NodeLost: nil} {
		synctest.Test(t, func(t *testing.T) {
			c := &gangCluster{}
			for i := range 3 {
				c.put(scheduler.Pod{Name: fmt.Sprint("p", i), Node: "n"}, 1)
			}
			if taints != nil {
				c.nodes.Put("n", scheduler.Node{Name: "n", Taints: taints}, 0)
			}
			c.allow(1)

			var log bytes.Buffer
			cfg := c.syncedConfig()
			cfg.Logger, cfg.Evict = slog.New(slog.NewTextHandler(&log, nil)), nil
			cfg.CommitEviction = func(ctx context.Context, e Eviction) error {
				if e.Reason != reason {
					t.Errorf("the reason is %s, want %s", e.Reason, reason)
				}
				return c.doEvict(ctx, e.Pod, e.Why)
			}

			runLoop(t, cfg, func() {
				for want := 1; want <= 3; want++ {
					advanceTime(time.Minute)
					if got := len(c.evicted()); reason == Drained && got != want || reason != Drained && got != 3 {
						t.Errorf("%s: %d evictions after %d minutes", reason, got, want)
					}
					c.allow(0)
					advanceTime(time.Minute)
					c.allow(1)
				}
			})
			if strings.Contains(log.String(), "drain waits") != (reason == Drained) {
				t.Errorf("%s: the log is %q", reason, &log)
			}
		})
	}
}

func TestEvictionWithoutEffectIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &gangCluster{}
		c.put(scheduler.Pod{Name: "p", Node: "lost", Terminating: true}, 1)

		var log bytes.Buffer
		cfg := c.syncedConfig()
		cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
		cfg.Evict = func(context.Context, scheduler.PodRef, string) error { return nil }
		runLoop(t, cfg, func() { advanceTime(time.Hour) })
		if strings.Count(log.String(), "eviction not confirmed") != 1 {
			t.Errorf("the log is %q", &log)
		}
	})
}

func TestBudgetThatRisesWakesAnIncompleteGang(t *testing.T) {
	for name, relax := range map[string]func(*gangCluster){
		"it rises":      func(c *gangCluster) { c.allow(2) },
		"it is deleted": func(c *gangCluster) { c.budgets.Delete("d/b", 0) },
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newGangCluster()
			c.addUnfitMember()
			c.allow(1)
			c.run(t, func(Eviction) error { return nil }, func() {
				advanceTime(time.Minute)
				if got := c.evicted(); len(got) != 0 {
					t.Errorf("evicted %q beyond the budget", got)
				}
				relax(c)
			})

			if got := c.evicted(); len(got) != 2 {
				t.Errorf("%s: evicted %q, want both members", name, got)
			}
		})
	}
}
