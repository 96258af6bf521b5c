package proxy

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
)

// withSuspect returns the service as a Tracker publishes it while the endpoint is suspected.
func withSuspect(s clusterparts.Service, addr netip.Addr, isNew bool) clusterparts.Service {
	s = cloneWithSlices(s)
	for _, sl := range s.Slices {
		for i, e := range sl.Endpoints {
			if e.Addr == addr {
				e.Suspected, e.NewlySuspected, e.Ready, e.Serving = e.Ready, isNew, false, false
				sl.Endpoints[i] = e
			}
		}
	}
	return s
}

// inProcessPlane is the userspace proxy or a Dialer, with the endpoints "0" and "1" on TCP and UDP port 80.
type inProcessPlane struct {
	net       *memnet.Net
	vip       string
	endpoints []netip.AddrPort
	set       func(clusterparts.Service)
	dial      func(network string) net.Conn
}

func inEachProcessPlane(t *testing.T, test func(*testing.T, *inProcessPlane)) {
	for _, name := range []string{"userspace", "dialer"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, newInProcessPlane(t, name == "dialer")) })
		})
	}
}

func newInProcessPlane(t *testing.T, isDialer bool) *inProcessPlane {
	n, proxy, vip, endpoints := newAffinityNetwork(t, 2)
	for i := range endpoints {
		socket, err := n.Host(fmt.Sprint("backend", i)).ListenPacket(t.Context(), "udp", ":80")
		if err != nil {
			t.Fatal(err)
		}

		go func() {
			buf := make([]byte, 9)
			for _, from, err := socket.ReadFrom(buf); err == nil; _, from, err = socket.ReadFrom(buf) {
				socket.WriteTo([]byte{'0' + byte(i)}, from)
			}
		}()
	}

	p := &inProcessPlane{net: n, vip: vip, endpoints: endpoints}
	p.set = func(s clusterparts.Service) { mustSet(t, proxy, s) }
	dial := n.Host("client").DialContext
	if isDialer {
		d := newDialer(t, DialerConfig{Network: n.Host("client")})
		d.Sync(0)
		dial = d.DialContext
		p.set = func(s clusterparts.Service) {
			if err := d.SetService(s); err != nil {
				t.Fatal(err)
			}
		}
	}

	p.dial = func(network string) net.Conn {
		conn, err := dial(t.Context(), network, vip+":80")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		return conn
	}

	return p
}

func expectEndpoint(t *testing.T, when string, conn net.Conn, want string) {
	t.Helper()
	if got, err := exchange(conn); err != nil || got[:1] != want {
		t.Fatalf("%s: got %q, %v; want the endpoint %s", when, got, err, want)
	}
}

func TestUDPFlowsOutlastANewSuspicion(t *testing.T) {
	for _, isTerminating := range []bool{false, true} {
		inEachProcessPlane(t, func(t *testing.T, p *inProcessPlane) {
			p.set(serviceAt(p.vip, 80, clusterparts.UDP, p.endpoints[0]))
			flow := p.dial("udp")
			expectEndpoint(t, "at first", flow, "0")

			s := serviceAt(p.vip, 80, clusterparts.UDP, p.endpoints...)
			suspect := &s.Slices[0].Endpoints[0]
			suspect.Ready, suspect.Terminating = !isTerminating, isTerminating

			p.set(withSuspect(s, suspect.Addr, true))
			for range 10 {
				expectEndpoint(t, "the old flow", flow, "0")
				expectEndpoint(t, "a new flow", p.dial("udp"), "1")
			}

			p.set(withSuspect(s, suspect.Addr, false))
			expectEndpoint(t, "the suspicion has lasted", flow, "1")
		})
	}
}

func TestAffinityOutlastsANewSuspicion(t *testing.T) {
	for network, proto := range map[string]clusterparts.Protocol{"tcp": clusterparts.TCP, "udp": clusterparts.UDP} {
		inEachProcessPlane(t, func(t *testing.T, p *inProcessPlane) {
			home, s := serviceAt(p.vip, 80, proto, p.endpoints[0]), serviceAt(p.vip, 80, proto, p.endpoints...)
			home.Affinity, s.Affinity = time.Hour, time.Hour
			p.set(home)
			expectEndpoint(t, "at first", p.dial(network), "0")

			p.set(withSuspect(s, p.endpoints[0].Addr(), true))
			expectEndpoint(t, "newly suspected", p.dial(network), "0")

			// The suspicion has a cause, so the dial has to wait.
			p.net.SetLinks(memnet.Link{Latency: 200 * time.Millisecond})
			expectEndpoint(t, "over a slow link", p.dial(network), "0")
			p.net.SetLinks(memnet.Link{})

			p.set(withSuspect(s, p.endpoints[0].Addr(), false))
			expectEndpoint(t, "the suspicion has lasted", p.dial(network), "1")
		})
	}
}

func TestHashedSlotsOutlastANewSuspicion(t *testing.T) {
	cfg := nodeConfig("here", "")
	cfg.Extra = func(*clusterparts.Service) Extra { return Extra{ByClient: true} }
	s := web(endpoint("10.1.0.1"), endpoint("10.1.0.2"), endpoint("10.1.0.3"))
	slotsOf := func(s clusterparts.Service, old []netip.AddrPort) []netip.AddrPort {
		frontends, _ := buildFrontends(&s, &cfg)
		return layOutFrontend(frontends[0], old).slots
	}

	before := slotsOf(s, nil)
	after := slotsOf(s, slotsOf(withSuspect(s, netip.MustParseAddr("10.1.0.1"), true), before))
	if !slices.Equal(before, after) {
		t.Error("a refuted suspicion has moved clients")
	}

	suspect := netip.MustParseAddr("10.1.0.1")
	if !slices.Equal(before, slotsOf(withSuspect(s, suspect, true), before)) {
		t.Error("a newly suspected endpoint has lost its share")
	}

	isSuspect := func(slot netip.AddrPort) bool { return slot.Addr() == suspect }
	if slices.ContainsFunc(slotsOf(withSuspect(s, suspect, false), before), isSuspect) {
		t.Error("an endpoint keeps its share although the suspicion has lasted")
	}
}

func TestFlowToASinglePodKeepsItsSocket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newInProcessPlane(t, false)
		s := serviceAt(p.vip, 80, clusterparts.UDP, p.endpoints...)
		s.Slices[0].Endpoints[0].Hostname = "db-0"

		d := newDialer(t, DialerConfig{Network: p.net.Host("client")})
		d.SetService(withSuspect(s, p.endpoints[0].Addr(), false))
		d.Sync(0)
		flow, err := d.DialContext(t.Context(), "udp", "db-0.web.default.svc:80")
		if err != nil {
			t.Fatal(err)
		}
		defer flow.Close()

		expectEndpoint(t, "by its name", flow, "0")
		if dials := d.Stats().Dials; dials != 1 {
			t.Errorf("%d sockets for one flow", dials)
		}
	})
}
