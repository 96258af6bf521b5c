package proxy

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/loopback/loopbacktest"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/porttest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// backend answers each connection with its name, the client's address as it sees it, and what it was sent.
type backend struct {
	net.Listener
	wg sync.WaitGroup
}

func serveTCP(t *testing.T, n clusterparts.Network, name, addr string) *backend {
	t.Helper()
	l, err := n.Listen(context.Background(), "tcp", addr)
	if err != nil {
		t.Fatal(err)
	}

	b := &backend{Listener: l}
	b.wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			b.wg.Go(func() {
				defer c.Close()
				fmt.Fprintf(c, "%s %s\n", name, unmappedAddrPort(c.RemoteAddr()).Addr())
				io.Copy(c, c)
			})
		}
	})
	t.Cleanup(b.stop)

	return b
}

func (b *backend) stop() {
	b.Close()
	b.wg.Wait()
}

func (b *backend) endpoint() netip.AddrPort { return unmappedAddrPort(b.Addr()) }

// serviceAt is a service with one slice; all endpoints have the port of the first.
func serviceAt(vip string, port uint16, proto clusterparts.Protocol, eps ...netip.AddrPort) clusterparts.Service {
	s := clusterparts.Service{
		Namespace: "default",
		Name:      "web",
		VIPs:      []netip.Addr{netip.MustParseAddr(vip)},
		Selector:  clusterparts.Labels{"app": "web"},
		Ports:     []clusterparts.ServicePort{{Name: "http", Protocol: proto, Port: port}},
	}

	for i, e := range eps {
		s.Slices = append(s.Slices, &clusterparts.EndpointSlice{
			Namespace: "default",
			Name:      fmt.Sprintf("web-%d", i),
			Service:   "web",
			Ports:     []clusterparts.EndpointPort{{Name: "http", Protocol: proto, Port: e.Port()}},
			Endpoints: []clusterparts.Endpoint{
				{Addr: e.Addr(), Pod: fmt.Sprintf("p%d", i), Ready: true, Serving: true},
			},
		})
	}

	return s
}

func openUser(t *testing.T, cfg Config) *Proxy {
	t.Helper()
	cfg.Mode = Userspace
	p, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	return p
}

func mustSet(t *testing.T, p *Proxy, s clusterparts.Service) {
	t.Helper()
	if err := p.Set(t.Context(), s); err != nil {
		t.Fatal(err)
	}
}

// readGreeting connects and returns the first line of the answer.
func readGreeting(n clusterparts.Network, addr string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()

	c, err := n.DialContext(ctx, "tcp", addr)
	if err != nil {
		return "", err
	}
	defer c.Close()

	c.SetDeadline(time.Now().Add(20 * time.Second))
	l, err := bufio.NewReader(c).ReadString('\n')
	return strings.TrimSpace(l), err
}

// isReset accepts an orderly close under Wine, which sends one before each reset.
func isReset(err error) bool {
	return platform.IsConnReset(err) || errors.Is(err, io.EOF) && os.Getenv("CLUSTERPARTS_EMULATOR") == "wine"
}

// leakCheck is leak.Check for tests that splice: the runtime keeps idle pipes until the garbage collector takes them.
func leakCheck(t *testing.T) {
	leak.Check(t)
	t.Cleanup(func() {
		runtime.GC() // moves them to sync.Pool's victim cache
		runtime.GC() // frees them
	})
}

// An endpoint that points back at the proxy is skipped. Otherwise one connection would loop until file descriptors run
// out.
func TestUserspaceAvoidsLoops(t *testing.T) {
	leakCheck(t)
	sys := clusterparts.SystemNetwork{}

	ports := []uint16{porttest.Port(t), porttest.Port(t), porttest.Port(t)}
	at := func(i int) netip.AddrPort {
		return netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), ports[i])
	}

	real := serveTCP(t, sys, "r", "127.0.0.1:0").endpoint()
	p := openUser(t, Config{})
	for i, eps := range [][]netip.AddrPort{{at(0)}, {at(2)}, {at(1), real}} { // itself, and two that lead to each other
		s := serviceAt(at(i).Addr().String(), ports[i], "", eps...)
		s.Name = fmt.Sprint("loop", i)
		mustSet(t, p, s)
	}

	for i, answered := range []bool{false, false, true} {
		if l, err := readGreeting(sys, at(i).String()); (err == nil) != answered {
			t.Errorf("service %d: %q %v", i, l, err)
		}
	}

	if st := p.Stats(); st.Accepted != 3 {
		t.Errorf("3 connections became %d", st.Accepted)
	}
}

func TestUserspaceBalancesAndHalfCloses(t *testing.T) {
	leakCheck(t)
	sys := clusterparts.SystemNetwork{}
	var eps []netip.AddrPort
	for i := range 3 {
		eps = append(eps, serveTCP(t, sys, fmt.Sprint(i), "127.0.0.1:0").endpoint())
	}

	s := serviceAt("127.0.0.1", porttest.Port(t), "", eps...)
	s.Slices[2].Endpoints[0].Weight = 2
	p := openUser(t, Config{})
	mustSet(t, p, s)
	vip := netip.AddrPortFrom(s.VIPs[0], s.Ports[0].Port).String()

	count := map[byte]int{}
	const n = 800
	for range n {
		l, err := readGreeting(sys, vip)
		if err != nil {
			t.Fatal(err)
		}
		count[l[0]]++
	}

	for name, share := range map[byte]float64{'0': 0.25, '1': 0.25, '2': 0.5} {
		got, want := float64(count[name]), share*n
		if sigma := math.Sqrt(want * (1 - share)); math.Abs(got-want) > 6*sigma {
			t.Errorf("endpoint %c had %v of %d connections, want about %v", name, got, n, want)
		}
	}

	c, err := net.Dial("tcp", vip)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	big := bytes.Repeat([]byte("0123456789abcdef"), 1<<16)
	go func() {
		c.Write(big)
		c.(*net.TCPConn).CloseWrite()
	}()

	all, err := io.ReadAll(c)
	if _, echo, _ := bytes.Cut(all, []byte("\n")); err != nil || !bytes.Equal(echo, big) {
		t.Errorf("after sending all and closing that way: %d bytes back of %d, %v", len(echo), len(big), err)
	}
	if st := p.Stats(); st.Accepted != n+1 {
		t.Errorf("%d accepted, want %d", st.Accepted, n+1)
	}
}

func TestUserspaceTriesAnotherEndpoint(t *testing.T) {
	leakCheck(t)
	sys := clusterparts.SystemNetwork{}
	b := serveTCP(t, sys, "alive", "127.0.0.1:0")
	gone := serveTCP(t, sys, "gone", porttest.Addr(t))
	gone.stop()
	p := openUser(t, Config{})
	s := serviceAt("127.0.0.1", porttest.Port(t), "", gone.endpoint(), b.endpoint())
	mustSet(t, p, s)

	vip := netip.AddrPortFrom(s.VIPs[0], s.Ports[0].Port).String()
	for range 20 {
		if l, err := readGreeting(sys, vip); err != nil || !strings.HasPrefix(l, "alive") {
			t.Fatalf("%q, %v", l, err)
		}
	}

	mustSet(t, p, serviceAt("127.0.0.1", s.Ports[0].Port, "")) // no endpoints
	if _, err := readGreeting(sys, vip); !isReset(err) && !platform.IsConnRefused(err) {
		t.Errorf("without endpoints: %v", err)
	}

	mustSet(t, p, s)
	if l, err := readGreeting(sys, vip); err != nil || !strings.HasPrefix(l, "alive") {
		t.Errorf("with endpoints again: %q, %v", l, err)
	}
}

func TestUserspaceAsksAdmit(t *testing.T) {
	loopbacktest.NeedAll(t)
	leakCheck(t)
	sys := clusterparts.SystemNetwork{}
	b := serveTCP(t, sys, "b", "127.0.0.2:0")
	s := serviceAt("127.9.0.3", porttest.Port(t), "", b.endpoint())
	vip := netip.AddrPortFrom(s.VIPs[0], s.Ports[0].Port)

	var seen atomic.Pointer[Flow]
	p := openUser(t, Config{Admit: func(_ context.Context, f Flow) error {
		seen.Store(&f)
		if f.Client.Addr() == netip.MustParseAddr("127.0.0.66") {
			return errors.New("not you")
		}
		return nil
	}})

	mustSet(t, p, s)
	if _, err := readGreeting(sys, vip.String()); err != nil {
		t.Errorf("allowed client: %v", err)
	}

	f := seen.Load()
	if f.Endpoint != b.endpoint() || f.VIP != vip || f.Service != "default/web" || f.Pod != "default/p0" ||
		f.Protocol != clusterparts.TCP || f.Client.Addr() != netip.MustParseAddr("127.0.0.1") {
		t.Errorf("asked about %+v", *f)
	}

	c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 66)}}).Dial("tcp", vip.String())
	if err == nil {
		defer c.Close()
		_, err = c.Read(make([]byte, 1))
	}

	if !isReset(err) {
		t.Errorf("denied client: %v", err)
	}

	if st := p.Stats(); st.Denied != 1 {
		t.Errorf("%d denied", st.Denied)
	}
}

func TestUserspaceClientAddress(t *testing.T) {
	loopbacktest.NeedAll(t)
	leakCheck(t)
	sys := clusterparts.SystemNetwork{}
	b := serveTCP(t, sys, "b", "127.0.0.2:0")

	s := serviceAt("127.9.0.6", porttest.Port(t), "", b.endpoint())
	for own, want := range map[bool]string{true: "b 127.0.0.66\n", false: "b 127.0.0.1\n"} {
		p := openUser(t, Config{ClientAddress: own})
		mustSet(t, p, s)

		c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 66)}}).Dial("tcp",
			netip.AddrPortFrom(s.VIPs[0], s.Ports[0].Port).String())
		if err != nil {
			t.Fatal(err)
		}

		if l, err := bufio.NewReader(c).ReadString('\n'); err != nil || l != want {
			t.Errorf("ClientAddress %v: the endpoint saw %q, want %q (%v)", own, l, want, err)
		}

		c.Close()
		p.Close()
	}
}

func TestUserspaceServiceGoes(t *testing.T) {
	leakCheck(t)
	sys := clusterparts.SystemNetwork{}
	b := serveTCP(t, sys, "b", "127.0.0.1:0")
	s := serviceAt("127.0.0.1", porttest.Port(t), "", b.endpoint())
	vip := netip.AddrPortFrom(s.VIPs[0], s.Ports[0].Port).String()
	p := openUser(t, Config{})
	mustSet(t, p, s)

	c, err := net.Dial("tcp", vip)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	r := bufio.NewReader(c)
	if _, err := r.ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	if err := p.Delete(t.Context(), s.Key()); err != nil {
		t.Fatal(err)
	}
	if _, err := readGreeting(sys, vip); !platform.IsConnRefused(err) {
		t.Errorf("after the service went: %v", err)
	}

	fmt.Fprintln(c, "still here")
	if l, err := r.ReadString('\n'); err != nil || l != "still here\n" {
		t.Errorf("an open connection, after the service went: %q, %v", l, err)
	}

	p.Close()
	if _, err := r.ReadString('\n'); err == nil {
		t.Error("a connection lives on after Close")
	}
}

// TestUserspaceRollingChange replaces endpoints as fast as it can while clients connect; one endpoint is always dead.
// No connect may fail. The endpoints themselves stay open, as a pod does that is told to stop: its kernel may have
// taken a connection before the change.
func TestUserspaceRollingChange(t *testing.T) {
	leakCheck(t)
	sys := clusterparts.SystemNetwork{}
	p := openUser(t, Config{})
	port := porttest.Port(t)
	vip := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), port).String()
	dead := serveTCP(t, sys, "dead", porttest.Addr(t))
	dead.stop()

	var eps []netip.AddrPort
	for i := range 10 {
		eps = append(eps, serveTCP(t, sys, fmt.Sprint(i), "127.0.0.1:0").endpoint())
	}

	mustSet(t, p, serviceAt("127.0.0.1", port, "", eps[0], dead.endpoint()))
	stop := make(chan struct{})

	var wg sync.WaitGroup
	var connects, failed atomic.Int64
	for range 3 {
		wg.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				if _, err := readGreeting(sys, vip); err != nil && failed.Add(1) < 5 {
					t.Errorf("connect %d: %v", connects.Load(), err)
				}
				connects.Add(1)
			}
		})
	}

	changes := 0
	for ; connects.Load() < int64(scale.N(1000)); changes++ {
		mustSet(t, p, serviceAt("127.0.0.1", port, "", eps[changes%10], dead.endpoint()))
	}

	close(stop)
	wg.Wait()
	t.Logf("%d connects over %d changes, %d failed", connects.Load(), changes, failed.Load())
}

// newMemNetwork is a proxy, clients and backends on a network in memory.
func newMemNetwork(t *testing.T) (n *memnet.Net, vip string) {
	n = memnet.New(memnet.Config{Link: memnet.Link{Latency: time.Millisecond}})
	t.Cleanup(func() { n.Close() })
	return n, n.Host("proxy").Addr().String()
}

func TestUserspaceUDP(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		n, vip := newMemNetwork(t)
		var wg sync.WaitGroup
		defer wg.Wait()

		var eps []netip.AddrPort
		var socks []net.PacketConn
		for i := range 3 {
			h := n.Host(fmt.Sprint("backend", i))
			c, err := h.ListenPacket(t.Context(), "udp", ":53")
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()

			socks = append(socks, c)
			eps = append(eps, netip.AddrPortFrom(h.Addr(), 53))
			wg.Go(func() {
				buf := make([]byte, 1<<16)
				for {
					k, from, err := c.ReadFrom(buf)
					if err != nil {
						return
					}
					c.WriteTo(append([]byte{'0' + byte(i)}, buf[:k]...), from)
				}
			})
		}

		p := openUser(t, Config{Network: n.Host("proxy")})
		mustSet(t, p, serviceAt(vip, 53, clusterparts.UDP, eps[:2]...))

		client, err := n.Host("client").DialContext(t.Context(), "udp", vip+":53")
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()

		askUDP := func() byte {
			t.Helper()
			if _, err := client.Write([]byte("q")); err != nil {
				t.Fatal(err)
			}

			client.SetReadDeadline(time.Now().Add(time.Second))
			buf := make([]byte, 10)

			k, err := client.Read(buf)
			if err != nil || string(buf[1:k]) != "q" {
				t.Fatalf("%q, %v", buf[:k], err)
			}

			return buf[0]
		}

		first := askUDP()
		for range 20 {
			if got := askUDP(); got != first {
				t.Fatalf("one client, answers of %c and %c", first, got)
			}
		}

		// Its endpoint stops serving: the next packet reaches another.
		mustSet(t, p, serviceAt(vip, 53, clusterparts.UDP, eps[2]))
		if got := askUDP(); got != '2' {
			t.Errorf("answer of %c, which no longer serves", got)
		}

		// It terminates but still serves: the session stays.
		s := serviceAt(vip, 53, clusterparts.UDP, eps[2], eps[0])
		s.Slices[0].Endpoints[0].Ready, s.Slices[0].Endpoints[0].Terminating = false, true
		mustSet(t, p, s)
		if got := askUDP(); got != '2' {
			t.Errorf("answer of %c; the session should have stayed with 2, which still serves", got)
		}
		if st := p.Stats(); st.Connections != 1 || st.Accepted != 2 {
			t.Errorf("%+v", st)
		}

		time.Sleep(udpIdleTimeout / 2)
		askUDP()
		synctest.Sleep(udpIdleTimeout / 2)
		if st := p.Stats(); st.Connections != 1 {
			t.Errorf("an active session ended: %+v", st)
		}

		synctest.Sleep(udpIdleTimeout)
		if st := p.Stats(); st.Connections != 0 {
			t.Errorf("an idle session is still there: %+v", st)
		}
		if got := askUDP(); got != '0' {
			t.Errorf("after an idle session: answer of %c", got)
		}

		for _, c := range socks {
			c.Close()
		}

		p.Close()
	})
}

// Listening on an address in use is retried, and does not affect other services.
func TestUserspaceListensLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		n, vip := newMemNetwork(t)
		host := n.Host("proxy")

		taken, err := host.Listen(t.Context(), "tcp", ":80")
		if err != nil {
			t.Fatal(err)
		}

		b := serveTCP(t, n.Host("backend"), "b", ":8080")
		ep := netip.AddrPortFrom(n.Host("backend").Addr(), 8080)
		one, two := serviceAt(vip, 80, "", ep), serviceAt(vip, 81, "", ep)
		two.Name = "other"

		p := openUser(t, Config{Network: host})
		if err := p.Apply(t.Context(), []clusterparts.Service{one, two}); err != nil {
			t.Fatal(err)
		}
		if l, err := readGreeting(n.Host("client"), vip+":81"); err != nil {
			t.Errorf("the other service: %q, %v", l, err)
		}
		if n := p.Stats().Missing; n != 1 {
			t.Errorf("%d frontends missing, want 1", n)
		}

		if d, err := p.Verify(t.Context()); err != nil || len(d) != 1 || !strings.Contains(d[0].What, vip+":80") {
			t.Errorf("drift %v, %v", d, err)
		}

		got := p.Problems()
		if len(got) != 1 || got[0].Service != one.Key() ||
			!strings.Contains(got[0].Reason, vip+":80: another program has the port") {
			t.Errorf("problems %v", got)
		}

		taken.Close()
		time.Sleep(2 * listenRetryInterval)
		if got := p.Problems(); len(got) != 0 {
			t.Errorf("problems %v", got)
		}
		if l, err := readGreeting(n.Host("client"), vip+":80"); err != nil {
			t.Errorf("after the address was free: %q, %v", l, err)
		}

		if d, err := p.Verify(t.Context()); err != nil || len(d) != 0 {
			t.Errorf("drift %v, %v", d, err)
		}
		if err := p.Apply(t.Context(), nil); err != nil {
			t.Fatal(err)
		}
		if _, err := readGreeting(n.Host("client"), vip+":81"); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("after Apply of nothing: %v", err)
		}

		p.Close()
		b.stop()
	})
}

// slowNetwork is slow to report that an address is not local.
type slowNetwork struct {
	clusterparts.Network
	asked atomic.Int64
}

func (s *slowNetwork) Listen(context.Context, string, string) (net.Listener, error) {
	s.asked.Add(1)
	time.Sleep(100 * time.Millisecond)
	return nil, syscall.EADDRNOTAVAIL
}

// Retries for missing local addresses take a small fraction of the time, however many there are.
func TestUserspaceManyMissing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		n := &slowNetwork{}
		p := openUser(t, Config{Network: n})

		var all []clusterparts.Service
		for i := range 20 {
			all = append(all, namedService(fmt.Sprint("s", i), fmt.Sprintf("10.96.0.%d", i+1)))
		}

		if err := p.Apply(t.Context(), all); err != nil {
			t.Fatal(err)
		}

		n.asked.Store(0)
		time.Sleep(time.Hour)
		if tries := n.asked.Load(); tries < 20*80 || tries > 20*90 { // a round takes 2 s
			t.Errorf("%d tries in an hour", tries)
		}

		p.Close()
	})
}

// An unresponsive endpoint only delays a client.
func TestUserspaceSilentEndpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		n, vip := newMemNetwork(t)
		b := serveTCP(t, n.Host("alive"), "alive", ":80")
		serveTCP(t, n.Host("dead"), "dead", ":80")
		n.Host("dead").Pause()
		p := openUser(t, Config{Network: n.Host("proxy")})
		mustSet(t, p, serviceAt(vip, 80, "", netip.AddrPortFrom(n.Host("dead").Addr(), 80),
			netip.AddrPortFrom(n.Host("alive").Addr(), 80)))

		for range 10 {
			start := time.Now()
			l, err := readGreeting(n.Host("client"), vip+":80")
			if err != nil || !strings.HasPrefix(l, "alive") {
				t.Errorf("%q, %v", l, err)
			}
			if d := time.Since(start); d > 2*time.Second {
				t.Errorf("took %v", d)
			}
		}

		p.Close()
		b.stop()
		n.Close()
	})
}

// Stats counts the connections and packets that the Userspace mode does not relay.
func TestUserspaceCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		n, vip := newMemNetwork(t)
		var log strings.Builder
		p := openUser(t, Config{Network: n.Host("proxy"), Logger: slog.New(slog.NewTextHandler(&log, nil))})
		dead := netip.AddrPortFrom(n.Host("backend").Addr(), 80)
		mustSet(t, p, serviceAt(vip, 80, "", dead))
		if l, err := readGreeting(n.Host("client"), vip+":80"); err == nil {
			t.Errorf("a dead endpoint says %q", l)
		}

		if s := p.Stats(); s.Failed != 1 || s.Retried != 1 || s.Dropped != 0 {
			t.Errorf("after a connection to a dead endpoint: %+v", s)
		}

		sink, err := n.Host("backend").ListenPacket(t.Context(), "udp", ":53")
		if err != nil {
			t.Fatal(err)
		}
		defer sink.Close()

		s := serviceAt(vip, 53, clusterparts.UDP, netip.AddrPortFrom(n.Host("backend").Addr(), 53))
		s.Name = "dns"
		mustSet(t, p, s)
		const more = 5
		var clients []net.Conn

		say := func(c net.Conn) {
			t.Helper()
			if _, err := c.Write([]byte("q")); err != nil {
				t.Fatal(err)
			}
			time.Sleep(udpEvictAfter / maxUDPSessions / 2) // the socket's buffer is not what is tested
		}

		begin := func() {
			t.Helper()
			c, err := n.Host("client").DialContext(context.Background(), "udp", vip+":53")
			if err != nil {
				t.Fatal(err)
			}
			clients = append(clients, c)
			say(c)
		}

		defer func() {
			for _, c := range clients {
				c.Close()
			}
		}()

		for range maxUDPSessions + more {
			begin()
		}

		synctest.Sleep(udpEvictAfter)
		if s := p.Stats(); s.Connections != maxUDPSessions || s.Dropped != more {
			t.Errorf("%d UDP clients: %+v, want %d dropped", maxUDPSessions+more, s, more)
		}

		// Idle sessions are evicted for new ones.
		for range more {
			say(clients[0])
			begin()
		}

		synctest.Sleep(udpEvictAfter)
		if s := p.Stats(); s.Connections != maxUDPSessions || s.Dropped != more || s.Accepted != 1+maxUDPSessions+more {
			t.Errorf("after %d clients more: %+v", more, s)
		}

		p.Close()
		if k := strings.Count(log.String(), "too many UDP clients"); k != 1 {
			t.Errorf("logged %d times:\n%s", k, log.String())
		}

		n.Close()
	})
}

// unprivilegedHost may listen on no port.
type unprivilegedHost struct{ *memnet.Host }

func (unprivilegedHost) Listen(_ context.Context, network, _ string) (net.Listener, error) {
	return nil, &net.OpError{Op: "listen", Net: network, Err: syscall.EACCES}
}

func TestUserspaceNamesAPortThatNeedsPrivilege(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, vip := newMemNetwork(t)
		p, s := openUser(t, Config{Network: unprivilegedHost{n.Host("proxy")}}), serviceAt(vip, 80, "")
		if err := p.Apply(t.Context(), []clusterparts.Service{s}); err != nil {
			t.Fatal(err)
		}

		got := p.Problems()
		if len(got) != 1 || got[0].Service != s.Key() ||
			!strings.Contains(got[0].Reason, vip+":80: the port needs root") {
			t.Errorf("problems %v", got)
		}
	})
}
