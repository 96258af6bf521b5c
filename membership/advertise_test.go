package membership_test

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/membership"
)

// roamingHost has routes from one of its host's addresses, or none.
type roamingHost struct {
	*memnet.Host
	source   atomic.Pointer[netip.Addr]
	lostIPv4 atomic.Bool
}

func (h *roamingHost) routeFrom(a netip.Addr) { h.source.Store(&a) }

func (h *roamingHost) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	source := h.source.Load()
	if source == nil {
		return nil, errors.New("network is unreachable")
	}
	if network == "udp" {
		addr = netip.AddrPortFrom(*source, 9).String()
	}
	return h.Host.DialContext(ctx, network, addr)
}

func (h *roamingHost) ListenPacket(ctx context.Context, network, addr string) (net.PacketConn, error) {
	if h.lostIPv4.Load() && netip.MustParseAddrPort(addr).Addr() == h.Addr() {
		return nil, errors.New("cannot assign requested address")
	}
	return h.Host.ListenPacket(ctx, network, addr)
}

func (c *cluster) openRoaming() (*node, *roamingHost) {
	h := &roamingHost{Host: c.net.Host("x")}
	x := c.open("x", "x", c.seeds(1), func(cfg *membership.Config) {
		cfg.Listen, cfg.Network, cfg.Attributes.Cordoned = ":7946", h, true
	})

	// A route that came within the first round would let the member join while it still advertises loopback.
	synctest.Wait()
	return x, h
}

// A member announces an address that comes late, and one that changes. Its own view is not disturbed.
func TestAddressChanges(t *testing.T) {
	for _, secured := range []bool{false, true} {
		simulate(t, 1, lan, func(c *cluster) {
			if secured {
				c.enableTLS()
			}

			c.form(2, 1, 0, 3*time.Second)
			x, host := c.openRoaming()
			time.Sleep(2 * time.Second)

			for _, addr := range []netip.Addr{host.Addr(), host.Addr6()} {
				host.routeFrom(addr)
				c.until(7*time.Second, "noticed", func() bool { return x.Self().Addr.Addr() == addr })
				c.within(3*time.Second, "announced", c.converged)
				c.must(x.WaitConverged(c.t.Context()))
			}

			boot := x.Self().Boot
			time.Sleep(20 * time.Second)
			c.within(0, "later", c.converged)

			self, s := x.Self(), x.Stats()
			if self.Boot != boot || !self.Attributes.Cordoned || s.Conflicts+s.BadIdentity > 0 {
				t.Errorf("%+v, %+v", self, s)
			}

			for _, n := range c.nodes {
				if x.saw(n.name, membership.Failed) {
					t.Errorf("x saw %s fail", n.name)
				}
			}

			x.down = true
			c.must(x.Leave(c.t.Context()))
			c.within(time.Second, "left", c.allSee("x", membership.Left))
		})
	}
}

// A member that dies while the observer changes its address does not stay alive in that view.
func TestCrashDuringAddressChange(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.edit = func(cfg *membership.Config) { cfg.RejoinInterval = 200 * time.Millisecond }
		c.form(1, 0, 0, time.Second)
		x, host := c.openRoaming()
		host.routeFrom(host.Addr())
		c.within(3*time.Second, "joined", c.converged)
		c.nodes[0].crash()
		host.routeFrom(host.Addr6())
		c.until(10*time.Second, "failed", func() bool { return x.state(nodeName(0)) == membership.Failed })
	})
}

func TestListenOnHostName(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.edit = func(cfg *membership.Config) { cfg.Listen = cfg.Name + ":7946" }
		c.form(2, 1, 0, 3*time.Second)
		if got := c.nodes[1].Self().Addr.String(); got != c.addr(nodeName(1)) {
			t.Errorf("advertises %s", got)
		}

		_, err := membership.Open(membership.Config{
			Name:    "x",
			Cluster: "test",
			Listen:  "nowhere:1",
			Network: c.net.Host("x"),
		})
		if !errors.As(err, new(*net.DNSError)) {
			t.Errorf("an unknown name: %v", err)
		}
	})
}

// Offers at the old address move when the machine loses it, with the change of routes or later. Others stay.
func TestOffersFollowAddress(t *testing.T) {
	for _, losses := range [][]bool{{true}, {false, true}} {
		simulate(t, 1, lan, func(c *cluster) {
			c.form(1, 0, 0, time.Second)
			x, host := c.openRoaming()
			want := map[string]netip.AddrPort{
				"store": netip.AddrPortFrom(host.Addr(), 7000),
				"debug": parse(t, "127.0.0.1:6060"),
				"vip":   parse(t, "192.0.2.1:80"),
			}

			c.must(x.Set(func(a *membership.Attributes) { a.Offers = want }))
			host.routeFrom(host.Addr())
			c.within(3*time.Second, "joined", c.converged)
			host.routeFrom(host.Addr6())

			for _, lost := range losses {
				host.lostIPv4.Store(lost)
				if lost {
					want["store"] = netip.AddrPortFrom(host.Addr6(), 7000)
				}
				time.Sleep(8 * time.Second)
				seen, _ := c.nodes[0].Member("x")
				if seen.Addr.Addr() != host.Addr6() || !maps.Equal(seen.Attributes.Offers, want) {
					t.Errorf("lost %t: %+v", lost, seen)
				}
			}
		})
	}
}

func TestDetectedAddrsStayCurrent(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		var log strings.Builder
		x := c.open("x", "x", nil, logTo(&log), func(cfg *membership.Config) { cfg.MaxAttributes = 30 })
		detect := func(found, want []netip.Addr) {
			t.Helper()
			membership.SetDetectedAddrs(x.Members, found)
			if got := x.Self().Attributes.Addrs; !slices.Equal(got, want) {
				t.Errorf("found %v: has %v, want %v", found, got, want)
			}
		}

		addrs := func(s string) []netip.Addr { return []netip.Addr{netip.MustParseAddr(s)} }
		first, second, tooLong := addrs("fd00::1"), addrs("fd00::2"), addrs("fd00:1111:2222:3333:4444::1")
		detect(first, first)
		detect(tooLong, first)
		detect(tooLong, first)
		detect(second, second)
		detect(nil, nil)
		c.must(x.Set(func(a *membership.Attributes) { a.Addrs = first }))
		detect(first, first)
		detect(second, first)
		x.close()
		if strings.Count(log.String(), "other IP family") != 1 {
			t.Errorf("logged %s", &log)
		}
	})
}
