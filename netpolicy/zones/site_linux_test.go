package zones

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

// site is two networks behind two gateways with an external net between them:
//
//	inside ─ a ─┬─ wan ─┬─ b ─ far
//	  web ─┐    │     world
//	bastion┴ dmz
//
// Names of hosts are also those of the interfaces that lead to them.
type site struct {
	t     testing.TB
	net   *nstest.Net
	hosts map[string]*nstest.Host
	addrs map[string][2]netip.Addr // IPv4, IPv6
}

// networks of the site: what a host is joined to, and the gateway there.
var networks = []struct {
	name, v4, v6 string
	gateways     map[string]int
	hosts        map[string]int
}{
	{"wan", "198.51.100.", "2001:db8::", map[string]int{"a": 1, "b": 2}, map[string]int{"world": 9}},
	{"dmz", "10.2.0.", "fd00:2::", map[string]int{"a": 1}, map[string]int{"web": 5, "bastion": 9}},
	{"lan", "10.1.0.", "fd00:1::", map[string]int{"a": 1}, map[string]int{"inside": 7}},
	{"lab", "10.3.0.", "fd00:3::", map[string]int{"b": 1}, map[string]int{"far": 7}},
}

var ports = []uint16{22, 80}

const (
	// answerTimeout limits the wait for something that must happen. Only a failing test waits that long.
	answerTimeout = 20 * time.Second
	// silenceTimeout is how long an established flow must stay silent to count as cut.
	silenceTimeout = 1500 * time.Millisecond
)

// siteSlots limits the sites that exist at once, because all namespaces share the kernel's neighbour table.
var siteSlots = make(chan struct{}, 4)

func newSite(t testing.TB) *site {
	siteSlots <- struct{}{}
	t.Cleanup(func() { <-siteSlots })

	n := nstest.NewWithNetfilter(t)
	s := &site{t: t, net: n, hosts: map[string]*nstest.Host{}, addrs: map[string][2]netip.Addr{}}
	s.hosts["a"], s.hosts["b"] = n.Router("a"), n.Router("b")
	for _, g := range []string{"a", "b"} { // gateways reject packets at an unusually high rate here
		s.hosts[g].SetSysctl("net.ipv4.icmp_ratemask", "0")
		s.hosts[g].SetSysctl("net.ipv6.icmp.ratelimit", "0")
	}

	for _, w := range networks {
		cable := n.Switch(w.name)
		join := func(name string, i int) {
			s.hosts[name] = n.Host(name)
			s.hosts[name].SetSysctl("net.ipv6.conf.all.accept_dad", "0")
			s.hosts[name].SetSysctl("net.ipv6.conf.default.accept_dad", "0")
			n.Link(cable, s.hosts[name], fmt.Sprintf("%s%d/24", w.v4, i), fmt.Sprintf("%s%d/64", w.v6, i))
			if _, has := s.addrs[name]; !has {
				s.addrs[name] = [2]netip.Addr{
					netip.MustParseAddr(fmt.Sprint(w.v4, i)),
					netip.MustParseAddr(fmt.Sprint(w.v6, i)),
				}
			}
		}

		for name, i := range w.gateways {
			join(name, i)
		}

		for name, i := range w.hosts {
			join(name, i)
			if w.name != "wan" {
				s.hosts[name].Route("default", w.v4+"1")
				s.hosts[name].Route("default", w.v6+"1")
			}
		}
	}

	for _, r := range []struct{ host, net, via string }{
		{"a", "3", "2"}, {"b", "1", "1"}, {"b", "2", "1"}, {"world", "1", "1"}, {"world", "2", "1"},
		{"world", "3", "2"},
	} {
		s.hosts[r.host].Route("10."+r.net+".0.0/24", "198.51.100."+r.via)
		s.hosts[r.host].Route("fd00:"+r.net+"::/64", "2001:db8::"+r.via)
	}

	for name := range s.hosts {
		s.serve(name, ports...)
	}

	return s
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// serve answers on a host's addresses, TCP and UDP, with the address that the client seems to have.
func (s *site) serve(name string, ports ...uint16) {
	s.t.Helper()
	var wg sync.WaitGroup
	s.t.Cleanup(wg.Wait)

	for i := range 2 * len(ports) {
		at := netip.AddrPortFrom(s.addrs[name][i%2], ports[i/2]).String()
		l, err := s.hosts[name].Listen(context.Background(), "tcp", at)
		s.must(err)

		wg.Go(func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}

				_, _ = c.Write([]byte(hostOf(c.RemoteAddr())))
				wg.Go(func() {
					// Until the client closes or the test ends: a client that was cut off cannot signal a close.
					defer c.Close()
					defer context.AfterFunc(s.t.Context(), func() { c.Close() })()
					var buf [64]byte
					for n, err := c.Read(buf[:]); err == nil; n, err = c.Read(buf[:]) {
						_, _ = c.Write(buf[:n])
					}
				})
			}
		})

		u, err := s.hosts[name].ListenPacket(context.Background(), "udp", at)
		s.must(err)
		wg.Go(func() {
			var buf [64]byte
			for {
				_, from, err := u.ReadFrom(buf[:])
				if err != nil {
					return
				}
				_, _ = u.WriteTo([]byte(hostOf(from)), from)
			}
		})
		s.t.Cleanup(func() { l.Close(); u.Close() })
	}
}

func hostOf(a net.Addr) string {
	at, _ := netip.ParseAddrPort(a.String())
	return at.Addr().Unmap().String()
}

// probeFlow makes a connection, and returns the source that the server sees and the outcome. Reject is distinguished
// from Drop for TCP and UDP. A ping reports no source.
func (s *site) probeFlow(
	from string, proto clusterparts.Protocol, to netip.AddrPort, timeout time.Duration,
) (string, Action) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	if proto == Ping {
		return "", s.ping(ctx, from, to.Addr())
	}

	c, err := s.hosts[from].DialContext(ctx, strings.ToLower(string(proto)), to.String())
	if err != nil {
		return "", refusal(err)
	}
	defer c.Close()

	end, _ := ctx.Deadline()
	_ = c.SetDeadline(end)

	var buf [64]byte
	for {
		if proto == clusterparts.UDP {
			if _, err := c.Write([]byte("x")); err != nil {
				return "", refusal(err)
			}
			_ = c.SetReadDeadline(time.Now().Add(min(time.Until(end), 200*time.Millisecond)))
		}

		n, err := c.Read(buf[:])
		if err == nil {
			return string(buf[:n]), Accept
		}
		if proto != clusterparts.UDP || !errors.Is(err, os.ErrDeadlineExceeded) || time.Now().After(end) {
			return "", refusal(err)
		}
	}
}

func refusal(err error) Action {
	for _, no := range []syscall.Errno{syscall.ECONNREFUSED, syscall.EHOSTUNREACH, syscall.EACCES} {
		if errors.Is(err, no) {
			return Reject
		}
	}
	return Drop
}

func (s *site) ping(ctx context.Context, from string, to netip.Addr) Action {
	network, request, reply := "ip4:icmp", byte(8), byte(0)
	if to.Is6() {
		network, request, reply = "ip6:ipv6-icmp", 128, 129
	}

	var c net.Conn
	if err := s.hosts[from].Do(func() (err error) {
		c, err = (&net.Dialer{}).DialContext(ctx, network, to.String())
		return err
	}); err != nil {
		return refusal(err)
	}
	defer c.Close()

	pings.Lock()
	pings.id++
	id := pings.id
	pings.Unlock()

	m := []byte{request, 0, 0, 0, byte(id >> 8), byte(id), 0, 1}
	if to.Is4() { // the kernel computes the ICMPv6 checksum
		sum := uint32(request)<<8 + uint32(id) + 1
		binary.BigEndian.PutUint16(m[2:], ^uint16(sum+sum>>16))
	}

	if _, err := c.Write(m); err != nil {
		return refusal(err)
	}

	end, _ := ctx.Deadline()
	_ = c.SetReadDeadline(end)

	var buf [256]byte
	for {
		n, err := c.Read(buf[:])
		if err != nil {
			return Drop
		}

		got := buf[:n]
		if to.Is4() && len(got) >= 28 && got[0]>>4 == 4 {
			got = got[20:]
		}
		if len(got) >= 8 && got[0] == reply && binary.BigEndian.Uint16(got[4:]) == id {
			return Accept
		}
	}
}

var pings struct {
	sync.Mutex
	id uint16
}

// flushConntrack empties a gateway's connection table: a flow from the same port as one that was let through before
// would pass.
func (s *site) flushConntrack(gateway string) {
	s.t.Helper()
	c, err := conntrack.Open(conntrack.Config{NetNS: s.hosts[gateway].Path()})
	s.must(err)
	defer c.Close()

	for _, ipv6 := range []bool{false, true} {
		flows, err := c.Flows(s.t.Context(), conntrack.Filter{IPv6: ipv6})
		s.must(err)
		for _, f := range flows {
			s.must(c.Delete(s.t.Context(), f))
		}
	}
}

func (s *site) enforce(gateway string, fw *Firewall) *Enforcer {
	s.t.Helper()
	e, err := Open(Config{NetNS: s.hosts[gateway].Path()})
	s.must(err)

	s.t.Cleanup(func() {
		if err := e.Close(); err != nil {
			s.t.Error(err)
		}
	})

	if fw != nil {
		s.must(e.Apply(s.t.Context(), fw))
	}

	return e
}

// hop is a gateway with a packet's input and output interfaces. Empty means the gateway itself.
type hop struct{ gateway, in, out string }

// networkOf is the network of a host, as the gateways see it.
func networkOf(host string) (network string) {
	for _, w := range networks {
		if _, has := w.hosts[host]; has {
			return w.name
		}
	}
	return ""
}

// gatewaysBetween is the gateways between two hosts.
func (s *site) gatewaysBetween(from, to string) []hop {
	side := map[string]string{"dmz": "a", "lan": "a", "lab": "b", "wan": "", "": ""}
	src, dst := side[networkOf(from)], side[networkOf(to)]
	if networkOf(from) == networkOf(to) && networkOf(from) != "" {
		return nil
	}
	if from == "a" || from == "b" {
		src = from
	}

	if to == "a" || to == "b" {
		dst = to
	}
	if src == dst {
		return []hop{{src, networkOf(from), networkOf(to)}}
	}

	var hops []hop
	if src != "" {
		hops = append(hops, hop{src, networkOf(from), "wan"})
	}
	if dst != "" {
		hops = append(hops, hop{dst, "wan", networkOf(to)})
	}

	return hops
}

// towards returns the network through which a gateway routes an address.
func (s *site) towards(gateway string, to netip.Addr) string {
	for host, addrs := range s.addrs {
		if h := s.gatewaysBetween(gateway, host); (addrs[0] == to || addrs[1] == to) && len(h) > 0 {
			return h[0].out
		}
	}
	return ""
}

// addrOn is a gateway's address on a network.
func (s *site) addrOn(gateway, network string, v int) netip.Addr {
	for _, w := range networks {
		if w.name == network {
			return netip.MustParseAddr([]string{w.v4, w.v6}[v] + fmt.Sprint(w.gateways[gateway]))
		}
	}
	return netip.Addr{}
}
