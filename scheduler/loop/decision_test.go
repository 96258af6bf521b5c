package loop

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/scheduler"
)

// withBacklog runs a loop whose only worker is busy while the changes happen.
func withBacklog(t *testing.T, c *fakeCluster, changes ...func()) {
	c.putPod("busy", 0)
	c.markSynced()

	cfg := c.config()
	cfg.Workers, cfg.LostAfter = 1, time.Millisecond
	cfg.Bind = func(ctx context.Context, to scheduler.Placement) error {
		if to.Pod.Name == "busy" {
			time.Sleep(time.Minute)
		}
		return c.doBind(ctx, to)
	}

	runLoop(t, cfg, func() {
		for _, change := range changes {
			advanceTime(time.Second)
			change()
		}
		advanceTime(time.Hour)
	})
}

func TestOutdatedPlacementDoesNotReachBind(t *testing.T) {
	for name, change := range map[string]func(*fakeCluster){
		"the pod grows":    func(c *fakeCluster) { c.putPod("p", 3) },
		"the node shrinks": func(c *fakeCluster) { c.putNode("n", 1) },
		"the pod grows in place": func(c *fakeCluster) {
			p, _ := c.pods.Get("d/p")
			p.Requests["cpu"] = 3
			c.pods.Put(p.Key(), p, 0)
		},
		"another scheduler fills the node": func(c *fakeCluster) {
			other := scheduler.Pod{Namespace: "d", Name: "o", Node: "n", Requests: scheduler.Resources{"cpu": 1}}
			c.pods.Put(other.Key(), other, 0)
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := &fakeCluster{}
			c.putNode("n", 2)
			withBacklog(t, c, func() { c.putPod("p", 2) }, func() { change(c) })
			if c.nodeOf("p") != "" {
				t.Errorf("the pod is bound although %s", name)
			}
		})
	}
}

func TestOutdatedEvictionDoesNotReachEvict(t *testing.T) {
	tainted := scheduler.Node{Name: "n", Taints: []scheduler.Taint{{Key: "k", Effect: scheduler.NoExecute}}}
	for _, breakNode := range []func(*fakeCluster){
		func(c *fakeCluster) { c.nodes.Delete("n", 0) },
		func(c *fakeCluster) { c.nodes.Put("n", tainted, 0) },
	} {
		synctest.Test(t, func(t *testing.T) {
			c := &fakeCluster{}
			c.putNode("n", 1)
			c.pods.Put("d/p", scheduler.Pod{Namespace: "d", Name: "p", Node: "n"}, 0)
			withBacklog(t, c, func() { breakNode(c) }, func() { c.putNode("n", 1) })
			if evicted := c.evicted(); len(evicted) > 0 {
				t.Errorf("the node is repaired, and the loop evicts %v", evicted)
			}
		})
	}
}

func TestLateMemberWaitsForItsGang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &fakeCluster{}
		putMember := func(name string) {
			c.pods.Put("d/"+name, scheduler.Pod{Namespace: "d", Name: name, Gang: "g"}, 0)
		}

		c.putNode("n", 1)
		putMember("a")
		putMember("b")
		c.markSynced()

		var gangs watch.Set[scheduler.Gang]
		gangs.Put("d/g", scheduler.Gang{Namespace: "d", Name: "g", Min: 2}, 0)
		gangs.Sync(0)

		sizes := make(chan int, 100)
		cfg := c.config()
		cfg.Gangs, cfg.Bind = gangs.Watch, nil
		cfg.CommitBindings = func(ctx context.Context, bindings []Binding) (err error) {
			sizes <- len(bindings)
			if len(sizes) == 1 {
				putMember("c")
				time.Sleep(time.Second)
				return errRefused
			}

			for _, b := range bindings {
				err = errors.Join(err, c.doBind(ctx, b.Placement))
			}
			return err
		}

		runLoop(t, cfg, func() { advanceTime(time.Minute) })
		if got := []int{<-sizes, <-sizes, len(sizes)}; !slices.Equal(got, []int{2, 3, 0}) {
			t.Errorf("the calls had %v pods, and %d more followed; want 2 and 3", got[:2], got[2])
		}
	})
}

func TestZeroDecisionsAreOutdated(t *testing.T) {
	for _, err := range []error{Binding{}.Check(scheduler.Pod{}), Eviction{}.Check()} {
		if !errors.Is(err, ErrOutdated) {
			t.Errorf("the error is %v", err)
		}
	}
}

// Each member needs the other on its node, so neither could be placed first. The first try fails for one of them.
func TestGangWithMutualAffinitiesStarts(t *testing.T) {
	for _, isAtomic := range []bool{false, true} {
		for _, failure := range []error{nil, errRefused, errors.New("timeout")} {
			synctest.Test(t, func(t *testing.T) {
				c := &gangCluster{}
				c.putNode("n1", 2)
				c.putNode("n2", 2)
				c.setMin(2)

				var hasFailed atomic.Bool
				bind := func(ctx context.Context, placements ...scheduler.Placement) (err error) {
					if failure != nil && !hasFailed.Swap(true) {
						return failure
					}
					for _, to := range placements {
						err = errors.Join(err, c.doBind(ctx, to))
					}
					return err
				}

				cfg := c.syncedConfig()
				cfg.Bind = func(ctx context.Context, to scheduler.Placement) error { return bind(ctx, to) }
				if isAtomic {
					cfg.Bind = nil
					cfg.CommitBindings = func(ctx context.Context, both []Binding) error {
						return bind(ctx, both[0].Placement, both[1].Placement)
					}
				}

				runLoop(t, cfg, func() {
					for name, partner := range map[string]string{"a": "b", "b": "a"} {
						selector, _ := clusterparts.ParseSelector("role=" + partner)
						near := scheduler.PodTerm{Selector: selector, TopologyKey: clusterparts.LabelHostname}
						c.pods.Put("d/"+name, scheduler.Pod{
							Namespace: "d", Name: name, Gang: "g", Labels: clusterparts.Labels{"role": name},
							Requests:    scheduler.Resources{"cpu": 1},
							PodAffinity: []scheduler.PodTerm{near},
						}, 0)
						advanceTime(time.Minute)
					}
				})

				if a, b := c.nodeOf("a"), c.nodeOf("b"); a == "" || a != b || len(c.evicted()) > 0 {
					t.Errorf("atomic %v, after %v: a on %q, b on %q, evicted %q", isAtomic, failure, a, b, c.evicted())
				}
			})
		}
	}
}
