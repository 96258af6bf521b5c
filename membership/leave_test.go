package membership_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
)

// Leave, Shutdown and failure are distinguished, and a graceful departure is never reported as a failure.
func TestLeaveAndShutdown(t *testing.T) {
	scale.Gate(t)

	losses := []float64{0, 0.05}
	forEachSeed(t, 5, func(t *testing.T, seed uint64) {
		for _, loss := range sized(losses[seed%2:][:1], losses) {
			simulate(t, seed, memnet.Link{Latency: lan.Latency, Jitter: lan.Jitter, Loss: loss}, func(c *cluster) {
				c.form(10, 3, 0, 3*time.Second)
				time.Sleep(5 * time.Second)
				leaver, stopper, crasher := c.nodes[7], c.nodes[8], c.nodes[9]
				t0 := time.Now()

				leaver.down = true
				if err := leaver.Leave(c.t.Context()); err != nil {
					t.Fatal(err)
				}
				if d := time.Since(t0); d > 1500*time.Millisecond {
					t.Errorf("Leave took %v", d)
				}

				c.within(500*time.Millisecond, "leave", c.allSee(leaver.name, membership.Left))
				stopper.down = true
				if err := stopper.Shutdown(c.t.Context()); err != nil {
					t.Fatal(err)
				}

				c.within(500*time.Millisecond, "shutdown", c.allSee(stopper.name, membership.Stopped))
				crasher.crash()
				c.within(6*time.Second, "crash", c.allSee(crasher.name, membership.Failed))
				time.Sleep(scale.ForRace(2*time.Minute, 20*time.Second))
				c.within(0, "leave, later", c.allSee(leaver.name, membership.Left))
				c.within(0, "shutdown, later", c.allSee(stopper.name, membership.Stopped))

				for _, n := range c.up() {
					if n.saw(leaver.name, membership.Failed) || n.saw(stopper.name, membership.Failed) {
						t.Errorf("%s thought that who said goodbye had failed\n%s", n.name, c.dump())
					}
				}

				// A new member learns which members have left.
				c.open("late", "late", c.seeds(3))
				c.within(3*time.Second, "newcomer", c.allSee(leaver.name, membership.Left))
			})
		}
	})
}

// A member that leaves while joining is either Left or unknown, never Failed.
func TestLeaveWhileJoining(t *testing.T) {
	simulate(t, 1, memnet.Link{Latency: 3 * time.Millisecond, Jitter: 2 * time.Millisecond}, func(c *cluster) {
		a := c.open("a", "a", nil)
		for i := range 30 {
			name := fmt.Sprintf("b%d", i)
			b := c.open(name, name, []string{c.addr("a")})
			time.Sleep(time.Duration(i) * time.Millisecond)

			b.down = true
			if err := b.Leave(c.t.Context()); err != nil {
				t.Fatal(err)
			}

			time.Sleep(10 * time.Second)
			if x, ok := a.Member(name); ok && x.State != membership.Left || a.saw(name, membership.Failed) {
				t.Errorf("after %d ms: %v, failed %v", i, x.State, a.saw(name, membership.Failed))
			}
		}
	})
}

// Forget marks a failed member as Left on all members, including later ones; a live member refutes it.
func TestForget(t *testing.T) {
	forEachSeed(t, 3, func(t *testing.T, seed uint64) {
		simulate(t, seed, lan, func(c *cluster) {
			c.form(6, 3, 0, 3*time.Second)
			a, b := c.nodes[4], c.nodes[5]
			if err := c.nodes[0].Forget(c.t.Context(), a.name); !errors.Is(err, membership.ErrAlive) {
				t.Errorf("forgetting who is alive: %v", err)
			}
			if err := c.nodes[0].Forget(c.t.Context(), "nobody"); err != nil {
				t.Errorf("forgetting nobody: %v", err)
			}

			a.crash()
			c.net.Partition([]string{b.host})
			b.down = true
			c.within(10*time.Second, "failed", c.allSee(a.name, membership.Failed))
			c.within(10*time.Second, "cut off", c.allSee(b.name, membership.Failed))

			for _, name := range []string{a.name, b.name} {
				if err := c.nodes[0].Forget(c.t.Context(), name); err != nil {
					t.Fatal(err)
				}
				c.within(time.Second, "forgotten", c.allSee(name, membership.Left))
			}

			time.Sleep(2 * time.Minute)
			c.open("late", "late", c.seeds(3))
			c.within(3*time.Second, "newcomer", c.allSee(a.name, membership.Left))
			b.down = false
			c.net.Heal()
			c.within(15*time.Second, "back", c.converged)
			c.within(0, "still gone", c.allSee(a.name, membership.Left))
		})
	})
}

// One member forgets a failed third of a large cluster at once. No member resurrects any of them, not even one that was
// partitioned at the time or joins later.
func TestForgetMany(t *testing.T) {
	scale.Gate(t)

	n := sized(scale.ForRace(9, 6), 30)
	if scale.Factor() >= nightlyScale {
		n = 150
	}

	simulate(t, 1, lan, func(c *cluster) {
		c.form(n, 3, 0, 6*time.Second)
		gone, apart := c.nodes[n-n/3:], c.nodes[n-n/3-1]
		for _, x := range gone {
			x.crash()
		}

		all := func(s membership.State) func() string {
			return func() string {
				for _, x := range gone {
					if why := c.allSee(x.name, s)(); why != "" {
						return why
					}
				}
				return ""
			}
		}

		c.within(time.Minute, "failed", all(membership.Failed))
		c.net.Partition([]string{apart.host})
		apart.down = true

		for _, x := range gone {
			if err := c.nodes[0].Forget(c.t.Context(), x.name); err != nil {
				t.Fatal(err)
			}
		}

		took := c.within(5*time.Second, "forgotten", all(membership.Left))
		time.Sleep(sized(scale.ForRace(2*time.Minute, 40*time.Second), 5*time.Minute))
		apart.down = false
		c.net.Heal()
		back := c.within(15*time.Second, "forgotten by who was cut off", all(membership.Left))
		c.open("late", "late", c.seeds(3))
		c.within(3*time.Second, "newcomer", all(membership.Left))
		time.Sleep(sized(scale.ForRace(2*time.Minute, 40*time.Second), 5*time.Minute))
		c.within(0, "still forgotten", all(membership.Left))
		t.Logf("forgotten after %v, by who was cut off %v after its return", took, back)
	})
}

// Leave with a cancelled context closes immediately and returns an error.
func TestLeaveCancelled(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.form(3, 1, 0, 3*time.Second)
		ctx, cancel := context.WithCancel(c.t.Context())
		cancel()
		t0 := time.Now()

		c.nodes[2].down = true
		if err := c.nodes[2].Leave(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("Leave: %v", err)
		}
		if d := time.Since(t0); d > 100*time.Millisecond {
			t.Errorf("took %v", d)
		}
	})
}

// A member that is alone leaves without waiting for gossip.
func TestLeaveAlone(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		a := c.open("a", "a", nil)
		a.down = true
		if err := a.Leave(c.t.Context()); err != nil || c.now() > 100*time.Millisecond {
			t.Errorf("Leave returned %v after %v", err, c.now())
		}
	})
}
