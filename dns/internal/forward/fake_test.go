package forward

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"maps"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	mdns "github.com/miekg/dns"
)

// query is one message that a fake upstream got.
type query struct {
	*mdns.Msg
	tcp  bool
	from string
	at   time.Time
	send func([]byte) // any number of times, at any time
}

func (q query) name() string { return strings.ToLower(q.Question[0].Name) }

// answer sends a reply with the given records.
func (q query) answer(rrs ...string) { q.send(pack(replyTo(q.Msg, mdns.RcodeSuccess, rrs...))) }

func (q query) fail(rcode int) { q.send(pack(replyTo(q.Msg, rcode))) }

// replyTo builds a reply to q from records in zone file syntax. An SOA goes into the authority section.
func replyTo(q *mdns.Msg, rcode int, rrs ...string) *mdns.Msg {
	m := new(mdns.Msg).SetRcode(q, rcode)
	m.RecursionAvailable, m.Compress = true, true
	for _, s := range rrs {
		rr, err := mdns.NewRR(s)
		if err != nil {
			panic(err)
		}
		if rr.Header().Rrtype == mdns.TypeSOA {
			m.Ns = append(m.Ns, rr)
		} else {
			m.Answer = append(m.Answer, rr)
		}
	}

	if opt := q.IsEdns0(); opt != nil {
		m.SetEdns0(4096, opt.Do())
	}

	return m
}

func pack(m *mdns.Msg) []byte {
	b, err := m.Pack()
	if err != nil {
		panic(err)
	}
	return b
}

// fakeUpstream is an upstream whose behavior the test controls.
type fakeUpstream struct {
	addr netip.AddrPort
	mu   sync.Mutex
	got  []query
	do   func(query)
}

// answerWithAddr answers every question with one address.
func answerWithAddr(q query) { q.answer(q.name() + " 60 IN A 192.0.2.1") }

func silent(query) {}

// listenBoth listens on the same UDP and TCP port. It tries another port if one of the two is in use.
func listenBoth(t testing.TB, network clusterparts.Network, address string) (net.PacketConn, net.Listener) {
	var failed error
	for range 20 {
		pc, err := network.ListenPacket(context.Background(), "udp", address)
		if err != nil {
			t.Fatal(err)
		}

		l, err := network.Listen(context.Background(), "tcp", pc.LocalAddr().String())
		if err == nil {
			return pc, l
		}

		pc.Close()
		failed = err
	}

	t.Fatal(failed)
	return nil, nil
}

// newFakeUpstream starts an upstream on network. It ends with the test.
func newFakeUpstream(t testing.TB, network clusterparts.Network, address string, do func(query)) *fakeUpstream {
	u := &fakeUpstream{do: do}
	pc, l := listenBoth(t, network, address)
	u.addr = netip.MustParseAddrPort(pc.LocalAddr().String())
	var work sync.WaitGroup
	var conns sync.Map
	work.Go(func() { u.serveUDP(pc) })

	work.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			conns.Store(c, nil)
			work.Go(func() { u.serveTCP(c) })
		}
	})

	t.Cleanup(func() {
		pc.Close()
		l.Close()
		conns.Range(func(c, _ any) bool { c.(net.Conn).Close(); return true })
		work.Wait()
	})

	return u
}

func (u *fakeUpstream) serveUDP(pc net.PacketConn) {
	buf := make([]byte, 4096)
	for {
		n, from, err := pc.ReadFrom(buf)
		if err != nil {
			return
		}
		u.handleQuery(buf[:n], false, from, func(b []byte) { pc.WriteTo(b, from) })
	}
}

func (u *fakeUpstream) serveTCP(c net.Conn) {
	defer c.Close()
	for {
		var length [2]byte
		if _, err := io.ReadFull(c, length[:]); err != nil {
			return
		}

		buf := make([]byte, binary.BigEndian.Uint16(length[:]))
		if _, err := io.ReadFull(c, buf); err != nil {
			return
		}

		u.handleQuery(buf, true, c.RemoteAddr(), func(b []byte) {
			if b == nil {
				c.Close()
				return
			}
			c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(b))), b...))
		})
	}
}

func (u *fakeUpstream) handleQuery(msg []byte, tcp bool, from net.Addr, send func([]byte)) {
	q := query{Msg: new(mdns.Msg), tcp: tcp, from: from.String(), at: time.Now(), send: send}
	if err := q.Unpack(msg); err != nil {
		panic(err)
	}
	u.mu.Lock()
	u.got = append(u.got, q)
	do := u.do
	u.mu.Unlock()
	do(q)
}

// queries returns the queries received since the last call.
func (u *fakeUpstream) queries() []query {
	u.mu.Lock()
	defer u.mu.Unlock()
	got := u.got
	u.got = nil
	return got
}

func (u *fakeUpstream) set(do func(query)) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.do = do
}

// testbed is a Forwarder and its upstreams on a network in memory.
type testbed struct {
	*testing.T
	net *memnet.Net
	f   *Forwarder
	ups []*fakeUpstream
}

// runTestbed runs test in virtual time, with one upstream per handler in do and a latency of 1 ms.
func runTestbed(t *testing.T, cfg Config, do []func(query), test func(w *testbed)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &testbed{T: t, net: memnet.New(memnet.Config{Link: memnet.Link{Latency: time.Millisecond / 2}})}
		t.Cleanup(func() { w.net.Close() })

		for i, do := range do {
			u := newFakeUpstream(t, w.net.Host(string(rune('a'+i))), ":53", do)
			w.ups = append(w.ups, u)
			cfg.Upstreams = append(cfg.Upstreams, u.addr)
		}

		cfg.Network = w.net.Host("client")
		f, err := New(cfg)
		if err != nil {
			t.Fatal(err)
		}

		w.f = f
		t.Cleanup(func() { f.Close() })

		test(w)
	})
}

func question(name string, qtype uint16) Question {
	var buf [maxName]byte
	n, err := mdns.PackDomainName(name, buf[:], 0, nil, false)
	if err != nil {
		panic(err)
	}
	return Question{Name: buf[:n], Type: qtype, Class: mdns.ClassINET}
}

// result is a reply and its arrival time.
type result struct {
	*mdns.Msg
	raw   []byte
	took  time.Duration
	done  int
	ready chan struct{}
}

// ask starts resolving q. The result is ready when its done field is 1.
func (w *testbed) ask(q Question) *result {
	w.Helper()
	r, start := &result{ready: make(chan struct{}, 100)}, time.Now()
	var mu sync.Mutex
	w.f.Resolve(q, func(b []byte) {
		mu.Lock()
		defer mu.Unlock()
		r.done++
		r.Msg, r.raw, r.took = new(mdns.Msg), bytes.Clone(b), time.Since(start)
		if err := r.Unpack(b); err != nil {
			w.Errorf("reply to %v: %v", q, err)
		}
		clear(b) // the callback owns b
		r.ready <- struct{}{}
	})

	return r
}

// resolve waits for the answer.
func (w *testbed) resolve(name string, qtype uint16) *result {
	w.Helper()
	return w.wait(w.ask(question(name, qtype)))
}

func (w *testbed) wait(r *result) *result {
	w.Helper()
	select {
	case <-r.ready:
	case <-time.After(w.f.cfg.Timeout + time.Second):
		w.Fatal("no answer")
	}
	synctest.Wait()
	return r
}

// want checks a reply: its rcode, and its records without name and TTL.
func (w *testbed) want(r *result, rcode int, rrs ...string) {
	w.Helper()
	if r.Msg == nil {
		w.Error("no answer")
		return
	}

	var got []string
	for _, rr := range r.Answer {
		got = append(got, strings.TrimPrefix(rr.String(), rr.Header().String()))
	}

	if r.Rcode != rcode || strings.Join(got, " ") != strings.Join(rrs, " ") {
		w.Errorf("%s %v, want %s %v", mdns.RcodeToString[r.Rcode], got, mdns.RcodeToString[rcode], rrs)
	}
	if r.done != 1 {
		w.Errorf("done was called %d times", r.done)
	}
}

func (f *Forwarder) sockets() map[*upstreamConn]struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.conns)
}

// blackholeNetwork is a network whose packets are lost.
type blackholeNetwork struct{ clusterparts.Network }

func (blackholeNetwork) DialContext(context.Context, string, string) (net.Conn, error) {
	return &blackholeConn{closed: make(chan struct{})}, nil
}

type blackholeConn struct {
	net.Conn
	once   sync.Once
	closed chan struct{}
}

func (h *blackholeConn) Read([]byte) (int, error)         { <-h.closed; return 0, net.ErrClosed }
func (h *blackholeConn) Write(b []byte) (int, error)      { return len(b), nil }
func (h *blackholeConn) SetReadDeadline(time.Time) error  { return nil }
func (h *blackholeConn) SetWriteDeadline(time.Time) error { return nil }
func (h *blackholeConn) Close() error                     { h.once.Do(func() { close(h.closed) }); return nil }

// offlineForwarder returns a Forwarder that receives only what the test passes to receiveReply.
func offlineForwarder(t testing.TB) *Forwarder {
	f, err := New(Config{
		Upstreams: []netip.AddrPort{netip.MustParseAddrPort("192.0.2.53:53")},
		Network:   blackholeNetwork{}, Sockets: 1, CacheBytes: 1 << 20, Timeout: time.Minute,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}
