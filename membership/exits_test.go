package membership_test

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/membership"
)

// kill ends the node's process. Its host stays up.
func (n *node) kill() {
	n.c.net.Host(n.host).Crash(memnet.Reset)
	n.close()
}

// neighbours returns a node and its successor on the ring.
func (c *cluster) neighbours() []*node {
	first := c.up()[0]
	next := slices.IndexFunc(c.up(), func(n *node) bool { return n.name == membership.Successor(first.Members) })
	return []*node{first, c.up()[next]}
}

func (c *cluster) checkNobodyFailed() {
	c.t.Helper()
	for _, n := range c.up() {
		for _, o := range c.up() {
			if n.saw(o.name, membership.Failed) {
				c.t.Errorf("%s saw %s fail:%s", n.name, o.name, n.around(o.name, membership.Failed))
			}
		}
	}
}

func TestExitIsSeenWithinASecond(t *testing.T) {
	withKey := func(c *cluster) {
		c.edit = func(cfg *membership.Config) { cfg.Keys = [][]byte{[]byte("0123456789abcdef")} }
	}

	for name, s := range map[string]struct {
		members, victims int
		secure           func(*cluster)
		exit             func(*node)
	}{
		"three":          {3, 1, nil, (*node).kill},
		"Close":          {3, 1, nil, (*node).close},
		"keys":           {3, 1, withKey, (*node).close},
		"TLS":            {3, 1, func(c *cluster) { c.enableTLS() }, (*node).close},
		"two neighbours": {5, 2, nil, (*node).kill},
		"many":           {sized(20, 100), 1, nil, (*node).kill},
	} {
		t.Run(name, func(t *testing.T) {
			forEachSeed(t, max(1, 40/s.members), func(t *testing.T, seed uint64) {
				simulate(t, seed, lan, func(c *cluster) {
					if s.secure != nil {
						s.secure(c)
					}
					c.form(s.members, 2, time.Second, 20*time.Second)
					time.Sleep(50 * time.Millisecond) // right after the last join

					victims := c.neighbours()[:s.victims]
					for _, n := range victims {
						s.exit(n)
					}

					c.within(time.Second, "failed", func() string {
						return c.allSee(victims[0].name, membership.Failed)() +
							c.allSee(victims[s.victims-1].name, membership.Failed)()
					})

					time.Sleep(10 * time.Second)
					c.checkNobodyFailed()
				})
			})
		})
	}
}

// Without a second witness, an exit is left to the probes.
func TestExitWithoutWitness(t *testing.T) {
	for members := 2; members <= 3; members++ {
		simulate(t, 1, lan, func(c *cluster) {
			c.form(members, 1, 0, 20*time.Second)
			time.Sleep(time.Second)
			for _, n := range c.nodes[1:] {
				n.kill()
			}

			took := c.within(10*time.Second, "failed", c.allSee(nodeName(1), membership.Failed))
			if took < 2*time.Second {
				t.Errorf("one of %d members failed another after %v", members, took)
			}
		})
	}
}

func TestQuickRestartsAreNotDamped(t *testing.T) {
	for _, down := range []time.Duration{0, 300 * time.Millisecond, 2 * time.Second, 8 * time.Second} {
		simulate(t, 1, lan, func(c *cluster) {
			c.form(4, 2, 0, 20*time.Second)
			x, shown := c.nodes[3], 0
			for range 4 {
				time.Sleep(time.Second)
				x.kill()
				time.Sleep(down)
				x = c.open(x.name, x.host, c.seeds(2))
				time.Sleep(time.Second)
				if c.converged() == "" {
					shown++
				}
			}

			want := 4
			if down > 5*time.Second { // a crash loop
				want = 1
			}
			if shown != want {
				t.Errorf("down for %v: %d of 4 restarts were shown at once, want %d", down, shown, want)
			}
		})
	}
}

// A Shutdown that is cut short has announced itself to a few members only.
func TestShutdownIsNoExit(t *testing.T) {
	forEachSeed(t, 10, func(t *testing.T, seed uint64) {
		simulate(t, seed, lan, func(c *cluster) {
			c.form(12, 2, time.Second, 20*time.Second)
			time.Sleep(3 * time.Second)
			ctx, cancel := context.WithTimeout(c.t.Context(), 110*time.Millisecond)
			defer cancel()

			x := c.nodes[5]
			_ = x.Shutdown(ctx)
			x.close()
			c.within(5*time.Second, "stopped", c.allSee(x.name, membership.Stopped))

			time.Sleep(10 * time.Second)
			for _, n := range c.up() {
				if n.saw(x.name, membership.Failed) {
					t.Errorf("%s saw a failure", n.name)
				}
			}
		})
	})
}

// A member that gossip about an exit does not reach takes the verdict from a push/pull.
func TestRepairCarriesExit(t *testing.T) {
	forEachSeed(t, 10, func(t *testing.T, seed uint64) {
		simulate(t, seed, lan, func(c *cluster) {
			c.form(7, 2, time.Second, 20*time.Second)
			deaf := &deafHost{Host: c.net.Host("x")}
			x := c.open("x", "x", c.seeds(2), func(cfg *membership.Config) { cfg.Network = deaf })
			c.within(20*time.Second, "joined", c.converged)
			time.Sleep(2 * time.Second)

			victim := c.nodes[slices.IndexFunc(c.nodes, func(n *node) bool {
				return membership.Successor(n.Members) != "x" && membership.Successor(x.Members) != n.name
			})]
			deaf.about.Store(&victim.name)
			victim.kill()
			c.within(6*time.Second, "failed", c.allSee(victim.name, membership.Failed))
		})
	})
}

// Each disruption ends all tethers, and lasts too short a time for probes to fail anybody.
func TestBrokenTetherFailsNobody(t *testing.T) {
	type scene struct {
		*cluster
		wall     *firewall
		from, to *memnet.Host // the ends of a tether
	}

	for name, disrupt := range map[string]func(s scene){
		"a proxy closes idle streams": func(s scene) { s.wall.breakStreams(io.EOF) },
		"a member is rejected by all": func(s scene) {
			s.wall.reject(func(from, _ netip.Addr) bool { return from == s.from.Addr() })
			s.wall.breakStreams(io.EOF)
		},
		"a member rejects one": func(s scene) {
			s.wall.reject(func(from, to netip.Addr) bool { return from == s.from.Addr() && to == s.to.Addr() })
			s.wall.breakStreams(io.EOF)
		},
		"a member rejects all": func(s scene) {
			s.wall.reject(func(_, to netip.Addr) bool { return to == s.to.Addr() })
			s.wall.breakStreams(syscall.ECONNRESET)
		},
		"a member rejects all while the ring changes": func(s scene) {
			s.wall.reject(func(_, to netip.Addr) bool { return to == s.to.Addr() })
			for i := range 4 {
				s.open(fmt.Sprint("x", i), fmt.Sprint("x", i), []string{s.addr(s.from.Name())})
			}
		},
		"a member is starved": func(s scene) {
			s.to.Pause()
			s.wall.breakStreams(io.EOF)
		},
		"a member's packets are lost": func(s scene) {
			for _, n := range s.nodes {
				s.net.Cut(s.to.Name(), n.host)
			}
			s.wall.breakStreams(io.EOF)
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, members := range []int{3, 7} {
				simulate(t, 1, lan, func(c *cluster) {
					wall := c.installFirewall()
					c.form(members, 2, time.Second, 20*time.Second)
					time.Sleep(2 * time.Second)

					pair := c.neighbours()
					s := scene{c, wall, c.net.Host(pair[0].host), c.net.Host(pair[1].host)}
					disrupt(s)
					time.Sleep(1200 * time.Millisecond)
					wall.reject(nil)
					s.to.Resume()
					c.net.Heal()

					time.Sleep(15 * time.Second)
					c.checkNobodyFailed()

					pair[1].close()
					c.within(time.Second, "tethered again", c.allSee(pair[1].name, membership.Failed))
				})
			}
		})
	}
}

func TestResetCountsIfTheMemberHasSaidSo(t *testing.T) {
	for _, exitResets := range []bool{false, true} {
		simulate(t, 1, lan, func(c *cluster) {
			c.exitResets = exitResets
			wall := c.installFirewall()
			c.form(3, 2, time.Second, 20*time.Second)
			time.Sleep(2 * time.Second)

			pair := c.neighbours()
			wall.breakStreams(syscall.ECONNRESET)
			pair[1].kill()

			time.Sleep(time.Second)
			if isFailed := pair[0].saw(pair[1].name, membership.Failed); isFailed != exitResets {
				t.Errorf("exits reset: %t; failed within a second: %t", exitResets, isFailed)
			}
		})
	}
}

func TestTethersWithoutUDP(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		wall := c.installFirewall()
		wall.noUDP = true
		c.form(3, 2, time.Second, time.Minute)
		time.Sleep(2 * time.Second)

		wall.breakStreams(io.EOF)
		time.Sleep(15 * time.Second)
		c.checkNobodyFailed()

		c.nodes[2].close()
		c.within(time.Second, "failed", c.allSee(nodeName(2), membership.Failed))
	})
}

func TestIdleTethersAreSilent(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.form(5, 2, time.Second, 20*time.Second)
		time.Sleep(15 * time.Second)

		before := c.net.Stats().Dials
		time.Sleep(time.Minute)
		if dials := c.net.Stats().Dials - before; dials > 0 {
			t.Errorf("%d dials before the first periodic push/pull", dials)
		}
	})
}
