package loop

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/scheduler"
)

// gangCluster has two nodes that the members of a gang fill.
type gangCluster struct {
	fakeCluster
	gangs   watch.Set[scheduler.Gang]
	budgets watch.Set[scheduler.Budget]
}

func newGangCluster() *gangCluster {
	c := &gangCluster{}
	for _, n := range []string{"1", "2"} {
		c.putNode("n"+n, 4)
		c.put(scheduler.Pod{Name: "g" + n, Gang: "g", Node: "n" + n}, 4)
	}
	c.setMin(2)
	return c
}

func (c *gangCluster) put(p scheduler.Pod, cpu int64) {
	p.Namespace, p.Requests, p.Labels = "d", scheduler.Resources{"cpu": cpu}, clusterparts.Labels{"app": "a"}
	c.pods.Put(p.Key(), p, 0)
}

func (c *gangCluster) setMin(n int) {
	c.gangs.Put("d/g", scheduler.Gang{Namespace: "d", Name: "g", Min: n}, 0)
}

func (c *gangCluster) preempt() { c.put(scheduler.Pod{Name: "vip", Priority: 9}, 4) }

func (c *gangCluster) addUnfitMember() {
	c.setMin(3)
	c.put(scheduler.Pod{Name: "g3", Gang: "g"}, 4)
}

func (c *gangCluster) syncedConfig() Config {
	c.markSynced()
	c.gangs.Sync(0)
	c.budgets.Sync(0)

	cfg := c.config()
	cfg.Gangs, cfg.Budgets, cfg.Preempt = c.gangs.Watch, c.budgets.Watch, scheduler.PreemptWithinBudget
	return cfg
}

// run makes a change 1.5 s after the start. Evict deletes its pod, unless before fails.
func (c *gangCluster) run(t *testing.T, before func(Eviction) error, change func()) {
	cfg := c.syncedConfig()
	cfg.Evict = nil
	cfg.CommitEviction = func(_ context.Context, e Eviction) error {
		if err := before(e); err != nil {
			return err
		}

		c.mu.Lock()
		defer c.mu.Unlock()
		c.evicts = append(c.evicts, e.Pod.Name)
		c.pods.Delete(e.Pod.String(), 0)
		return nil
	}

	runLoop(t, cfg, func() {
		advanceTime(1500 * time.Millisecond)
		change()
		advanceTime(2 * time.Minute)
	})
}

func TestEvictionEndsWithItsReason(t *testing.T) {
	type cluster = *gangCluster
	for name, test := range map[string]struct {
		prepare, change func(cluster)
		evictions       int
		bound           string
	}{
		"an incomplete gang's Min is lowered": {cluster.addUnfitMember, func(c cluster) { c.setMin(2) }, 0, "g1"},
		"the missing member gets a node":      {cluster.addUnfitMember, func(c cluster) { c.putNode("n3", 4) }, 0, "g3"},
		"the new node is too small": {func(c cluster) {
			all, _ := clusterparts.ParseSelector("app=a")
			c.budgets.Put("d/b", scheduler.Budget{Namespace: "d", Name: "b", Selector: all, Allowed: 2}, 0)
			c.addUnfitMember()
		}, func(c cluster) { c.putNode("n3", 1) }, 2, ""},
		"nothing changes":             {cluster.preempt, func(cluster) {}, 2, "vip"},
		"the preemptor is deleted":    {cluster.preempt, func(c cluster) { c.pods.Delete("d/vip", 0) }, 0, "g1"},
		"the victims' Min is lowered": {cluster.preempt, func(c cluster) { c.setMin(1) }, 1, "vip"},
		"the preemptor is nominated elsewhere": {cluster.preempt, func(c cluster) {
			c.put(scheduler.Pod{Name: "stopping", Node: "n3", Terminating: true}, 4)
			c.putNode("n3", 4)
			c.putNode("n1", 3)
			c.putNode("n2", 3)
			c.put(scheduler.Pod{Name: "vip", Priority: 9, Nominated: "n3"}, 4)
		}, 0, "g1"},
		"the preemptor shrinks": {func(c cluster) {
			c.put(scheduler.Pod{Name: "g1", Node: "n1"}, 2)
			c.put(scheduler.Pod{Name: "g2", Node: "n1"}, 2)
			c.nodes.Delete("n2", 0)
			c.preempt()
		}, func(c cluster) { c.put(scheduler.Pod{Name: "vip", Priority: 9}, 2) }, 1, "vip"},
	} {
		for _, store := range []string{"slow", "refusing"} {
			t.Run(name+"/"+store, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c, allowedAt := newGangCluster(), time.Now().Add(10*time.Second)
					test.prepare(c)
					c.run(t, func(e Eviction) error {
						if store == "slow" {
							time.Sleep(2 * time.Second)
						} else if time.Now().Before(allowedAt) {
							return errRefused
						}
						return e.Check()
					}, func() { test.change(c) })

					if got := c.evicted(); len(got) != test.evictions || c.nodeOf(test.bound) == "" {
						t.Errorf("evicted %q, and %q is on %q", got, test.bound, c.nodeOf(test.bound))
					}
				})
			})
		}
	}
}

func TestGangFollowsAMemberThatAFailedCallHasEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, allowedAt := newGangCluster(), time.Now().Add(10*time.Second)
		c.preempt()
		c.run(t, func(Eviction) error {
			if time.Now().Before(allowedAt) {
				return errors.New("timeout")
			}
			return nil
		}, func() {
			c.pods.Delete("d/vip", 0)
			advanceTime(5 * time.Second)
			c.pods.Delete("d/g1", 0) // the watch is late
		})

		if c.nodeOf("g2") != "gone" {
			t.Error("half of the gang stays")
		}
	})
}

func TestVictimsFollowTheirBudget(t *testing.T) {
	second := scheduler.Pod{Name: "second", Priority: 9}

	for name, test := range map[string]struct {
		change    func(*gangCluster)
		evictions int
	}{
		"it is spent while Evict fails": {func(c *gangCluster) { c.allow(0) }, 0},
		"it is set again while Evict fails": {func(c *gangCluster) {
			c.allow(1)
			advanceTime(time.Millisecond)
			c.put(second, 4)
		}, 1},
		"a spared victim gives it back": {func(c *gangCluster) {
			c.pods.Delete("d/vip", 0)
			advanceTime(5 * time.Second)
			second := second
			second.NodeSelector = clusterparts.Labels{clusterparts.LabelHostname: "n2"}
			c.put(second, 4)
		}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, allowedAt := newGangCluster(), time.Now().Add(10*time.Second)
				c.put(scheduler.Pod{Name: "g1", Node: "n1"}, 4)
				c.put(scheduler.Pod{Name: "g2", Node: "n2"}, 4)
				c.allow(1)
				c.preempt()
				c.run(t, func(Eviction) error {
					if time.Now().Before(allowedAt) {
						return errRefused
					}
					return nil
				}, func() { test.change(c) })

				if got := c.evicted(); len(got) != test.evictions {
					t.Errorf("evicted %q, want %d pods", got, test.evictions)
				}
			})
		})
	}
}
