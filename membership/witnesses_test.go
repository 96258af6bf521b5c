package membership_test

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
)

// firstSuspicion returns when any live member first suspected one of the victims, after a time.
func (c *cluster) firstSuspicion(victims []*node, after time.Duration) time.Duration {
	first := time.Duration(math.MaxInt64)
	for _, n := range c.up() {
		for _, v := range victims {
			for _, e := range n.history(v.name) {
				if e.ev.Value.State == membership.Suspect && e.at > after {
					first = min(first, e.at)
				}
			}
		}
	}

	return first
}

// The formula of docs/parts/membership.md, from the first suspicion on. The wait before it is random.
func TestCrashTimeFormula(t *testing.T) {
	const interval, gossip = 500 * time.Millisecond, 100 * time.Millisecond
	cases := []struct{ members, restarts, crashes int }{
		{2, 0, 1}, {3, 0, 1}, {3, 1, 1}, {4, 0, 3}, {5, 0, 3}, {6, 0, 2}, {10, 0, 7},
	}
	if scale.Factor() >= 1 {
		cases = append(cases, struct{ members, restarts, crashes int }{100, 0, 1})
	}

	isSampled := scale.RaceSample(t, 2)
	for i, s := range cases {
		if !isSampled(i) {
			continue
		}

		t.Run(fmt.Sprintf("%+v", s), func(t *testing.T) {
			intervals := 4 * max(1, math.Log10(float64(s.members)))
			if s.crashes > 1 {
				intervals += 4
			}

			limit := time.Duration(intervals*float64(interval)) + 10*gossip
			forEachSeed(t, max(1, 40/s.members), func(t *testing.T, seed uint64) {
				simulate(t, seed, lan, func(c *cluster) {
					c.form(s.members, 2, time.Second, 20*time.Second)
					for range s.restarts {
						n := c.up()[0]
						c.must(n.Shutdown(c.t.Context()))
						n.close()
						c.open(n.name, n.host, c.seeds(2))
						c.within(20*time.Second, "back", c.converged)
					}

					time.Sleep(2*time.Second + time.Duration(rand.New(rand.NewPCG(seed, 1)).Int64N(int64(time.Second))))
					victims, began := c.up()[s.members-s.crashes:], c.now()
					for _, n := range victims {
						c.net.Partition([]string{n.host})
						n.crash()
					}

					for _, n := range victims {
						c.within(20*time.Second, "failed", c.allSee(n.name, membership.Failed))
					}

					if took := c.now() - c.firstSuspicion(victims, began); took > limit {
						t.Errorf("%v from the first suspicion until all show the failures, want at most %v\n%s",
							took, limit, c.dump())
					}
				})
			})
		})
	}
}

// deafHost loses the packets that name another member, while it is told to.
type deafHost struct {
	*memnet.Host
	about atomic.Pointer[string]
}

type deafConn struct {
	net.PacketConn
	host *deafHost
}

func (h *deafHost) ListenPacket(ctx context.Context, network, addr string) (net.PacketConn, error) {
	c, err := h.Host.ListenPacket(ctx, network, addr)
	return deafConn{c, h}, err
}

func (c deafConn) ReadFrom(b []byte) (int, net.Addr, error) {
	for {
		n, from, err := c.PacketConn.ReadFrom(b)
		if about := c.host.about.Load(); err != nil || about == nil || !bytes.Contains(b[:n], []byte(*about+"~")) {
			return n, from, err
		}
	}
}

// A member that gossip about a crash does not reach gets no confirmations, and takes the verdict from a push/pull.
func TestRepairCarriesFailure(t *testing.T) {
	forEachSeed(t, 10, func(t *testing.T, seed uint64) {
		for _, secured := range []bool{false, true} {
			simulate(t, seed, lan, func(c *cluster) {
				if secured {
					c.enableTLS()
				}

				c.form(5, 2, time.Second, 20*time.Second)
				deaf, victim := &deafHost{Host: c.net.Host("x")}, c.nodes[4]
				c.open("x", "x", c.seeds(2), func(cfg *membership.Config) { cfg.Network = deaf })
				c.within(20*time.Second, "joined", c.converged)
				time.Sleep(2 * time.Second)
				deaf.about.Store(&victim.name)
				c.net.Partition([]string{victim.host})
				victim.crash()

				c.until(10*time.Second, "failed elsewhere", func() bool {
					return c.nodes[0].state(victim.name) == membership.Failed
				})

				c.within(6*time.Second, "failed", c.allSee(victim.name, membership.Failed))
			})
		}
	})
}

func TestSoundStartDoesNotWarn(t *testing.T) {
	simulate(t, 1, lan, func(c *cluster) {
		c.enableTLS()
		var logs [3]strings.Builder
		for i := range logs {
			c.open(nodeName(i), nodeName(i), c.seeds(1), logTo(&logs[i]), func(cfg *membership.Config) {
				cfg.Admit = func(string, netip.AddrPort) error { return nil }
			})
		}

		c.within(20*time.Second, "formed", c.converged)
		for i, n := range c.nodes {
			n.close()
			if strings.Contains(logs[i].String(), "ignoring alive") {
				t.Errorf("%s logs:\n%s", n.name, &logs[i])
			}
		}
	})
}
