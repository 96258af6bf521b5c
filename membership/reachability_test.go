package membership_test

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/membership"
)

// udpFirewall drops a host's packets, by direction.
type udpFirewall struct {
	clusterparts.Network
	net.PacketConn
	dropIn, dropOut atomic.Bool
}

func (f *udpFirewall) ListenPacket(ctx context.Context, network, addr string) (_ net.PacketConn, err error) {
	f.PacketConn, err = f.Network.ListenPacket(ctx, network, addr)
	return f, err
}

func (f *udpFirewall) WriteTo(b []byte, to net.Addr) (int, error) {
	if f.dropOut.Load() {
		return len(b), nil
	}
	return f.PacketConn.WriteTo(b, to)
}

func (f *udpFirewall) ReadFrom(b []byte) (int, net.Addr, error) {
	for {
		if n, from, err := f.PacketConn.ReadFrom(b); err != nil || !f.dropIn.Load() {
			return n, from, err
		}
	}
}

func TestUDPBlocked(t *testing.T) {
	for _, drop := range []struct{ in, out bool }{{true, true}, {true, false}, {false, true}} {
		simulate(t, 1, lan, func(c *cluster) {
			c.form(3, 1, 0, 3*time.Second)
			firewall := &udpFirewall{Network: c.net.Host("x")}
			firewall.dropIn.Store(drop.in)
			firewall.dropOut.Store(drop.out)
			x := c.open("x", "x", c.seeds(1), func(cfg *membership.Config) { cfg.Network = firewall })
			time.Sleep(12 * time.Second)

			for _, n := range []*node{c.nodes[1], x} {
				c.must(n.Set(func(a *membership.Attributes) { a.Cordoned = true }))
				c.within(3*time.Second, "a change of "+n.name, c.converged)
			}

			for _, n := range c.nodes {
				seen, _ := n.Member("x")
				s := n.Stats()
				if s.UDPBlocked != (n == x) || s.Degraded != (n == x) || (s.Health == 7) != (n == x) || s.Unreachable ||
					seen.Health != 7 {
					t.Errorf("%+v: %s sees health %d, and has %+v", drop, n.name, seen.Health, s)
				}
			}

			firewall.dropIn.Store(false)
			firewall.dropOut.Store(false)
			time.Sleep(3 * time.Second)
			before := x.Stats()
			time.Sleep(7 * time.Second)
			if s := x.Stats(); before.UDPBlocked || before.Degraded || s.Repairs > before.Repairs+1 {
				t.Errorf("%+v: with UDP: %+v, then %+v", drop, before, s)
			}
		})
	}
}

// The advertised address leads nowhere, or to another member.
func TestUnreachable(t *testing.T) {
	for _, host := range []string{"nowhere", nodeName(1)} {
		simulate(t, 1, lan, func(c *cluster) {
			c.form(3, 1, 0, 3*time.Second)
			c.net.Host("nowhere").Crash(memnet.Silent)

			var log strings.Builder
			x := c.open("x", "x", c.seeds(1), logTo(&log), func(cfg *membership.Config) {
				cfg.Advertise = parse(t, c.addr(host))
			})

			c.until(25*time.Second, "told", func() bool { return x.Self().Unreachable })
			time.Sleep(2 * time.Second)
			c.within(30*time.Second, "failed to the others", c.allSee("x", membership.Failed))

			s := x.Stats()
			if !s.Unreachable || !s.Degraded || s.UDPBlocked || s.Repairs > 0 || c.nodes[0].Stats().Unreachable {
				t.Errorf("%s: %+v", host, s)
			}

			x.close()
			if strings.Count(log.String(), "cannot reach this one") != 1 {
				t.Errorf("%s: logged %s", host, &log)
			}
		})
	}
}
