package loop

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/scheduler"
)

func TestPreemptorKeepsItsRoomWhileBindFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, allowedAt := &gangCluster{}, time.Now().Add(time.Minute)
		c.putNode("n1", 4)
		c.put(scheduler.Pod{Name: "low", Node: "n1"}, 4)
		c.preempt()
		c.bind = func(to scheduler.Placement) error {
			if to.Pod.Name == "vip" && time.Now().Before(allowedAt) {
				return errRefused
			}
			return nil
		}
		c.markSynced()

		cfg := c.config()
		cfg.Preempt = scheduler.PreemptLower
		runLoop(t, cfg, func() { advanceTime(2 * time.Minute) })

		if got := c.evicted(); len(got) != 1 || c.nodeOf("vip") != "n1" {
			t.Errorf("%d evictions, and the preemptor is on %q", len(got), c.nodeOf("vip"))
		}
	})
}

func TestPreemptorTriesEachNodeInTurn(t *testing.T) {
	for name, test := range map[string]struct {
		yields string
		after  time.Duration
	}{
		"the last victim goes":        {"3", 0},
		"the first victim goes later": {"1", 20 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, allowedAt := newBudgetCluster(), time.Now().Add(test.after)
				c.preempt()
				c.run(t, func(e Eviction) error {
					if e.Pod.Name != "low"+test.yields || time.Now().Before(allowedAt) {
						return errRefused
					}
					return nil
				}, func() { advanceTime(test.after + 15*time.Minute) })

				if got := c.nodeOf("vip"); got != "n"+test.yields {
					t.Errorf("the preemptor is on %q", got)
				}
			})
		})
	}
}

// The watches show what Provide has done only after a while. Meanwhile, no other claim is offered that volume.
func TestProvidedVolumeOutlastsAFailedCall(t *testing.T) {
	for name, test := range map[string]struct {
		lag        time.Duration
		provideErr error // of the calls for the claim a, until the watches show it; otherwise Bind is refused
		awaitPods  func(context.Context) error
	}{
		"a short lag":            {lag: 50 * time.Millisecond},
		"a long lag":             {lag: time.Minute},
		"a long lag of storage":  {lag: time.Minute, awaitPods: func(context.Context) error { return nil }},
		"Provide has a time-out": {lag: time.Minute, provideErr: context.DeadlineExceeded},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var (
					volumes watch.Set[scheduler.Volume]
					claims  watch.Set[scheduler.Claim]
					classes watch.Set[scheduler.StorageClass]
				)
				classes.Put("local", scheduler.StorageClass{Name: "local", Late: true}, 0)
				for _, name := range []string{"a", "b"} {
					volumes.Put(name, scheduler.Volume{Name: name, Class: "local"}, 0)
					claims.Put("d/"+name, scheduler.Claim{Namespace: "d", Name: name, Class: "local"}, 0)
				}
				volumes.Sync(0)
				claims.Sync(0)
				classes.Sync(0)

				c, shownAt := &gangCluster{}, time.Now().Add(test.lag)
				c.putNode("n1", 4)
				c.bind = func(to scheduler.Placement) error {
					if to.Pod.Name == "a" && time.Now().Before(shownAt) {
						return errRefused
					}
					return nil
				}
				c.markSynced()

				cfg := c.config()
				cfg.Volumes, cfg.Claims, cfg.StorageClasses = volumes.Watch, claims.Watch, classes.Watch
				cfg.AwaitPods = test.awaitPods
				cfg.Provide = func(_ context.Context, choices []scheduler.VolumeChoice) error {
					volume, _ := volumes.Get(choices[0].Volume)
					claim, _ := claims.Get(choices[0].Claim)
					if claim.Name != volume.Name {
						t.Errorf("the claim %s is offered the volume %s", claim.Name, volume.Name)
					}

					volume.Claim, claim.Volume = claim.Key(), volume.Name
					time.AfterFunc(time.Until(shownAt)/10, func() { claims.Put(claim.Key(), claim, 0) })
					time.AfterFunc(time.Until(shownAt), func() { volumes.Put(volume.Key(), volume, 0) })
					if claim.Name == "a" && time.Now().Before(shownAt) {
						return test.provideErr
					}
					return nil
				}

				runLoop(t, cfg, func() {
					for _, name := range []string{"a", "b"} {
						c.put(scheduler.Pod{Name: name, Claims: []string{name}}, 1)
						advanceTime(test.lag / 2)
					}
					advanceTime(time.Minute)
				})

				if c.nodeOf("a") == "" || c.nodeOf("b") == "" {
					t.Errorf("the pods are on %q and %q", c.nodeOf("a"), c.nodeOf("b"))
				}
			})
		})
	}
}

// The calls for a deleted pod time out, and may bind its volume for as long as its claim exists. They never do.
func TestOfferedVolumeOutlastsItsPod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var (
			volumes watch.Set[scheduler.Volume]
			claims  watch.Set[scheduler.Claim]
			classes watch.Set[scheduler.StorageClass]
		)
		classes.Put("local", scheduler.StorageClass{Name: "local", Late: true}, 0)
		volumes.Put("v", scheduler.Volume{Name: "v", Class: "local"}, 0)
		for _, name := range []string{"a", "b"} {
			claims.Put("d/"+name, scheduler.Claim{Namespace: "d", Name: name, Class: "local"}, 0)
		}
		volumes.Sync(0)
		claims.Sync(0)
		classes.Sync(0)

		c := &gangCluster{}
		c.putNode("n1", 4)
		c.markSynced()

		cfg := c.config()
		cfg.Volumes, cfg.Claims, cfg.StorageClasses = volumes.Watch, claims.Watch, classes.Watch
		cfg.ConfirmWithin = 10 * time.Second
		cfg.Provide = func(_ context.Context, choices []scheduler.VolumeChoice) error {
			if choices[0].Claim == "d/b" {
				return nil
			}
			time.Sleep(time.Minute)
			return context.DeadlineExceeded
		}

		runLoop(t, cfg, func() {
			c.put(scheduler.Pod{Name: "a", Claims: []string{"a"}}, 1)
			advanceTime(time.Second)
			c.pods.Delete("d/a", 0)
			c.put(scheduler.Pod{Name: "b", Claims: []string{"b"}}, 1)
			advanceTime(time.Hour)
			if c.nodeOf("b") != "" {
				t.Error("b has got the volume that was offered to a")
			}

			claims.Delete("d/a", 0)
			advanceTime(2 * time.Minute)
			if c.nodeOf("b") == "" {
				t.Error("the volume stays reserved")
			}
		})
	})
}
