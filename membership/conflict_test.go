package membership_test

import (
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
)

// A restart under the same name is detected immediately, even if the address changed or the clock went back. The
// previous boot never reappears.
func TestRestart(t *testing.T) {
	scale.Gate(t)

	forEachSeed(t, 5, func(t *testing.T, seed uint64) {
		hosts := []string{nodeName(4), "other"}
		for _, host := range scale.ForRace(hosts, hosts[seed%2:][:1]) {
			simulate(t, seed, lan, func(c *cluster) {
				c.form(scale.ForRace(10, 5), 3, 0, 3*time.Second)
				time.Sleep(5 * time.Second)
				old := c.nodes[4]
				was := old.Self().Boot
				old.crash()
				c.net.Host(nodeName(4)).Restart()
				c.open(nodeName(4), host, c.seeds(3))
				d := c.within(2*time.Second, "restart", c.converged)
				t.Logf("on %s: %v", host, d)
				time.Sleep(longQuiet)
				c.within(0, "later", c.converged)

				for _, n := range c.up() {
					fresh := false
					for _, s := range n.history(nodeName(4)) {
						switch {
						case s.ev.Value.Boot != was:
							fresh = true
							if s.ev.Value.State != membership.Alive {
								t.Errorf("%s thought the new boot %v", n.name, s.ev.Value.State)
							}
						case fresh:
							t.Errorf("%s went back to the old boot", n.name)
						}
					}

					if k := n.Stats().Conflicts; k != 0 {
						t.Errorf("%s counts %d conflicts", n.name, k)
					}
				}
			})
		}
	})
}

// Two live nodes with the same name both count a conflict. All other members show the newer node.
func TestNameConflict(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.form(5, 3, 0, 3*time.Second)
		time.Sleep(time.Minute)
		a := c.nodes[4]
		b := c.open(nodeName(4), "second", c.seeds(3))
		time.Sleep(time.Minute)
		if a.Stats().Conflicts != 1 || b.Stats().Conflicts != 1 {
			t.Errorf("conflicts: %d and %d", a.Stats().Conflicts, b.Stats().Conflicts)
		}

		for _, n := range c.nodes {
			if x, _ := n.Member(nodeName(4)); x.Boot != b.Self().Boot || x.State != membership.Alive {
				t.Errorf("%s shows boot %s (%v)", n.name, x.Boot, x.State)
			}
		}

		if a.Self().Boot == b.Self().Boot {
			t.Error("both are the same")
		}

		// When the newer node crashes, the older one regains the name.
		b.crash()
		c.within(10*time.Second, "name back", c.converged)
	})
}

// Two nodes that start together with the same name, as with a copied configuration, do not keep taking it from each
// other.
func TestNameConflictAtStart(t *testing.T) {
	scale.Gate(t)

	isSampled := scale.RaceSample(t, 2)
	for i, apart := range []time.Duration{0, 50 * time.Millisecond, 5 * time.Second, 20 * time.Second} {
		if !isSampled(i) {
			continue
		}

		simulate(t, 1, lan, func(c *cluster) {
			c.form(3, 3, 0, 3*time.Second)
			a := c.open("twin", "first", c.seeds(3))
			time.Sleep(apart + time.Millisecond)
			b := c.open("twin", "second", c.seeds(3))
			time.Sleep(time.Minute)
			if a.Stats().Conflicts != 1 || b.Stats().Conflicts != 1 {
				t.Errorf("%v apart: conflicts: %d and %d", apart, a.Stats().Conflicts, b.Stats().Conflicts)
			}

			for _, n := range c.nodes {
				if x, _ := n.Member("twin"); x.Boot != b.Self().Boot || x.State != membership.Alive {
					t.Errorf("%v apart: %s shows boot %s (%v), the later one is %s",
						apart, n.name, x.Boot, x.State, b.Self().Boot)
				}

				turns, last := 0, ""
				for _, s := range n.history("twin") {
					if s.ev.Value.Boot != last {
						turns, last = turns+1, s.ev.Value.Boot
					}
				}

				if turns > 4 {
					t.Errorf("%v apart: %s changed its mind %d times", apart, n.name, turns)
				}
			}
		})
	}
}
