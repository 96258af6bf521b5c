package adapter_test

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/dns/adapter"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	mdns "github.com/miekg/dns"
)

func TestMain(m *testing.M) { leak.Main(m) }

// A miekg/dns handler is a source for our server, which in turn is the handler of a miekg/dns server.
func TestSourceAndHandler(t *testing.T) {
	handler := mdns.HandlerFunc(func(w mdns.ResponseWriter, q *mdns.Msg) {
		m := new(mdns.Msg).SetReply(q)
		for i := range 100 {
			m.Answer = append(m.Answer, &mdns.A{
				Hdr: mdns.RR_Header{Name: q.Question[0].Name, Rrtype: mdns.TypeA, Class: mdns.ClassINET, Ttl: 5},
				A:   net.IPv4(10, 0, 0, byte(i)),
			})
		}

		if q.Question[0].Name != "silent.test." {
			w.WriteMsg(m)
		}
	})

	srv, err := dns.Open(dns.Config{Routes: map[string]dns.Source{"test.": adapter.Source(handler)}})
	if err != nil {
		t.Fatal(err)
	}
	defer srv.Close()

	pc, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	for _, theirs := range []*mdns.Server{
		{PacketConn: pc, Handler: adapter.Handler(srv)},
		{Listener: l, Handler: adapter.Handler(srv)},
	} {
		started, ended := make(chan struct{}), make(chan error)
		theirs.NotifyStartedFunc = func() { close(started) }
		go func() { ended <- theirs.ActivateAndServe() }()
		<-started
		defer func() { theirs.Shutdown(); <-ended }()
	}

	for _, addrs := range []map[string]fmt.Stringer{
		{"udp": srv.Addr(), "tcp": srv.Addr()},
		{"udp": pc.LocalAddr(), "tcp": l.Addr()},
	} {
		for _, c := range []struct{ network, name, want string }{
			{"udp", "web.test.", "NOERROR true 30"}, {"tcp", "web.test.", "NOERROR false 100"},
			{"udp", "silent.test.", "SERVFAIL false 0"}, {"udp", "example.com.", "REFUSED false 0"},
		} {
			addr := addrs[c.network].String()
			m, _, err := (&mdns.Client{
				Net:     c.network,
				Timeout: time.Minute,
			}).Exchange(new(mdns.Msg).SetQuestion(c.name, mdns.TypeA), addr)
			if err != nil {
				t.Fatal(err)
			}

			if got := fmt.Sprint(mdns.RcodeToString[m.Rcode], " ", m.Truncated, " ", len(m.Answer)); got != c.want {
				t.Errorf("%s %s by %s: %s, not %s", addr, c.name, c.network, got, c.want)
			}
		}
	}
}

func ExampleSource() {
	hello := mdns.HandlerFunc(func(w mdns.ResponseWriter, q *mdns.Msg) {
		m := new(mdns.Msg).SetReply(q)
		m.Answer = []mdns.RR{
			&mdns.A{
				Hdr: mdns.RR_Header{Name: q.Question[0].Name, Rrtype: mdns.TypeA, Class: mdns.ClassINET},
				A:   net.IPv4(192, 0, 2, 1),
			},
		}
		w.WriteMsg(m)
	})

	srv, err := dns.Open(dns.Config{Routes: map[string]dns.Source{"test.": adapter.Source(hello)}})
	if err != nil {
		panic(err)
	}
	defer srv.Close()

	request, _ := new(mdns.Msg).SetQuestion("hello.test.", mdns.TypeA).Pack()
	reply, err := srv.Resolve(context.Background(), netip.MustParseAddrPort("127.0.0.1:1"), request)
	var m mdns.Msg
	fmt.Println(m.Unpack(reply), err, m.Answer[0].(*mdns.A).A)
	// Output: <nil> <nil> 192.0.2.1
}
