package memnet_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/hashicorp/memberlist"
)

// gossip is a memberlist.Transport on a host.
type gossip struct {
	host    *memnet.Host
	l       net.Listener
	pc      net.PacketConn
	packets chan *memberlist.Packet
	streams chan net.Conn
	stop    chan struct{}
	once    sync.Once
	wg      sync.WaitGroup
}

func newGossip(h *memnet.Host) (*gossip, error) {
	l, err := h.Listen(context.Background(), "tcp", ":7946")
	if err != nil {
		return nil, err
	}

	pc, err := h.ListenPacket(context.Background(), "udp", ":7946")
	if err != nil {
		l.Close()
		return nil, err
	}

	g := &gossip{
		host:    h,
		l:       l,
		pc:      pc,
		packets: make(chan *memberlist.Packet),
		streams: make(chan net.Conn),
		stop:    make(chan struct{}),
	}

	g.wg.Go(g.accept)
	g.wg.Go(g.read)
	return g, nil
}

func (g *gossip) accept() {
	for {
		c, err := g.l.Accept()
		if err != nil {
			return
		}
		select {
		case g.streams <- c:
		case <-g.stop:
			c.Close()
		}
	}
}

func (g *gossip) read() {
	for {
		buf := make([]byte, 65536)
		k, from, err := g.pc.ReadFrom(buf)
		if err != nil {
			return
		}

		select {
		case g.packets <- &memberlist.Packet{Buf: buf[:k], From: from, Timestamp: time.Now()}:
		case <-g.stop:
			return
		}
	}
}

func (g *gossip) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return g.host.Addr().AsSlice(), 7946, nil
}
func (g *gossip) WriteTo(b []byte, addr string) (time.Time, error) {
	ap, err := netip.ParseAddrPort(addr)
	if err != nil {
		return time.Time{}, err
	}
	_, err = g.pc.WriteTo(b, net.UDPAddrFromAddrPort(ap))
	return time.Now(), err
}
func (g *gossip) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return g.host.DialContext(ctx, "tcp", addr)
}
func (g *gossip) PacketCh() <-chan *memberlist.Packet { return g.packets }
func (g *gossip) StreamCh() <-chan net.Conn           { return g.streams }
func (g *gossip) Shutdown() error {
	g.once.Do(func() {
		close(g.stop)
		g.l.Close()
		g.pc.Close()
	})
	g.wg.Wait()
	return nil
}

func TestMemberlistRunsOnIt(t *testing.T) {
	for name, link := range map[string]memnet.Link{
		"perfect": {},
		"lossy":   {Latency: 5 * time.Millisecond, Jitter: 5 * time.Millisecond, Loss: 0.05, Duplicate: 0.05, Reorder: 0.05},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				leak.Check(t)
				n := memnet.New(memnet.Config{Seed: 2, Link: link})
				var nodes []*memberlist.Memberlist
				for i := range 5 {
					g, err := newGossip(n.Host(fmt.Sprintf("m%d", i)))
					if err != nil {
						t.Fatal(err)
					}

					c := memberlist.DefaultLANConfig()
					c.Name, c.Transport, c.Logger = fmt.Sprintf("m%d", i), g, log.New(io.Discard, "", 0)

					m, err := memberlist.Create(c)
					if err != nil {
						t.Fatal(err)
					}

					nodes = append(nodes, m)
				}

				for _, m := range nodes[1:] {
					if _, err := m.Join([]string{nodes[0].LocalNode().Address()}); err != nil {
						t.Fatal(err)
					}
				}

				all := func(ms []*memberlist.Memberlist, want int) func() bool {
					return func() bool {
						for _, m := range ms {
							if m.NumMembers() != want {
								return false
							}
						}
						return true
					}
				}

				eventually(t, "all know all", time.Minute, all(nodes, 5))
				n.Host("m4").Crash(memnet.Silent)
				eventually(t, "all know that m4 is gone", 2*time.Minute, all(nodes[:4], 4))
				n.Partition([]string{"m0", "m1"})
				eventually(t, "two halves", 2*time.Minute, all(nodes[:4], 2))
				n.Heal()
				if _, err := nodes[0].Join([]string{nodes[2].LocalNode().Address()}); err != nil {
					t.Fatal(err)
				}

				eventually(t, "one again", 2*time.Minute, all(nodes[:4], 4))
				for _, m := range nodes {
					if err := m.Shutdown(); err != nil {
						t.Error(err)
					}
				}

				n.Close()
				time.Sleep(time.Minute) // memberlist's Shutdown does not wait for running probes
			})
		})
	}
}
