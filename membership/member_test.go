package membership_test

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/membership"
)

// A member that reaches few others reports bad health, and later its recovery, to all members.
func TestHealth(t *testing.T) {
	forEachSeed(t, 3, func(t *testing.T, seed uint64) {
		simulate(t, seed, lan, func(c *cluster) {
			c.form(10, 3, 0, 3*time.Second)
			sick := c.nodes[9]
			said := func(ok func(uint8) bool) func() string {
				return func() string {
					for _, n := range c.nodes {
						if x, _ := n.Member(sick.name); !ok(x.Health) {
							return fmt.Sprintf("%s thinks its health %d, itself %d",
								n.name, x.Health, sick.Stats().Health)
						}
					}
					return ""
				}
			}

			c.within(0, "well", said(func(h uint8) bool { return h == 0 }))
			for _, n := range c.nodes[:7] {
				c.net.Cut(sick.host, n.host)
				c.net.Cut(n.host, sick.host)
			}

			bad := c.within(time.Minute, "unwell", said(func(h uint8) bool { return h >= 4 }))
			c.net.Heal()
			good := c.within(3*time.Minute, "well again", said(func(h uint8) bool { return h == 0 }))
			t.Logf("unwell after %v, well again after %v", bad, good)
		})
	})
}

// Each announcement increases the incarnation, and all members learn the latest one.
func TestIncarnation(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.form(5, 3, 0, 3*time.Second)
		last := uint32(0)
		for i := range 3 {
			if err := c.nodes[4].Set(func(a *membership.Attributes) { a.Cordoned = i%2 == 0 }); err != nil {
				t.Fatal(err)
			}

			time.Sleep(time.Second)
			self := c.nodes[4].Self().Incarnation
			for _, n := range c.nodes {
				if x, _ := n.Member(nodeName(4)); x.Incarnation != self || self <= last {
					t.Errorf("%s thinks it %d, itself %d, before it was %d", n.name, x.Incarnation, self, last)
				}
			}

			last = self
		}
	})
}

// A member's view counts as agreed while another member has the same view.
func TestAgreed(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.form(3, 3, 0, 3*time.Second)
		is := func(want ...bool) func() string {
			return func() string {
				for i, n := range c.nodes {
					if x, _ := n.Member(nodeName(0)); x.Agreed != want[i] {
						return fmt.Sprintf("%s: agreed %v", n.name, x.Agreed)
					}
				}
				return ""
			}
		}

		c.within(3*time.Second, "all agree", is(true, true, true))
		time.Sleep(time.Minute)
		c.net.Partition([]string{nodeName(2)})
		c.within(15*time.Second, "one is alone", is(true, true, false))
		time.Sleep(time.Minute)
		c.within(0, "one is still alone", is(true, true, false))

		for _, n := range c.nodes {
			for _, s := range n.history(nodeName(0)) {
				if !s.ev.Value.Agreed && s.at > 3*time.Second && n.name != nodeName(2) {
					t.Errorf("%s was in doubt at %v", n.name, s.at)
				}
			}
		}

		c.net.Heal()
		c.within(15*time.Second, "all agree again", is(true, true, true))
	})
}

// A member publishes its addresses of both IP families.
func TestAddrs(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		six := netip.MustParseAddr("fd00::1")
		a := c.open(nodeName(0), nodeName(0), nil, func(cfg *membership.Config) {
			cfg.Attributes.Addrs = []netip.Addr{six}
		})

		b := c.open(nodeName(1), nodeName(1), c.seeds(1))
		c.within(3*time.Second, "both", c.converged)

		x, _ := b.Member(a.name)
		if got := x.Addrs(); !slices.Equal(got, []netip.Addr{a.Addr().Addr(), six}) {
			t.Errorf("addresses %v", got)
		}
		if x, _ := a.Member(b.name); len(x.Addrs()) != 1 {
			t.Errorf("addresses %v", x.Addrs())
		}
	})
}
