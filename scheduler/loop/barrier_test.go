package loop

import (
	"context"
	"errors"
	"iter"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/scheduler"
)

// slowPods is a cluster whose watch of pods takes a while for each snapshot, and then a tenth of that to catch up.
type slowPods struct {
	gangCluster
	takes  time.Duration
	starts atomic.Int64
}

func (c *slowPods) watch(ctx context.Context) iter.Seq2[clusterparts.Event[scheduler.Pod], error] {
	return func(yield func(clusterparts.Event[scheduler.Pod], error) bool) {
		c.starts.Add(1)
		for ev, err := range c.pods.Watch(ctx) {
			if ev.Op == clusterparts.Synced {
				retry.Sleep(ctx, c.takes)
			}
			if !yield(ev, err) {
				return
			}
			if ev.Op == clusterparts.Synced {
				retry.Sleep(ctx, c.takes/10)
			}
		}
	}
}

// run has pods arrive one by one, and returns how often the loop has started the watch again. Bind takes a quarter of
// a second, and the first of the pods are deleted during that call.
func (c *slowPods) run(t *testing.T, pods, deleted int, interval time.Duration) (restarts int64) {
	c.putNode("n", int64(pods))
	c.markSynced()

	bind := func(_ context.Context, to scheduler.Placement) error {
		time.Sleep(time.Second / 4)
		if i, _ := strconv.Atoi(to.Pod.Name); i < deleted {
			c.pods.Delete(to.Pod.String(), 0)
		}
		return c.bindIfPending(t, to)
	}
	runLoop(t, Config{Nodes: c.nodes.Watch, Pods: c.watch, Bind: bind}, func() {
		advanceTime(time.Minute)
		for i := range pods {
			c.putPod(strconv.Itoa(i), 1)
			advanceTime(interval)
		}

		// The last pod needs the room of all deleted ones.
		c.putPod(strconv.Itoa(pods), int64(deleted))
		advanceTime(5 * time.Minute)
		if c.nodeOf(strconv.Itoa(pods)) != "n" {
			t.Error("the room of deleted pods stays taken")
		}
	})
	return c.starts.Load() - 1
}

func TestConfirmedPodsCostNoSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &slowPods{takes: time.Second}
		if restarts := c.run(t, 100, 0, time.Second); restarts != 0 {
			t.Errorf("%d further snapshots, want none", restarts)
		}
	})
}

// Each doubt comes just after the snapshot for the last one has ended.
func TestSnapshotsTakeAFifthOfTheTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &slowPods{takes: time.Second}
		if restarts := c.run(t, 100, 100, 1500*time.Millisecond); restarts > 150/5+3 {
			t.Errorf("%d snapshots of a second in 150 s", restarts)
		}
	})
}

// A snapshot holds back confirmations for more than ConfirmWithin. A repeated call would need the next snapshot.
func TestSlowSnapshotCausesNoFurtherOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &slowPods{takes: 15 * time.Second}
		if restarts := c.run(t, 600, 1, time.Second/5); restarts != 1 {
			t.Errorf("%d snapshots for one doubt", restarts)
		}
	})
}

// Evict deletes a victim and never says so. Its budget falls and recovers before the call is repeated.
func TestRepeatedEvictionNeedsNoFurtherValueOfItsBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newBudgetCluster()
		c.allow(1)
		c.preempt()

		cfg := c.syncedConfig()
		cfg.Pods = delayWatch(c.pods.Watch)
		cfg.Bind = func(_ context.Context, to scheduler.Placement) error { return c.bindIfPending(t, to) }
		cfg.Evict = func(_ context.Context, ref scheduler.PodRef, _ string) error {
			if c.nodeOf(ref.Name) == "gone" {
				return nil
			}
			c.pods.Delete(ref.String(), 0)
			c.allow(0)
			return errors.New("timeout")
		}

		runLoop(t, cfg, func() {
			advanceTime(time.Second / 2)
			c.allow(1)
			advanceTime(10 * time.Minute)
			c.put(scheduler.Pod{Name: "second", Priority: 9}, 4)
			advanceTime(10 * time.Minute)
			if c.nodeOf("second") == "" {
				t.Error("the budget stays charged")
			}
		})
	})
}
