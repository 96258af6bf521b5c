package membership_test

import (
	"runtime/debug"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
)

// TestHundred checks that join, update, leave and crash reach 100 members within about twice the target latencies.
// Gossip peers are random, so the last member is sometimes late. The targets themselves are checked in bench. One run
// costs 6 s.
func TestHundred(t *testing.T) {
	if testing.Short() || scale.Factor() < 1 {
		t.Skip("long")
	}
	runLifecycle(t, 100)
}

// TestFiveHundred is TestHundred with 500 members. It costs 105 CPU seconds and should take under 90 s on two idle
// cores.
func TestFiveHundred(t *testing.T) {
	if testing.Short() || scale.Factor() < nightlyScale {
		t.Skip("only by night")
	}
	defer debug.SetGCPercent(debug.SetGCPercent(200)) // GC otherwise takes a quarter of the time
	began := time.Now()
	runLifecycle(t, 500)
	t.Logf("took %v", time.Since(began))
}

// runLifecycle starts n members and then runs a join, an update, a leave and a crash.
func runLifecycle(t *testing.T, n int) {
	simulate(t, 1, lan, func(c *cluster) {
		form := c.form(n, 3, 0, 6*time.Second)
		time.Sleep(20 * time.Second)
		before := c.net.Stats()
		time.Sleep(20 * time.Second)
		after := c.net.Stats()
		per := func(sum uint64) float64 { return float64(sum) / float64(n) / 20 }
		t.Logf("steady, a node and second: %.1f packets, %.0f bytes, %.2f streams, %.0f bytes",
			per(after.Packets-before.Packets),
			per(after.PacketBytes-before.PacketBytes), per(after.Streams-before.Streams),
			per(after.StreamBytes-before.StreamBytes))
		x := c.open("new", "new", c.seeds(3))
		join := c.within(1500*time.Millisecond, "join", c.converged)
		time.Sleep(10 * time.Second)
		if err := x.Set(func(a *membership.Attributes) { a.Cordoned = true }); err != nil {
			t.Fatal(err)
		}

		update := c.within(1500*time.Millisecond, "update", c.converged)
		time.Sleep(10 * time.Second)

		left := make(chan struct{})
		x.down = true
		go func() {
			defer close(left)
			if err := x.Leave(c.t.Context()); err != nil {
				t.Error(err)
			}
		}()

		leave := c.within(2*time.Second, "leave", c.allSee("new", membership.Left))
		<-left
		time.Sleep(10 * time.Second)
		c.nodes[50].crash()
		crash := c.within(12*time.Second, "crash", c.allSee(c.nodes[50].name, membership.Failed))
		t.Logf("form %v, join %v, update %v, leave %v, crash %v", form, join, update, leave, crash)
		time.Sleep(10 * time.Second)

		for _, n := range c.up() {
			for _, o := range c.up() {
				if n.saw(o.name, membership.Failed) {
					t.Errorf("%s thought %s failed", n.name, o.name)
				}
			}
		}
	})
}
