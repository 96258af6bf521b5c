package proxy

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestKernelConnect(t *testing.T) {
	scale.Gate(t)

	l := newLab(t, 3)
	p := l.open(Config{})
	l.apply(p, web(append(l.endpoints, l.endpoints6...)...))
	if p.Mode() != NFTables {
		t.Errorf("mode is %v", p.Mode())
	}

	const n = 300
	for _, c := range []struct{ vip, client string }{{vip4, "10.9.0.2"}, {vip6, "fd09::2"}} {
		got := map[string]int{}
		l.askRepeatedly(l.client, c.vip, n, func(server, saw string) {
			if saw != c.client {
				t.Fatalf("%s: the endpoint sees %s, want the client's own address", c.vip, saw)
			}
			got[server]++
		})

		if len(got) != 3 {
			t.Errorf("%s: %v answered, want 3", c.vip, got)
		}

		chi := 0.0
		for _, k := range got {
			chi += (float64(k) - n/3) * (float64(k) - n/3) / (n / 3)
		}

		if chi > 18.4 { // 2 degrees of freedom, p = 0.0001
			t.Errorf("%s: %v is not even: chi-square %.1f", c.vip, got, chi)
		}

		// The node itself.
		server, saw, err := askTCP(l.node, c.vip)
		if err != nil || !strings.Contains(fmt.Sprint(got), server) {
			t.Errorf("%s from the node: %s saw %s, %v", c.vip, server, saw, err)
		}
	}

	// Hairpin: an endpoint that connects to the VIP eventually reaches itself.
	for _, vip := range []string{vip4, vip6} {
		self := 0
		for range 60 {
			server, saw, err := askTCP(l.pods[0], vip)
			if err != nil {
				t.Fatal("from an endpoint:", err)
			}

			if server == l.endpoints[0].Addr.String() || server == l.endpoints6[0].Addr.String() {
				self++
				if saw == server {
					t.Fatalf("%s: an endpoint reaches itself without masquerade", vip)
				}
			} else if saw != l.endpoints[0].Addr.String() && saw != l.endpoints6[0].Addr.String() {
				t.Fatalf("%s: pod to pod was masqueraded: %s saw %s", vip, server, saw)
			}
		}

		if self == 0 {
			t.Errorf("%s: never reached itself", vip)
		}
	}

	cs, err := p.Counters(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	for _, c := range cs {
		want := uint64(n + 1 + 60)
		if c.Port == "dns" {
			want = 0
		}
		// The kernel counts first packets, which are occasionally retransmitted.
		if c.Connections < want || c.Connections > want+want/20 || c.Service != "default/web" {
			t.Errorf("counter %+v, want %d", c, want)
		}
	}

	if d, err := p.Verify(t.Context()); err != nil || len(d) > 0 {
		t.Errorf("drift %v, %v", d, err)
	}
}

func TestKernelRefuses(t *testing.T) {
	l := newLab(t, 1)
	p := l.open(Config{Node: "here"})
	away := l.endpoints[0]
	away.Node = "elsewhere"
	local := web(away)
	local.Name, local.VIPs = "local", []netip.Addr{netip.MustParseAddr("10.96.0.2")}
	local.InternalPolicy = clusterparts.PolicyLocal
	l.apply(p, web(), local)

	for _, from := range []*nstest.Host{l.client, l.node, l.pods[0]} {
		for _, addr := range []string{vip4, vip6, "10.96.0.1:81", "[fd96::1]:81"} { // no endpoint; no such port
			if _, _, err := askTCP(from, addr); !errors.Is(err, syscall.ECONNREFUSED) {
				t.Errorf("%s from %s: %v, want refused", addr, from.Name, err)
			}
		}
	}

	for _, addr := range []string{"10.96.0.1:53", "[fd96::1]:54"} {
		if _, err := askUDP(t, dialUDP(t, l.client, addr)); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("%s over UDP: %v, want refused", addr, err)
		}
	}

	if _, none := local.For("http", false, "here", "", clusterparts.ToVIP); none == clusterparts.Drop {
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		c, err := l.client.DialContext(ctx, "tcp", "10.96.0.2:80")
		if err == nil || errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("other nodes could serve: %v %v, want silence", c, err)
		}
	}

	// It comes back, with an endpoint.
	l.set(p, web(l.endpoints...))
	if _, _, err := askTCP(l.client, vip4); err != nil {
		t.Error(err)
	}
	if err := p.Delete(t.Context(), "default/web"); err != nil {
		t.Fatal(err)
	}
	if tab := l.table(nft.ProxyTable); len(tab.Set("ports4").Elements) != 2 || len(tab.Set("vips6").Elements) != 0 {
		t.Errorf("left after Delete:\n%v", tab)
	}
}

func TestKernelInUse(t *testing.T) {
	l := newLab(t, 0)
	p := l.open(Config{})
	if _, err := Open(Config{Mode: NFTables, NetNS: l.node.Path()}); !errors.Is(err, ErrInUse) {
		t.Errorf("a second Open: %v", err)
	}
	q := l.open(Config{Table: "another"})
	q.Close()
	p.Close()
	l.open(Config{}).Close()
}

// Auto selects nftables if permitted, and reports the selected mode.
func TestKernelAuto(t *testing.T) {
	nstest.RequireNetfilter(t)
	l := newLab(t, 0)
	open := func(want Mode) error {
		return l.node.Do(func() error {
			p, err := Open(Config{})
			if err != nil {
				return err
			}
			if p.Mode() != want {
				t.Errorf("mode is %v, want %v", p.Mode(), want)
			}
			return p.Close()
		})
	}

	if err := open(NFTables); err != nil {
		t.Error(err)
	}
	if tab := l.table(nft.ProxyTable); tab != nil {
		t.Errorf("left behind:\n%v", tab)
	}

	err := l.node.Do(func() error { // on a disposable thread, because it drops capabilities
		dropCapabilities(t)
		if err := nft.Available(""); !errors.Is(err, os.ErrPermission) {
			t.Errorf("nftables may be used without the right: %v", err)
		}

		p, err := Open(Config{})
		if err != nil {
			return err
		}
		if p.Mode() != Userspace {
			t.Errorf("without the right the mode is %v", p.Mode())
		}

		if _, err := Open(Config{Mode: NFTables}); !errors.Is(err, os.ErrPermission) {
			t.Errorf("NFTables without the right: %v", err)
		}
		if _, err := Open(Config{NetNS: "/proc/thread-self/ns/net"}); !errors.Is(err, os.ErrPermission) {
			t.Errorf("Auto in a namespace that it may not use: %v", err)
		}

		return p.Close()
	})

	if err != nil {
		t.Error(err)
	}
}

func dropCapabilities(t *testing.T) {
	t.Helper()
	hdr := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var none [2]unix.CapUserData
	if err := unix.Capset(&hdr, &none[0]); err != nil {
		t.Fatal(err)
	}
}

// Per-modulus chains are created and garbage-collected, and the table stays correct.
func TestKernelModuli(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	l := &lab{t: t, node: nstest.New(t).Host("node")}
	p := l.open(Config{})
	for i := range 150 {
		var es []clusterparts.Endpoint
		for j := range 1 + i*7%150 {
			es = append(es, endpoint(fmt.Sprintf("10.0.0.%d", j+1)))
		}

		l.set(p, web(es...))
		if i%30 == 0 {
			l.apply(p, web(es...))
		}

		if n := len(p.plane.(*nftablesPlane).rules.classes); n > maxUnusedClasses+2 {
			t.Fatalf("%d chains", n)
		}
	}

	// A chain stays for one more change than it is used: a packet may have read its class just before.
	two := []clusterparts.Endpoint{endpoint("10.0.0.1"), endpoint("10.0.0.2")}
	for _, c := range []struct {
		endpoints []clusterparts.Endpoint
		chains    []string
	}{{two, []string{"mod4-2"}}, {two[:1], []string{"mod4-1", "mod4-2"}}, {two[:1], []string{"mod4-1"}}} {
		if len(c.endpoints) == 2 {
			l.apply(p)
			l.apply(p)
		}

		l.apply(p, web(c.endpoints...))
		var got []string
		for _, ch := range l.table(nft.ProxyTable).Chains {
			if strings.HasPrefix(ch.Name, "mod") {
				got = append(got, ch.Name)
			}
		}

		slices.Sort(got)
		if !slices.Equal(got, c.chains) {
			t.Errorf("with %d endpoints there are the chains %v, want %v", len(c.endpoints), got, c.chains)
		}
	}

	if d, err := p.Verify(t.Context()); err != nil || len(d) > 0 {
		t.Errorf("drift %v, %v", d, err)
	}
	if s := p.Stats(); s.Repairs != 0 || s.Moduli != 1 || s.Imbalance != 0 {
		t.Errorf("stats %+v", s)
	}
}

// An SCTP INIT reaches the endpoint's port, and the reply comes from the VIP. The test uses raw packets, because many
// kernels lack SCTP sockets.
func TestKernelSCTP(t *testing.T) {
	l := newLab(t, 1)
	p := l.open(Config{})

	s := web(append(l.endpoints, l.endpoints6...)...)
	s.Ports = []clusterparts.ServicePort{{Name: "http", Port: 80, Protocol: clusterparts.SCTP}}
	for _, slice := range s.Slices {
		slice.Ports = []clusterparts.EndpointPort{{Name: "http", Port: port, Protocol: clusterparts.SCTP}}
	}

	l.apply(p, s)
	const initChunk, initAck = 1, 2
	packet := func(from, to uint16, tag uint32, chunk byte) []byte {
		b := binary.BigEndian.AppendUint16(nil, from)
		b = binary.BigEndian.AppendUint16(b, to)
		b = binary.BigEndian.AppendUint32(b, tag)
		b = append(b, 0, 0, 0, 0, chunk, 0, 0, 20)
		b = append(b, 0, 0, 0, 7, 0, 1, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1) // its own tag is 7
		binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
		return b
	}

	for _, c := range []struct {
		network, client string
		pod             clusterparts.Endpoint
		vip             string
	}{{"ip4:132", "10.9.0.2", l.endpoints[0], vip4}, {"ip6:132", "fd09::2", l.endpoints6[0], vip6}} {
		open := func(h *nstest.Host, a string) net.PacketConn {
			t.Helper()
			conn, err := h.ListenPacket(t.Context(), c.network, a)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { conn.Close() })
			conn.SetDeadline(time.Now().Add(labTimeout))
			return conn
		}

		client, pod := open(l.client, c.client), open(l.pods[0], c.pod.Addr.String())
		vip := netip.MustParseAddrPort(c.vip)
		if _, err := client.WriteTo(packet(4000, vip.Port(), 0, initChunk),
			&net.IPAddr{IP: vip.Addr().AsSlice()}); err != nil {
			t.Fatal(err)
		}

		b := make([]byte, 100)
		n, from, err := pod.ReadFrom(b)
		if err != nil || n < 32 || from.String() != c.client || binary.BigEndian.Uint16(b) != 4000 ||
			binary.BigEndian.Uint16(b[2:]) != port {
			t.Fatalf("%v: the endpoint got % x from %v, %v", vip, b[:n], from, err)
		}

		if _, err := pod.WriteTo(packet(port, 4000, 7, initAck), from); err != nil {
			t.Fatal(err)
		}

		n, from, err = client.ReadFrom(b)
		if err != nil || n < 32 || from.String() != vip.Addr().String() || binary.BigEndian.Uint16(b) != vip.Port() {
			t.Fatalf("%v: the client got % x from %v, %v", vip, b[:n], from, err)
		}
	}
}

// nft can reload its own listing of the rules, and Apply repairs the result.
func TestKernelListing(t *testing.T) {
	l := newSerialLab(t, 3)
	p := l.open(Config{
		Inside: []netip.Prefix{netip.MustParsePrefix("10.10.0.0/16")},
		VIPs:   []netip.Prefix{netip.MustParsePrefix("10.96.0.0/16"), netip.MustParsePrefix("fd96::/112")},
		Extra:  func(s *clusterparts.Service) Extra { return Extra{ByClient: s.Name == "by-client"} },
	})

	s, other := web(append(l.endpoints, l.endpoints6...)...), web(append(l.endpoints, l.endpoints6...)...)
	s.Affinity, s.ExternalPolicy = time.Minute, clusterparts.PolicyLocal
	s.LoadBalancerIPs = []netip.Addr{netip.MustParseAddr("203.0.113.7"), netip.MustParseAddr("2001:db8::7")}
	s.SourceRanges = []netip.Prefix{netip.MustParsePrefix("10.9.0.0/24"), netip.MustParsePrefix("fd09::/64")}
	other.Name, other.VIPs = "by-client", []netip.Addr{netip.MustParseAddr("10.96.0.2"), netip.MustParseAddr("fd96::2")}
	l.apply(p, s, other)

	for _, addr := range []string{vip4, vip6} { // so that there are clients to remember
		if _, _, err := askTCP(l.client, addr); err != nil {
			t.Fatal(err)
		}
	}

	for _, addr := range []string{"10.96.0.1:53", "[fd96::1]:53"} {
		if _, err := askUDP(t, dialUDP(t, l.client, addr)); err != nil {
			t.Fatal(err)
		}
	}

	saved := l.node.Ruleset()
	if !strings.Contains(saved, "affinity4") {
		t.Errorf("the listing lacks the affinity map:\n%s", saved)
	}

	l.node.Nft("flush ruleset\n" + saved)
	l.apply(p, s, other)
	if d, err := p.Verify(t.Context()); err != nil || len(d) > 0 || p.Stats().Repairs != 1 {
		t.Errorf("after nft has loaded what it had listed, and Apply: drift %v, %v, %d repairs",
			d, err, p.Stats().Repairs)
	}

	for _, addr := range []string{vip4, vip6, "10.96.0.2:80"} {
		if _, _, err := askTCP(l.client, addr); err != nil {
			t.Error(err)
		}
	}
}

// Rules matches what is installed in the kernel.
func TestKernelRules(t *testing.T) {
	l := newLab(t, 3)
	cfg := Config{
		Node:      "here",
		Inside:    []netip.Prefix{netip.MustParsePrefix("10.10.0.0/16")},
		NodeAddrs: []netip.Addr{netip.MustParseAddr("10.9.0.1")},
	}

	p := l.open(cfg)
	s, other, bad := web(append(l.endpoints, l.endpoints6...)...), web(l.endpoints[:1]...), web()
	s.Ports[0].NodePort, s.ExternalPolicy, s.Affinity = 30080, clusterparts.PolicyLocal, time.Minute

	// other's addresses are web's, by name.
	other.Name, bad.Name, bad.Ports = "other", "bad", []clusterparts.ServicePort{{}}
	all := []clusterparts.Service{other, s, bad}
	refused := p.Apply(t.Context(), all)

	text, err := Rules(cfg, all)
	if want := p.plane.(*nftablesPlane).rules.buildPlan().String(); text != want {
		t.Errorf("%s\nwant\n%s", text, want)
	}
	if have := l.table(nft.ProxyTable); !nft.Diff(have, p.plane.(*nftablesPlane).rules.buildPlan()).Empty() {
		t.Errorf("the kernel has\n%v", have)
	}

	if err == nil || refused == nil ||
		len(strings.Split(err.Error(), "\n")) != len(strings.Split(refused.Error(), "\n")) {
		t.Errorf("refused: %v; Apply says %v", err, refused)
	}

	var fe *clusterparts.FieldError
	if text, err := Rules(Config{Table: "a b"}, nil); text != "" || !errors.As(err, &fe) || fe.Path != "Table" {
		t.Errorf("a bad Config: %q, %v", text, err)
	}
}
