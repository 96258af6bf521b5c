package loop

import (
	"fmt"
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
