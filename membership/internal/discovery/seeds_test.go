package discovery

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// zone holds the records of the test's name server, which never answers queries for silent.test.
var zone = []string{
	"two.test. A 10.0.0.1", "two.test. A 10.0.0.2", "two.test. AAAA fd00::1",
	"_gossip._tcp.test. SRV 0 0 7001 up.test.", "_gossip._tcp.test. SRV 0 0 7002 down.test.",
	"_gossip._tcp.test. SRV 0 0 7003 two.test.",
	"up.test. A 10.0.0.3",
}

// serve answers the resolver's questions from zone until the test ends.
func serve(t *testing.T) {
	t.Helper()
	pc, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	s := &dns.Server{PacketConn: pc, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		m.Rcode = dns.RcodeNameError
		if q.Question[0].Name == "silent.test." {
			return
		}

		for _, line := range zone {
			rr, err := dns.NewRR(line)
			if err != nil {
				t.Error(err)
				return
			}

			if rr.Header().Name != q.Question[0].Name {
				continue
			}

			m.Rcode = dns.RcodeSuccess
			if rr.Header().Rrtype == q.Question[0].Qtype {
				m.Answer = append(m.Answer, rr)
			}
		}

		_ = w.WriteMsg(m)
	})}

	ended := make(chan error)
	go func() { ended <- s.ActivateAndServe() }()

	was := net.DefaultResolver
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		// An abandoned lookup may dial while the cleanup restores net.DefaultResolver, which a Dialer without a
		// Resolver reads.
		return (&net.Dialer{Resolver: was}).DialContext(ctx, "udp", pc.LocalAddr().String())
	}}

	t.Cleanup(func() {
		net.DefaultResolver = was
		_ = pc.Close()
		<-ended
	})
}

// All forms of seed addresses and names are resolved. Lookups run concurrently, and a failed one does not affect the
// others.
func TestResolve(t *testing.T) {
	serve(t)
	for _, c := range []struct {
		seeds, want []string
		faults      int
	}{
		{[]string{"10.0.0.9:1", "[::ffff:10.0.0.8]:2", "[fd00::2]:3"}, []string{"10.0.0.8:2", "10.0.0.9:1", "[fd00::2]:3"}, 0},
		{[]string{"two.test:7946"}, []string{"10.0.0.1:7946", "10.0.0.2:7946", "[fd00::1]:7946"}, 0},
		{[]string{"_gossip._tcp.test"}, []string{"10.0.0.1:7003", "10.0.0.2:7003", "10.0.0.3:7001", "[fd00::1]:7003"}, 1},
		{[]string{"none.test:1", "up.test:2", "nonsense", "_none._tcp.test"}, []string{"10.0.0.3:2"}, 3},
	} {
		bySeed, errs := ResolveSeeds(t.Context(), c.seeds)
		addrs := slices.Concat(bySeed...)
		var got []string
		for _, a := range addrs {
			got = append(got, a.String())
		}
		slices.Sort(got)
		if !slices.Equal(got, c.want) || len(errs) != c.faults {
			t.Errorf("%q: %v, %v; want %v and %d faults", c.seeds, got, errs, c.want, c.faults)
		}
	}

	// A busy machine may need more than the first limit. All are below the 5 s that one silent lookup takes.
	var addrs []netip.AddrPort
	var errs []error
	for _, limit := range []time.Duration{300 * time.Millisecond, time.Second, 3 * time.Second} {
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		began := time.Now()
		bySeed, failures := ResolveSeeds(ctx, []string{"silent.test:1", "silent.test:2", "up.test:3"})
		addrs, errs = slices.Concat(bySeed...), failures
		cancel()
		if time.Since(began) > limit+3*time.Second {
			t.Errorf("with a limit of %v it took %v", limit, time.Since(began))
		}
		if len(addrs) > 0 {
			break
		}
	}

	if fmt.Sprint(addrs) != "[10.0.0.3:3]" || len(errs) != 2 {
		t.Errorf("%v, %v", addrs, errs)
	}
}
