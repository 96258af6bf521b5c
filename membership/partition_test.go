package membership_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
)

// A partition of any duration heals, even if the seeds no longer exist.
func TestPartition(t *testing.T) {
	scale.Gate(t)

	long := 10 * time.Minute
	if testing.Short() {
		long = time.Minute
	}

	forEachSeed(t, 3, func(t *testing.T, seed uint64) {
		isSampled := scale.RaceSample(t, 3)
		for i, p := range []struct {
			cut       time.Duration
			seedsGone bool
		}{{5 * time.Second, false}, {40 * time.Second, false}, {40 * time.Second, true}, {long, false}, {long, true}} {
			if p.cut == long && scale.Factor() < 1 || !isSampled(i) {
				continue
			}

			simulate(t, seed, lan, func(c *cluster) {
				c.form(13, 1, 0, 3*time.Second)
				if p.seedsGone {
					c.nodes[0].crash()
				}

				var apart []string
				for i := 9; i < 13; i++ {
					apart = append(apart, nodeName(i))
				}

				c.net.Partition(apart)
				time.Sleep(p.cut)
				if p.cut > 10*time.Second {
					c.within(0, "failed", func() string {
						for _, n := range c.up() {
							for _, o := range c.up() {
								want := (n.name < nodeName(9)) == (o.name < nodeName(9))
								if want != n.state(o.name).Up() {
									return fmt.Sprintf("%s sees %s as %v", n.name, o.name, n.state(o.name))
								}
							}
						}
						return ""
					})
				}

				c.net.Heal()
				d := c.within(10*time.Second, "healed", c.converged)
				t.Logf("%+v: %v", p, d)
			})
		}
	})
}

// A one-hour partition of 30 members heals too. The test costs 15 s, so it runs only nightly.
func TestPartitionForAnHour(t *testing.T) {
	if scale.Factor() < nightlyScale {
		t.Skip("only by night")
	}

	simulate(t, 1, lan, func(c *cluster) {
		c.form(30, 3, 0, 3*time.Second)
		var apart []string
		for _, n := range c.nodes[:10] { // includes all seeds
			apart = append(apart, n.host)
		}

		c.net.Partition(apart)
		time.Sleep(time.Hour)
		c.within(0, "failed", func() string {
			if got := c.nodes[0].state(nodeName(29)); got != membership.Failed {
				return got.String()
			}
			return ""
		})

		c.net.Heal()
		t.Logf("healed after %v", c.within(10*time.Second, "healed", c.converged))
	})
}

// A partition heals even after both sides have reaped each other and no seed is alive.
func TestPartitionUntilForgotten(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.edit = func(cfg *membership.Config) { cfg.ReapAfter = time.Minute }
		c.form(6, 1, 0, 3*time.Second)
		c.nodes[0].crash()
		if err := c.nodes[1].Leave(context.Background()); err != nil {
			t.Fatal(err)
		}

		c.nodes[1].down = true
		c.net.Partition([]string{nodeName(4), nodeName(5)})
		time.Sleep(scale.ForRace(5*time.Minute, 2*time.Minute))

		for _, n := range c.up() {
			if got := len(n.All()); got != 2 {
				t.Fatalf("%s still remembers %d", n.name, got)
			}
		}

		c.net.Heal()
		t.Logf("healed after %v", c.within(time.Minute, "healed", c.converged))
	})
}

// 30 % packet loss causes no false failure.
func TestLoss(t *testing.T) {
	scale.Gate(t)

	duration := sized(scale.ForRace(30*time.Second, 10*time.Second), 10*time.Minute)
	if testing.Short() {
		duration = min(duration, 2*time.Minute)
	}

	forEachSeed(t, 1, func(t *testing.T, seed uint64) {
		simulate(t, seed, memnet.Link{
			Latency:   lan.Latency,
			Jitter:    lan.Jitter,
			Loss:      0.3,
			Duplicate: 0.05,
			Reorder:   0.05,
		}, func(c *cluster) {
			c.form(scale.ForRace(10, 6), 3, 0, 10*time.Second)
			time.Sleep(duration)
			for _, n := range c.nodes {
				for _, o := range c.nodes {
					if n.saw(o.name, membership.Failed) {
						t.Errorf("%s thought %s failed:%s", n.name, o.name, n.around(o.name, membership.Failed))
					}
				}
			}
		})
	})
}

// A flapping member is reported as down until it is stable.
func TestFlapping(t *testing.T) {
	scale.Gate(t)

	simulate(t, 1, lan, func(c *cluster) {
		c.form(sized(scale.ForRace(5, 3), 6), 3, 0, 3*time.Second)
		x := c.nodes[len(c.nodes)-1]
		changes := func() (n int) {
			up := true
			for _, s := range c.nodes[0].history(x.name) {
				if is := s.ev.Value.State.Up(); is != up {
					up = is
					n++
				}
			}
			return n
		}

		rounds := sized(scale.ForRace(8, 5), 20)
		for range rounds {
			c.net.Partition([]string{x.host})
			time.Sleep(9 * time.Second)
			c.net.Heal()
			time.Sleep(6 * time.Second)
		}

		if n := changes(); n < 3 || n > 8 {
			t.Errorf("it was shown to go or come %d times in %d rounds", n, rounds)
		}

		c.within(6*time.Minute, "it stays", c.converged)
	})
}

// Repeated crashes are damped like a flapping link. Announced restarts are not.
func TestCrashLoop(t *testing.T) {
	for _, crashes := range []bool{true, false} {
		simulate(t, 1, lan, func(c *cluster) {
			c.form(2, 1, 0, 3*time.Second)
			shown, want := 0, 5
			for range 5 {
				x := c.open("x", "x", c.seeds(1))
				time.Sleep(2 * time.Second)
				if c.nodes[0].state("x").Up() {
					shown++
				}

				if crashes {
					want = 2
				} else {
					c.must(x.Shutdown(c.t.Context()))
				}

				x.close()
				time.Sleep(8 * time.Second)
			}

			if shown != want {
				t.Errorf("crashes %v: %d of 5 starts were shown at once, want %d", crashes, shown, want)
			}

			c.open("x", "x", c.seeds(1))
			c.within(2*time.Minute, "it stays", c.converged)
		})
	}
}
