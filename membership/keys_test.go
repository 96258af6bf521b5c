package membership_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// Keys are rotated without losing a member, and a step is refused if some member missed the previous one.
func TestChangeKeys(t *testing.T) {
	old, fresh := []byte(strings.Repeat("o", 32)), []byte(strings.Repeat("f", 32))
	forEachSeed(t, 3, func(t *testing.T, seed uint64) {
		simulate(t, seed, memnet.Link{Latency: lan.Latency, Jitter: lan.Jitter, Loss: 0.05}, func(c *cluster) {
			c.edit = func(cfg *membership.Config) {
				if cfg.Keys == nil {
					cfg.Keys = [][]byte{old}
				}
			}

			c.form(6, 3, 0, 5*time.Second)
			ctx, a, b := c.t.Context(), c.nodes[0], c.nodes[5]
			missing := func(err error, names ...string) {
				t.Helper()
				var m *membership.MissingError
				if !errors.As(err, &m) || !slices.Equal(m.Members, names) {
					t.Errorf("%v, want one that names %v", err, names)
				}
			}

			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}

			if err := a.AddKey(ctx, []byte("short")); !errors.Is(err, membership.ErrKey) {
				t.Error(err)
			}

			missing(a.UseKey(ctx, fresh), nodeName(0), nodeName(1), nodeName(2), nodeName(3), nodeName(4), nodeName(5))
			missing(a.RemoveKey(ctx, old), nodeName(0), nodeName(1), nodeName(2), nodeName(3), nodeName(4), nodeName(5))
			must(a.AddKey(ctx, fresh))
			must(a.AddKey(ctx, fresh))

			// A member that joins now has only the old key.
			c.open("late", "late", c.seeds(3))
			c.within(5*time.Second, "late", c.converged)
			missing(a.UseKey(ctx, fresh), "late")
			must(a.AddKey(ctx, fresh))
			b.crash()
			c.within(10*time.Second, "crash", c.allSee(b.name, membership.Failed))
			missing(a.UseKey(ctx, fresh), b.name)
			must(a.Forget(ctx, b.name))
			must(a.UseKey(ctx, fresh))
			must(a.RemoveKey(ctx, old))
			time.Sleep(longQuiet)
			c.within(0, "later", c.converged)

			for _, n := range c.up() {
				for _, o := range c.up() {
					if n.saw(o.name, membership.Failed) {
						t.Errorf("%s thought that %s had failed", n.name, o.name)
					}
				}
			}

			stale := c.open("stale", "stale", c.seeds(3))
			time.Sleep(5 * time.Second)
			if stale.Stats().Alive != 1 {
				t.Error("one with the old key was let in")
			}

			stale.close()
			// A last attempt to join may still be under way, and would succeed once the old key is back. Let its
			// streams time out.
			time.Sleep(10 * time.Second)
			c.open("new", "new", c.seeds(3), func(cfg *membership.Config) { cfg.Keys = [][]byte{fresh} })
			c.within(5*time.Second, "one with the new key", c.converged)
			hasty := c.open("hasty", "hasty", c.seeds(3), func(cfg *membership.Config) { cfg.Keys = [][]byte{fresh} })
			must(hasty.AddKey(ctx, old)) // must reach all members, although it has not joined yet
			must(a.UseKey(ctx, old))
		})
	})

	simulate(t, 1, lan, func(c *cluster) {
		c.form(1, 0, 0, time.Second)
		if err := c.nodes[0].UseKey(c.t.Context(), fresh); !errors.Is(err, membership.ErrNoKeys) {
			t.Error(err)
		}
	})
}

// wiretap calls inspect with all that is written to outbound streams.
type wiretap struct {
	clusterparts.Network
	net.Conn
	inspect func([]byte)
}

func (w wiretap) DialContext(ctx context.Context, network, addr string) (_ net.Conn, err error) {
	w.Conn, err = w.Network.DialContext(ctx, network, addr)
	return w, err
}

func (w wiretap) Write(b []byte) (int, error) {
	w.inspect(b)
	return w.Conn.Write(b)
}

// checkNothingRefused lets all members talk to each other, by packets and by streams.
func (c *cluster) checkNothingRefused() {
	c.t.Helper()
	time.Sleep(2 * time.Second)
	c.within(0, "one cluster", c.converged)

	for _, n := range c.up() {
		for _, err := range n.Query(c.t.Context(), "unknown", nil) {
			if s := n.Stats(); !errors.Is(err, membership.ErrUnanswered) || s.BadKey+s.Malformed > 0 {
				c.t.Errorf("%s: %v, %+v", n.name, err, s)
			}
		}
	}
}

func TestTurnEncryptionOnAndOff(t *testing.T) {
	key, plain := []byte(strings.Repeat("k", 32)), membership.Plaintext()
	simulate(t, 1, lan, func(c *cluster) {
		c.edit = func(cfg *membership.Config) {
			cfg.Network = wiretap{Network: cfg.Network, inspect: func(b []byte) {
				if bytes.Contains(b, key) {
					t.Error("the key travels in the clear")
				}
			}}
		}

		c.form(3, 1, 0, 3*time.Second)
		a := c.nodes[0]
		for i, step := range []struct {
			apply                      func(context.Context, []byte) error
			key                        []byte
			encrypts, acceptsPlaintext bool
		}{
			{a.AddKey, key, false, true}, {a.UseKey, key, true, true}, {a.RemoveKey, plain, true, false},
			{a.AddKey, plain, true, true}, {a.UseKey, plain, false, true}, {a.RemoveKey, key, false, true},
		} {
			c.must(step.apply(c.t.Context(), step.key))
			c.checkNothingRefused()
			for _, n := range c.nodes {
				if s := n.Stats(); s.Encrypts != step.encrypts || s.AcceptsPlaintext != step.acceptsPlaintext {
					t.Errorf("step %d: %s: %+v", i, n.name, s)
				}
			}
		}
	})
}

func TestTurnEncryptionOnByRestarts(t *testing.T) {
	key, plain := []byte(strings.Repeat("k", 32)), membership.Plaintext()
	simulate(t, 1, lan, func(c *cluster) {
		c.form(2, 2, 0, 3*time.Second)
		for _, keys := range [][][]byte{{plain, key}, {key, plain}, {key}} {
			for _, n := range c.up() {
				c.must(n.Shutdown(c.t.Context()))
				n.close()
				c.open(n.name, n.host, c.seeds(2), func(cfg *membership.Config) { cfg.Keys = keys })
				c.checkNothingRefused()
			}
		}
	})
}

func withKeyring(keys ...[]byte) func(*membership.Config) {
	return func(cfg *membership.Config) { cfg.Keys = keys }
}

// A member that still accepts plaintext lets one without its key join, but not change its keys.
func TestKeyStepsNeedTheKey(t *testing.T) {
	key, other, plain := []byte(strings.Repeat("k", 32)), []byte(strings.Repeat("o", 32)), membership.Plaintext()
	simulate(t, 1, lan, func(c *cluster) {
		ctx, a := c.t.Context(), c.open("a", "a", nil, withKeyring(key, plain))
		x := c.open("x", "x", []string{c.addr("a")})

		response, err := membership.SendUnsealedKeyOp(ctx, x.Members, c.addr("a"), packet.UseKey, plain)
		if err != nil || !strings.Contains(string(response), membership.ErrNoKeys.Error()) {
			t.Errorf("an unencrypted step: %q, %v", response, err)
		}

		for i, err := range []error{x.UseKey(ctx, plain), x.AddKey(ctx, other)} {
			if !errors.As(err, new(*membership.MissingError)) || !strings.Contains(err.Error(), "holds a key") {
				t.Errorf("step %d: %v", i, err)
			}
		}

		if !a.Stats().Encrypts {
			t.Error("encryption was turned off")
		}
	})
}

// A step that only one of two members has taken can be repeated on either.
func TestRepeatHalfDoneKeyStep(t *testing.T) {
	key, next, plain := []byte(strings.Repeat("k", 32)), []byte(strings.Repeat("n", 32)), membership.Plaintext()
	type keys = [][]byte
	for name, step := range map[string]struct {
		before, after keys
		apply         func(*membership.Members, context.Context, []byte) error
		key           []byte
	}{
		"add the first key":   {keys{plain}, keys{plain, key}, (*membership.Members).AddKey, key},
		"add a second key":    {keys{plain, key}, keys{plain, key, next}, (*membership.Members).AddKey, next},
		"use the key":         {keys{plain, key}, keys{key, plain}, (*membership.Members).UseKey, key},
		"use plaintext":       {keys{key, plain}, keys{plain, key}, (*membership.Members).UseKey, plain},
		"remove the last key": {keys{plain, key}, keys{plain}, (*membership.Members).RemoveKey, key},
	} {
		for caller := range 2 {
			simulate(t, 1, lan, func(c *cluster) {
				c.open("a", "a", nil, withKeyring(step.before...))
				c.open("b", "b", []string{c.addr("a")}, withKeyring(step.after...))
				c.within(3*time.Second, name, c.converged)
				if err := step.apply(c.nodes[caller].Members, c.t.Context(), step.key); err != nil {
					t.Errorf("%s, on member %d: %v", name, caller, err)
				}
			})
		}
	}
}
