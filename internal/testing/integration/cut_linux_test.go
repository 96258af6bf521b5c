package integration

import (
	"net"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/netpolicy/zones"
)

// A flow revoked by network policy stays revoked when the zone firewall, which allows it, re-evaluates all flows, and
// vice versa.
func TestCutApart(t *testing.T) {
	scale.Gate(t)

	leak.Check(t)
	s := newTestNode(t)
	server, err := s.hosts["web"].ListenPacket(t.Context(), "udp", ":81")
	s.must(err)
	answering := make(chan struct{})
	defer func() { server.Close(); <-answering }()

	go func() {
		defer close(answering)
		var buf [8]byte
		for n, from, err := server.ReadFrom(buf[:]); err == nil; n, from, err = server.ReadFrom(buf[:]) {
			_, _ = server.WriteTo(buf[:n], from)
		}
	}()

	policy, err := netpolicy.Open(netpolicy.Config{
		NetNS: s.hosts["node"].Path(), Node: "node", AllowUnlistedAddrs: true,
	})
	s.must(err)
	defer policy.Close()

	fence, err := zones.Open(zones.Config{NetNS: s.hosts["node"].Path(), Cut: true})
	s.must(err)
	defer fence.Close()

	strict, err := policies()
	s.must(err)
	lax, err := netpolicy.New(netpolicy.World{}, netpolicy.Objects{})
	s.must(err)
	shut, err := firewall()
	s.must(err)
	open, err := zones.Parse(table + "any any accept all\n")
	s.must(err)
	s.must(policy.Apply(t.Context(), lax))
	s.must(fence.Apply(t.Context(), open))

	flows := map[string]net.Conn{}
	for _, from := range []string{"cron", "office"} { // policy forbids both, zones the second
		flows[from], err = s.hosts[from].DialContext(t.Context(), "udp", addrs["web"][0].String()+":81")
		s.must(err)
		defer flows[from].Close()
	}

	expect := func(when string, want map[string]bool) {
		t.Helper()
		for from, c := range flows {
			_, _ = c.Write([]byte("x"))
			timeout := time.Minute
			if !want[from] {
				timeout = 200 * time.Millisecond
			}
			_ = c.SetReadDeadline(time.Now().Add(timeout))
			if _, err := c.Read(make([]byte, 8)); (err == nil) != want[from] {
				t.Errorf("%s, %s: %v", when, from, err)
			}
		}
	}

	expect("at first", map[string]bool{"cron": true, "office": true})
	s.must(policy.Apply(t.Context(), strict))
	s.must(fence.Apply(t.Context(), shut))
	expect("when policy forbids both", map[string]bool{})
	s.must(policy.Apply(t.Context(), lax))
	expect("when policy allows all again", map[string]bool{"cron": true})
	s.must(policy.Apply(t.Context(), strict))
	s.must(fence.Apply(t.Context(), open))
	expect("when zones allow all again", map[string]bool{})
}
