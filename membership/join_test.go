package membership_test

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
)

// A cold start converges without a long tail, in any start order. Every tenth seed also spreads the starts over 30 s,
// and in the nightly run adds a cluster of 100.
func TestColdStart(t *testing.T) {
	scale.Gate(t)

	forEachSeed(t, 10, func(t *testing.T, seed uint64) {
		sizes := sized(scale.ForRace([]int{3, 5, 10}, []int{4}), []int{3, 5, 10, 30})
		windows := []time.Duration{0, 5 * time.Second}
		if seed%10 == 1 {
			windows = append(windows, 30*time.Second)
			if scale.Factor() >= nightlyScale {
				sizes = append(sizes, 100)
			}
		}

		for _, n := range sizes {
			for _, window := range windows {
				for _, k := range []int{1, 3} {
					simulate(t, seed, lan, func(c *cluster) {
						d := c.form(n, k, window, 3*time.Second)
						t.Logf("n=%d window=%v seeds=%d: %v", n, window, k, d)
					})
				}
			}
		}
	})
}

// All members see a join, an update and a failure in time.
func TestJoinUpdateCrash(t *testing.T) {
	forEachSeed(t, 5, func(t *testing.T, seed uint64) {
		simulate(t, seed, lan, func(c *cluster) {
			c.form(10, 3, 0, 3*time.Second)
			time.Sleep(10 * time.Second)
			x := c.open("new", "new", c.seeds(3))
			join := c.within(600*time.Millisecond, "join", c.converged)
			time.Sleep(10 * time.Second)
			if err := x.Set(func(a *membership.Attributes) { a.Cordoned = true }); err != nil {
				t.Fatal(err)
			}

			if !x.Self().Attributes.Cordoned {
				t.Error("Self does not show what was Set")
			}

			update := c.within(600*time.Millisecond, "update", c.converged)
			time.Sleep(10 * time.Second)
			x.crash()
			crash := c.within(6*time.Second, "crash", c.allSee("new", membership.Failed))

			suspects := 0
			for _, n := range c.up() {
				if n.saw("new", membership.Suspect) {
					suspects++
				}
			}

			if suspects < 9 {
				t.Errorf("only %d of 10 suspected before", suspects)
			}

			t.Logf("join %v, update %v, crash %v", join, update, crash)
		})
	})
}

// A member without seeds is synced at once, a member with seeds only after it has joined.
func TestSynced(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		late := c.open("late", "late", []string{c.addr("first")})
		time.Sleep(time.Minute)
		if late.synced || late.Stats().Synced {
			t.Error("synced without having met anybody")
		}

		ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
		defer cancel()

		if err := late.WaitReady(ctx, 1); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("ready: %v", err)
		}

		first := c.open("first", "first", nil)
		if err := first.WaitReady(c.t.Context(), 1); err != nil {
			t.Error(err)
		}

		only := c.open("only", "only", []string{c.addr("only")})
		c.within(time.Second, "whose only seed is itself", func() string {
			if !only.Stats().Synced {
				return "not synced"
			}
			return ""
		})

		only.close()
		if err := late.WaitReady(c.t.Context(), 2); err != nil {
			t.Error(err)
		}

		// The first member can learn of late only because late contacts it.
		c.within(time.Second, "both", c.converged)
	})
}

// Other clusters and other keys are refused and counted, and change nothing.
func TestOtherClustersAndKeys(t *testing.T) {
	key := func(b byte) [][]byte { return [][]byte{[]byte(strings.Repeat(string(b), 32))} }
	simulate(t, 1, lan, func(c *cluster) {
		c.edit = func(cfg *membership.Config) {
			if cfg.Keys == nil {
				cfg.Keys = key('a')
			}
		}

		c.form(3, 3, 0, 3*time.Second)
		other := c.open("other", "other", c.seeds(3), func(cfg *membership.Config) { cfg.Cluster = "elsewhere" })
		wrong := c.open("wrong", "wrong", c.seeds(3), func(cfg *membership.Config) { cfg.Keys = key('b') })
		plain := c.open("plain", "plain", c.seeds(3), func(cfg *membership.Config) { cfg.Keys = [][]byte{} })

		both := c.open("both", "both", c.seeds(3), func(cfg *membership.Config) {
			cfg.Keys = append(key('a'), key('b')...)
		})

		time.Sleep(30 * time.Second)
		for _, n := range c.nodes[:3] {
			if got := len(n.All()); got != 4 {
				t.Errorf("%s sees %d members", n.name, got)
			}
			if s := n.Stats(); s.OtherCluster == 0 || s.BadKey == 0 {
				t.Errorf("%s: %+v", n.name, s)
			}
		}

		for _, n := range []*node{other, wrong, plain} {
			if len(n.All()) != 1 || n.Stats().Synced {
				t.Errorf("%s: %+v", n.name, n.Stats())
			}
		}

		if len(both.All()) != 4 {
			t.Errorf("with both keys: %d members", len(both.All()))
		}
	})
}

// A member that Admit rejects is never listed.
func TestAdmit(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.edit = func(cfg *membership.Config) {
			cfg.Admit = func(name string, addr netip.AddrPort) error {
				if !addr.IsValid() || strings.HasPrefix(name, "bad") {
					return errors.New("not on the list")
				}
				return nil
			}
		}

		c.form(5, 3, 0, 5*time.Second)
		bad := c.open("bad", "bad", c.seeds(3), func(cfg *membership.Config) { cfg.Admit = nil })
		bad.down = true // as seen by the others
		time.Sleep(30 * time.Second)

		for _, n := range c.nodes[:5] {
			if _, ok := n.Member("bad"); ok {
				t.Errorf("%s shows who is not admitted", n.name)
			}
			if n.Stats().Refused == 0 {
				t.Errorf("%s was not asked", n.name)
			}
		}

		c.within(0, "the others", c.converged)
	})
}

func TestJoinErrorNamesRefusal(t *testing.T) {
	a, b := []byte(strings.Repeat("a", 32)), []byte(strings.Repeat("b", 32))
	type side struct {
		cluster string
		keys    [][]byte
		tls     bool
	}

	for _, r := range []struct {
		seed, joiner side
		want         error
	}{
		{side{}, side{cluster: "x"}, membership.ErrOtherCluster},
		{side{keys: [][]byte{a}, tls: true}, side{"x", [][]byte{a}, true}, membership.ErrOtherCluster},
		{side{keys: [][]byte{a}}, side{keys: [][]byte{b, a}}, membership.ErrKey},
		{side{keys: [][]byte{a}}, side{}, membership.ErrEncryption},
		{side{}, side{keys: [][]byte{a}}, membership.ErrEncryption},
		{side{tls: true}, side{}, membership.ErrNoIdentity},
		{side{}, side{tls: true}, membership.ErrNoIdentity},
	} {
		simulate(t, 1, lan, func(c *cluster) {
			ca := newAuthority(t)
			c.edit = func(cfg *membership.Config) {
				s := map[string]side{"seed": r.seed, "joiner": r.joiner}[cfg.Name]
				cfg.Cluster, cfg.Keys = "test"+s.cluster, s.keys
				if s.tls {
					cfg.TLS = ca.tls(cfg.Name, time.Hour)
				}
			}

			c.open("seed", "seed", nil)
			c.net.Host("dead").Crash(memnet.Silent)
			var log strings.Builder
			x := c.open("joiner", "joiner", []string{c.addr("seed"), c.addr("dead")}, logTo(&log))

			// Just after the dead seed has timed out.
			ctx, cancel := context.WithTimeout(c.t.Context(), 2100*time.Millisecond)
			defer cancel()

			if err := x.WaitReady(ctx, 2); !errors.Is(err, r.want) || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("%+v: %v", r, err)
			}

			x.close()
			if !strings.Contains(log.String(), r.want.Error()) {
				t.Errorf("%+v: logged %s", r, &log)
			}
		})
	}
}

// Seeds that are looked up get time to list others, and a member that has met nobody says so.
func TestSeedsLeadOnlyToSelf(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		var listed atomic.Int32
		listed.Store(1)
		x := c.open(nodeName(0), nodeName(0), nil, func(cfg *membership.Config) {
			cfg.SeedsFunc = func(context.Context) ([]string, error) { return c.seeds(int(listed.Load())), nil }
		})

		c.open(nodeName(1), nodeName(1), nil)
		time.Sleep(4 * time.Second)
		if x.Stats().Synced {
			t.Error("synced at once")
		}

		c.until(8*time.Second, "synced", func() bool { return x.Stats().Synced })
		if !x.Stats().Alone || !errors.Is(x.JoinError(), membership.ErrAlone) {
			t.Errorf("%+v, %v", x.Stats(), x.JoinError())
		}

		listed.Store(2)
		c.until(7*time.Second, "joined", func() bool { return !x.Stats().Alone && x.JoinError() == nil })
	})
}

func TestPeersFileIsRetried(t *testing.T) {
	file := filepath.Join(t.TempDir(), "peers.json")
	simulate(t, 1, lan, func(c *cluster) {
		c.form(1, 0, 0, time.Second)
		c.must(os.Mkdir(file+".new", 0o700)) // makes the write fail
		c.open("x", "x", c.seeds(1), func(cfg *membership.Config) { cfg.Dir = filepath.Dir(file) })
		time.Sleep(7 * time.Second)
		c.must(os.Remove(file + ".new"))
		time.Sleep(7 * time.Second)
		_, err := os.Stat(file)
		c.must(err)
	})
}

// gatedDialer is a host whose dials fail while blocked is set.
type gatedDialer struct {
	*memnet.Host
	blocked *atomic.Bool
}

func (g gatedDialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if g.blocked.Load() {
		return nil, errors.New("blocked")
	}
	return g.Host.DialContext(ctx, network, address)
}

// Gossip to its old address can give a restarted member the whole view. Then no repair starts a push/pull, and it has
// to join by itself.
func TestJoinsMemberKnownFromGossip(t *testing.T) {
	for _, seed := range []string{"dead", "a", ""} {
		t.Run("seed="+seed, func(t *testing.T) {
			simulate(t, 1, lan, func(c *cluster) {
				var blocked atomic.Bool
				c.edit = func(cfg *membership.Config) { cfg.Network = gatedDialer{c.net.Host(cfg.Name), &blocked} }
				c.net.Host("dead").Crash(memnet.Silent)
				a := c.open("a", "a", nil)
				x := c.open("x", "x", []string{c.addr("a")})
				c.within(time.Second, "formed", c.converged)
				blocked.Store(true)
				x.close()

				var seeds []string
				if seed != "" {
					seeds = []string{c.addr(seed)}
				}

				x = c.open("x", "x", seeds)
				c.must(a.Set(func(a *membership.Attributes) { a.Cordoned = true })) // something to gossip about
				time.Sleep(20 * time.Second)
				if m, _ := x.Member("a"); !m.State.Up() {
					t.Fatalf("gossip has not reached x: %+v", x.All())
				}

				if seed != "" && x.Stats().Synced {
					t.Errorf("synced without a push/pull: %v", x.JoinError())
				}

				blocked.Store(false)
				c.until(10*time.Second, "joined", func() bool { s := x.Stats(); return s.Synced && !s.Alone })
			})
		})
	}
}
