package membership_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// Clearing all attributes is propagated like any other change.
func TestClearAttributes(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.form(3, 1, 0, 3*time.Second)
		for _, on := range []bool{true, false, true, false} {
			if err := c.nodes[2].Set(func(a *membership.Attributes) { a.Cordoned = on }); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			for _, n := range c.nodes {
				if x, _ := n.Member(nodeName(2)); x.Attributes.Cordoned != on {
					t.Errorf("%s thinks it cordoned: %v, it said %v", n.name, !on, on)
				}
			}
		}
	})
}

// Attributes of any size converge, and keep converging while they change.
func TestLargeAttributes(t *testing.T) {
	forEachSeed(t, 3, func(t *testing.T, seed uint64) {
		simulate(t, seed, memnet.Link{Latency: lan.Latency, Jitter: lan.Jitter, Loss: 0.05}, func(c *cluster) {
			big := func(a *membership.Attributes, s string) {
				a.Annotations = map[string]string{"big": strings.Repeat(s, 60_000)}
			}

			for i := range sized(scale.ForRace(6, 3), 10) {
				c.open(nodeName(i), nodeName(i), c.seeds(3), func(cfg *membership.Config) { big(&cfg.Attributes, "x") })
			}

			d := c.within(5*time.Second, "start", c.converged)
			for _, n := range c.up() {
				n.mu.Lock()
				for _, s := range n.log {
					if s.ev.Op == clusterparts.Put && s.ev.Value.Revision == 0 && !s.ev.Value.Stale {
						t.Errorf("%s showed %s without its attributes", n.name, s.ev.Key)
					}
				}
				n.mu.Unlock()
			}

			for i := range sized(2, 5) {
				for _, n := range c.up() {
					if err := n.Set(func(a *membership.Attributes) { big(a, string(rune('a'+i))) }); err != nil {
						t.Fatal(err)
					}
				}
				time.Sleep(time.Second)
			}

			t.Logf("start %v, after the last change %v", d, c.within(5*time.Second, "changes", c.converged))
			err := c.nodes[0].Set(func(a *membership.Attributes) { a.Annotations["more"] = strings.Repeat("y", 6_000) })
			if !errors.Is(err, membership.ErrTooLarge) {
				t.Errorf("too large: %v", err)
			}

			c.within(0, "refused", c.converged)
		})
	})
}

// A third of the members replace all their attributes (1,000 keys, 64 KiB) every second. No member is suspected or
// marked as failed, and all converge afterwards. Each simulated second costs about one real second.
func TestChurn(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.form(sized(scale.ForRace(9, 4), 30), 3, 0, 3*time.Second)
		for i := range min(scale.N(5), 100) {
			time.Sleep(time.Second)
			for _, n := range c.nodes[:len(c.nodes)/3] {
				all := map[string]string{}
				for k := range 1000 {
					all[fmt.Sprintf("key-%03d", k)] = strings.Repeat(string(rune('a'+i%26)), 52)
				}
				if err := n.Set(func(a *membership.Attributes) { a.Annotations = all }); err != nil {
					t.Fatal(err)
				}
			}
		}

		t.Logf("after the last change %v", c.within(2*time.Second, "changes", c.converged))
		for _, n := range c.nodes {
			for _, o := range c.nodes {
				if n.saw(o.name, membership.Suspect) || n.saw(o.name, membership.Failed) {
					t.Errorf("%s thought that %s did not answer", n.name, o.name)
				}
			}
		}
	})
}

// A slow watcher blocks nothing, and still sees each member's latest state.
func TestSlowWatcher(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.form(3, 1, 0, 3*time.Second)
		last := map[string]membership.Member{}
		puts := 0
		for ev, err := range c.nodes[0].Watch(c.t.Context()) {
			if err != nil {
				t.Fatal(err)
			}

			switch ev.Op {
			case clusterparts.Put:
				last[ev.Key] = ev.Value
				puts++
			case clusterparts.Synced:
				for range 500 {
					if err := c.nodes[1].Set(func(a *membership.Attributes) {
						a.Resources = map[string]int64{"load": a.Resources["load"] + 1}
					}); err != nil {
						t.Fatal(err)
					}
					time.Sleep(20 * time.Millisecond)
				}
				time.Sleep(time.Second)
			}

			if last[nodeName(1)].Attributes.Resources["load"] == 500 {
				break
			}
		}

		if puts > 8 {
			t.Errorf("a watcher that slept saw %d puts", puts)
		}
		if !maps.Equal(last[nodeName(1)].Attributes.Resources, c.nodes[1].Self().Attributes.Resources) {
			t.Error("the last state was missed")
		}
	})
}

// WaitConverged returns only once all members have the attributes.
func TestWaitConverged(t *testing.T) {
	forEachSeed(t, 5, func(t *testing.T, seed uint64) {
		simulate(t, seed, lan, func(c *cluster) {
			c.form(scale.ForRace(8, 4), 3, 0, 3*time.Second)
			a := c.nodes[0]
			for i, size := range []int{10, 50_000} {
				want := clusterparts.Labels{"round": fmt.Sprint(i)}
				if err := a.Set(func(x *membership.Attributes) {
					x.Labels, x.Annotations = want, map[string]string{"long": strings.Repeat("x", size)}
				}); err != nil {
					t.Fatal(err)
				}

				began := time.Now()
				if err := a.WaitConverged(c.t.Context()); err != nil {
					t.Fatal(err)
				}
				if took := time.Since(began); took > 2*time.Second {
					t.Errorf("%d bytes took %v", size, took)
				}

				time.Sleep(10 * time.Millisecond) // received attributes take a moment to become visible
				for _, n := range c.nodes {
					if x, _ := n.Member(a.name); x.Attributes.Labels["round"] != want["round"] {
						t.Errorf("%s has %v", n.name, x.Attributes.Labels)
					}
				}
			}

			c.net.Partition([]string{nodeName(len(c.nodes) - 1)})
			ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
			defer cancel()

			if err := errors.Join(a.Set(func(x *membership.Attributes) { x.Cordoned = true })); err != nil {
				t.Fatal(err)
			}
			if err := a.WaitConverged(ctx); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("with one cut off: %v", err)
			}
		})
	})
}

// WaitConverged does not return before the member has joined.
func TestWaitConvergedBeforeJoin(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		a := c.open("a", "a", []string{c.addr("b")}, func(cfg *membership.Config) { cfg.Attributes.Cordoned = true })
		ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Second)
		defer cancel()

		if err := a.WaitConverged(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("without having met anybody: %v", err)
		}

		b := c.open("b", "b", nil)
		if err := a.WaitConverged(c.t.Context()); err != nil {
			t.Error(err)
		}

		time.Sleep(10 * time.Millisecond) // received attributes take a moment to become visible
		if x, _ := b.Member("a"); !x.Attributes.Cordoned {
			t.Errorf("converged, and the other shows %+v", x)
		}

		a.close()
		if err := a.WaitConverged(c.t.Context()); !errors.Is(err, clusterparts.ErrClosed) {
			t.Errorf("after Close: %v", err)
		}
	})
}

// Minor changes of resources are announced every ten seconds, larger ones at once.
func TestMinorChanges(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.form(3, 3, 0, 3*time.Second)
		a, b := c.nodes[0], c.nodes[1]
		set := func(v int64) {
			if err := a.Set(func(x *membership.Attributes) { x.Resources = map[string]int64{"free": v} }); err != nil {
				t.Fatal(err)
			}
		}

		seen := func() int64 { x, _ := b.Member(a.name); return x.Attributes.Resources["free"] }
		set(1000)
		time.Sleep(time.Second)
		if seen() != 1000 {
			t.Fatal(seen())
		}

		before := a.Self().Revision
		for i := range int64(300) { // 30 s
			set(1000 + i%40)
			time.Sleep(100 * time.Millisecond)
		}

		if told := a.Self().Revision - before; told < 2 || told > 4 {
			t.Errorf("told %d times in 30 s", told)
		}

		set(1039)
		time.Sleep(12 * time.Second)
		if seen() != 1039 {
			t.Errorf("the last value never came: %d", seen())
		}

		set(500)
		time.Sleep(time.Second)
		if seen() != 500 {
			t.Errorf("half was not told at once: %d", seen())
		}
	})
}

// Minor changes are announced in time even if the member keeps refuting suspicions.
func TestMinorChangesWhileSuspected(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.form(3, 3, 0, 3*time.Second)
		a, b := c.nodes[0], c.nodes[1]
		set := func(v int64) {
			if err := a.Set(func(x *membership.Attributes) { x.Resources = map[string]int64{"free": v} }); err != nil {
				t.Fatal(err)
			}
		}

		set(1000)
		time.Sleep(time.Second)
		set(1001)

		p, err := c.net.Host("enemy").ListenPacket(c.t.Context(), "udp", ":0")
		if err != nil {
			t.Fatal(err)
		}
		defer p.Close()

		e := packet.Envelope{Label: "test"}
		wire := func(n *node) string { return membership.WireName(n.name, n.Self().Boot) }
		for range 10 {
			_, err := p.WriteTo(e.SealPacket(packet.EncodeSuspectProbe(wire(a), 100, wire(b), b.Addr())),
				udpAddr(a.Addr()))
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(2 * time.Second)
		}

		if x, _ := b.Member(a.name); x.Attributes.Resources["free"] != 1001 {
			t.Errorf("after 20 s the others have %v", x.Attributes.Resources)
		}
	})
}
