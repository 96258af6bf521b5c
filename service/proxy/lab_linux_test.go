package proxy

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// lab is a client and endpoints, each a host, on the two sides of a node.
type lab struct {
	t            *testing.T
	client, node *nstest.Host
	pods         []*nstest.Host
	endpoints    []clusterparts.Endpoint // IPv4, one per pod
	endpoints6   []clusterparts.Endpoint
}

// labTimeout limits waits for something that must happen. It is long enough for a very busy machine.
const labTimeout = 30 * time.Second

func waitUntil(t *testing.T, what string, done func() bool) {
	t.Helper()
	for end := time.Now().Add(labTimeout); !done(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting for: %s", what)
		}
	}
}

// scaledDown is n in the present scale, but never more than n.
func scaledDown(n int) int { return min(n, scale.N(n)) }

// newLab makes the test parallel. The hosts check for leaked sockets, and TestMain for leaked goroutines and files.
func newLab(t *testing.T, pods int) *lab {
	t.Parallel()
	return buildLab(t, pods)
}

// newSerialLab is for tests that start processes. Between fork and exec a child holds the sockets of all running tests,
// so a table that one of them has just closed would still be locked.
func newSerialLab(t *testing.T, pods int) *lab {
	leak.Check(t)
	return buildLab(t, pods)
}

func buildLab(t *testing.T, pods int) *lab {
	n := nstest.New(t)
	l := &lab{t: t, client: n.Host("client"), node: n.Router("node")}
	n.Link(l.node, l.client, "10.9.0.1/24", "10.9.0.2/24", "fd09::1/64", "fd09::2/64")
	return l.addPods(n, pods)
}

func (l *lab) addPods(n *nstest.Net, pods int) *lab {
	l.client.Route("default", "10.9.0.1")
	l.client.Route("default", "fd09::1")
	l.node.Route("default", "10.9.0.2") // the node's own connections need a route to a VIP, whichever
	l.node.Route("default", "fd09::2")

	// Redirects sent while there are no rules would exhaust the node's ICMP rate limit.
	l.node.SetSysctl("net.ipv4.icmp_ratelimit", "0")
	l.node.SetSysctl("net.ipv6.icmp.ratelimit", "0")
	for i := range pods {
		p := n.Host(fmt.Sprint("pod", i))
		a4, a6 := fmt.Sprintf("10.10.%d.2", i), fmt.Sprintf("fd10:%d::2", i)
		n.Link(l.node, p, fmt.Sprintf("10.10.%d.1/24", i), a4+"/24", fmt.Sprintf("fd10:%d::1/64", i), a6+"/64")
		p.Route("default", fmt.Sprintf("10.10.%d.1", i))
		p.Route("default", fmt.Sprintf("fd10:%d::1", i))
		l.pods = append(l.pods, p)
		l.endpoints = append(l.endpoints, endpoint(a4))
		l.endpoints6 = append(l.endpoints6, endpoint(a6))
		l.serve(p, a4)
		l.serve(p, a6)
	}

	// Resolve neighbours now, because the first packets to each may be lost regardless of the rules.
	for _, e := range slices.Concat(l.endpoints, l.endpoints6) {
		for _, from := range []*nstest.Host{l.client, l.node} {
			if _, _, err := askTCP(from, netip.AddrPortFrom(e.Addr, port).String()); err != nil {
				l.t.Fatal("without a proxy:", err)
			}
		}
	}

	return l
}

// serve answers with the server's own address and the client's.
func (l *lab) serve(h *nstest.Host, a string) {
	l.t.Helper()
	at := netip.AddrPortFrom(netip.MustParseAddr(a), port).String()

	tcp, err := h.Listen(l.t.Context(), "tcp", at)
	if err != nil {
		l.t.Fatal(err)
	}

	udp, err := h.ListenPacket(l.t.Context(), "udp", at)
	if err != nil {
		l.t.Fatal(err)
	}

	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			c, err := tcp.Accept()
			if err != nil {
				return
			}
			fmt.Fprintf(c, "%s %s", ipOf(c.LocalAddr()), ipOf(c.RemoteAddr()))
			c.Close()
		}
	})

	wg.Go(func() {
		b := make([]byte, 100)
		for {
			_, from, err := udp.ReadFrom(b)
			if err != nil {
				return
			}
			udp.WriteTo(fmt.Appendf(nil, "%s %s", ipOf(udp.LocalAddr()), ipOf(from)), from)
		}
	})
	l.t.Cleanup(func() { tcp.Close(); udp.Close(); wg.Wait() })
}

func ipOf(a net.Addr) netip.Addr { return netip.MustParseAddrPort(a.String()).Addr() }

// askTCP connects, and returns the endpoint that answered and the client address that it saw.
func askTCP(h clusterparts.Network, addr string) (server, saw string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), labTimeout)
	defer cancel()

	c, err := h.DialContext(ctx, "tcp", addr)
	if err != nil {
		return "", "", err
	}
	defer c.Close()

	c.SetDeadline(time.Now().Add(labTimeout))
	b, err := io.ReadAll(c)
	if err != nil {
		return "", "", err
	}

	server, saw, _ = strings.Cut(string(b), " ")
	return server, saw, nil
}

// askRepeatedly calls f with the results of n askTCPs. It enters the namespace once, because that costs a thread.
func (l *lab) askRepeatedly(from *nstest.Host, addr string, n int, f func(server, saw string)) {
	l.t.Helper()
	err := from.Do(func() error {
		for range n {
			server, saw, err := askTCP(clusterparts.SystemNetwork{}, addr)
			if err != nil {
				return err
			}
			f(server, saw)
		}
		return nil
	})

	if err != nil {
		l.t.Fatalf("%s to %s: %v", from.Name, addr, err)
	}
}

func (l *lab) open(cfg Config) *Proxy {
	l.t.Helper()
	nstest.RequireNetfilter(l.t)
	cfg.Mode, cfg.NetNS = NFTables, l.node.Path()

	p, err := Open(cfg)
	if err != nil {
		l.t.Fatal(err)
	}

	l.t.Cleanup(func() {
		if err := p.Close(); err != nil {
			l.t.Error(err)
		}
	})

	return p
}

func (l *lab) apply(p *Proxy, all ...clusterparts.Service) {
	l.t.Helper()
	if err := p.Apply(l.t.Context(), all); err != nil {
		l.t.Fatal(err)
	}
}

func (l *lab) set(p *Proxy, s clusterparts.Service) {
	l.t.Helper()
	if err := p.Set(l.t.Context(), s); err != nil {
		l.t.Fatal(err)
	}
}

// table reads the node's table, nil if there is none.
func (l *lab) table(name string) *nft.Plan {
	l.t.Helper()
	c, err := nft.Open(nft.Config{NetNS: l.node.Path(), Table: name})
	if err != nil {
		l.t.Fatal(err)
	}
	defer c.Close()

	p, err := c.Read(l.t.Context())
	if err != nil {
		l.t.Fatal(err)
	}

	return p
}

func dialUDP(t *testing.T, h *nstest.Host, addr string) net.Conn {
	t.Helper()
	c, err := h.DialContext(t.Context(), "udp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func askUDP(t *testing.T, c net.Conn) (server string, err error) {
	t.Helper()
	return askUDPWithin(c, labTimeout)
}

func askUDPWithin(c net.Conn, timeout time.Duration) (server string, err error) {
	b := make([]byte, 100)
	c.SetDeadline(time.Now().Add(timeout))
	if _, err := c.Write([]byte("x")); err != nil {
		return "", err
	}
	n, err := c.Read(b)
	server, _, _ = strings.Cut(string(b[:n]), " ")
	return server, err
}

// prober connects all the time, from several goroutines, and counts what fails.
type prober struct {
	wg               sync.WaitGroup
	stop             atomic.Bool
	ok, late, failed atomic.Int64 // late: a packet was lost, and sent again after a second
	mu               sync.Mutex
	errs             map[string]int
}

func (l *lab) probe(addrs ...string) *prober {
	d := &prober{errs: map[string]int{}}
	l.t.Cleanup(func() { d.stop.Store(true); d.wg.Wait() })

	for _, a := range addrs {
		d.wg.Go(func() {
			// All dials happen on one thread, in the client's namespace.
			l.client.Do(func() error {
				for !d.stop.Load() {
					c, err := net.DialTimeout("tcp", a, labTimeout)
					if err != nil {
						d.failed.Add(1)
						d.mu.Lock()
						d.errs[err.Error()]++
						d.mu.Unlock()
						continue
					}

					d.ok.Add(1)
					if retransmitted(c.(*net.TCPConn)) {
						d.late.Add(1)
					}

					c.(*net.TCPConn).SetLinger(0)
					c.Close()
				}

				return nil
			})
		})
	}

	return d
}

// end fails the test if a connection failed or a rule dropped a packet. Late connections may be due to machine load.
func (d *prober) end(l *lab) {
	l.t.Helper()
	waitUntil(l.t, "a connect", func() bool { return d.ok.Load()+d.failed.Load() > 0 })
	d.stop.Store(true)
	d.wg.Wait()

	ok, late, failed := d.ok.Load(), d.late.Load(), d.failed.Load()
	if failed > 0 || late > 3 || ok == 0 {
		l.t.Errorf("of %d connects %d failed, %d were late: %v",
			ok+failed, failed, late, slices.Sorted(maps.Keys(d.errs)))
	}

	l.t.Logf("%d connects, %d late", ok, late)
	for _, c := range l.table(nft.ProxyTable).Chains {
		for _, r := range c.Rules {
			if r.Packets == 0 {
				continue
			}
			if kernelBefore(l.t, 6, 17) { // a lookup concurrent with an update may miss
				l.t.Logf("rule %s of %s has dropped %d packets", r.ID, c.Name, r.Packets)
			} else {
				l.t.Errorf("rule %s of %s has dropped %d packets", r.ID, c.Name, r.Packets)
			}
		}
	}
}

// retransmitted reports whether the kernel had to send a segment of c again. Unlike elapsed time, that does not depend
// on when the test is scheduled.
func retransmitted(c *net.TCPConn) (again bool) {
	if raw, err := c.SyscallConn(); err == nil {
		raw.Control(func(fd uintptr) {
			info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
			again = err == nil && info.Total_retrans > 0
		})
	}
	return again
}

func kernelBefore(t *testing.T, major, minor int) bool {
	t.Helper()
	var u unix.Utsname
	if err := unix.Uname(&u); err != nil {
		t.Fatal(err)
	}

	var a, b int
	if _, err := fmt.Sscanf(unix.ByteSliceToString(u.Release[:]), "%d.%d", &a, &b); err != nil {
		t.Fatal(err)
	}

	return a < major || a == major && b < minor
}
