package proxy

import (
	"errors"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/aliastest"
)

// twoEndpoints is a Dialer for a service with the endpoints a and b.
type twoEndpoints struct {
	*Dialer
	t       *testing.T
	net     *memnet.Net
	a, b    netip.AddrPort
	service clusterparts.Service
}

func newTwoEndpoints(t *testing.T, proto clusterparts.Protocol) *twoEndpoints {
	n := memnet.New(memnet.Config{})
	t.Cleanup(func() { n.Close() })

	e := &twoEndpoints{Dialer: newDialer(t, DialerConfig{Network: n.Host("client")}), t: t, net: n}
	e.a, e.b = netip.AddrPortFrom(n.Host("a").Addr(), 8080), netip.AddrPortFrom(n.Host("b").Addr(), 8080)
	serveTCP(t, n.Host("a"), "a", ":8080")
	serveTCP(t, n.Host("b"), "b", ":8080")

	e.service = serviceAt("10.96.0.10", 80, proto, e.a, e.b)
	e.setReady(true, true)
	return e
}

// setReady edits the service in place, which the Dialer must allow.
func (e *twoEndpoints) setReady(a, b bool) {
	e.service.Slices[0].Endpoints[0].Ready, e.service.Slices[1].Endpoints[0].Ready = a, b
	if err := errors.Join(e.SetService(e.service), e.Sync(0)); err != nil {
		e.t.Error(err)
	}
}

func (e *twoEndpoints) dial() (to netip.AddrPort, took time.Duration) {
	began := time.Now()
	c, err := e.DialContext(e.t.Context(), "tcp", "web.default:80")
	if err != nil {
		e.t.Fatal(err)
	}
	defer c.Close()
	return unmappedAddrPort(c.RemoteAddr()), time.Since(began)
}

func TestDialerAvoidsSilentEndpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newTwoEndpoints(t, clusterparts.TCP)
		e.net.Cut("client", "a")

		var total time.Duration
		for range 100 {
			_, took := e.dial()
			total += took
			time.Sleep(100 * time.Millisecond)
		}
		if total < failoverTimeout || total > failoverTimeout+7*silentTrialTimeout {
			t.Errorf("100 dials have waited for %v", total)
		}

		e.net.Heal()
		time.Sleep(silentTrialEvery)
		reached := 0
		for range 200 {
			if to, _ := e.dial(); to == e.a {
				reached++
			}
		}
		if reached < 50 {
			t.Errorf("the endpoint responds again, and gets %d of 200 connections", reached)
		}
	})
}

func TestDialerLeavesAttemptToUnreadyEndpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newTwoEndpoints(t, clusterparts.TCP)
		e.net.Cut("client", "a")
		e.setReady(true, false)
		time.AfterFunc(600*time.Millisecond, func() { e.setReady(false, true) })

		if to, took := e.dial(); to != e.b || took > time.Second {
			t.Errorf("reached %v after %v", to, took)
		}
	})
}

func TestDialerMovesUDPUnderAWaitingReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newTwoEndpoints(t, clusterparts.UDP)
		server, err := e.net.Host("b").ListenPacket(t.Context(), "udp", ":8080")
		if err != nil {
			t.Fatal(err)
		}
		defer server.Close()
		go func() {
			if _, from, err := server.ReadFrom(make([]byte, 1)); err == nil {
				server.WriteTo([]byte("b"), from)
			}
		}()

		e.setReady(true, false)
		c, err := e.DialContext(t.Context(), "udp", "web.default:80")
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()

		c.SetDeadline(time.Now().Add(time.Minute))
		time.AfterFunc(time.Second, func() {
			e.setReady(false, true)
			c.Write([]byte("x"))
		})
		if _, from, err := c.(net.PacketConn).ReadFrom(make([]byte, 1)); err != nil || unmappedAddrPort(from) != e.b {
			t.Errorf("a datagram from %v, %v", from, err)
		}

		if _, err := c.Read(make([]byte, 1)); err == nil {
			t.Error("the deadline is lost")
		}

		e.setReady(false, false)
		c.SetDeadline(time.Time{})
		if _, err := c.Write([]byte("x")); !errors.Is(err, ErrNoEndpoints) {
			t.Errorf("without endpoints: %v", err)
		}
	})
}

func TestDialerLeavesAbsoluteNamesAlone(t *testing.T) {
	d := newDialer(t, DialerConfig{Fetch: func(namespace string) <-chan struct{} {
		t.Errorf("fetching %s", namespace)
		return nil
	}})

	pkg := serviceAt("10.96.0.10", 80, "", netip.MustParseAddrPort("10.0.0.1:80"))
	pkg.Namespace, pkg.Name, pkg.Slices[0].Endpoints[0].Hostname = "dev", "pkg", "www"
	alias := clusterparts.Service{Namespace: "dev", Name: "alias", ExternalName: "pkg.dev."}
	if err := errors.Join(d.SetService(pkg), d.SetService(alias)); err != nil {
		t.Fatal(err)
	}

	for host, isService := range map[string]bool{
		"pkg.dev": true, "pkg.dev.svc.cluster.local.": true, "www.pkg.dev": true,
		"pkg.dev.": false, "www.pkg.dev.": false, "alias.dev": false, "example.com.": false,
	} {
		r, _, err := d.fetchAndResolveRoute(t.Context(), host, "80", clusterparts.TCP, targetSetKey{})
		if err != nil || (r != nil) != isService {
			t.Errorf("%s: %v, %v", host, r, err)
		}
	}
}

func TestKeepsNoArgument(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{})
		defer n.Close()

		cfg := nodeConfig("here", "a")
		cfg.Mode, cfg.Network = Userspace, n.Host("node")
		p, err := Open(cfg)
		if err != nil {
			t.Fatal(err)
		}

		s := aliastest.Fill(web(endpoint("10.0.0.1")), 1, clusterparts.Service.Validate)
		s.Slices[0].Endpoints[0].ForZones = []string{"a"}
		all := []clusterparts.Service{aliastest.Clone(s)}
		all[0].Name, all[0].VIPs = "other", []netip.Addr{netip.MustParseAddr("10.96.0.2")}
		all[0].ExternalIPs, all[0].LoadBalancerIPs = nil, nil

		d := newDialer(t, DialerConfig{})
		err = errors.Join(p.Apply(t.Context(), all), p.Set(t.Context(), s), d.SetService(s), p.Close())
		if err != nil {
			t.Fatal(err)
		}

		for _, argument := range []any{cfg, s, all} {
			if paths := aliastest.Shared([]any{p, d}, argument); len(paths) > 0 {
				t.Errorf("%T is kept: %v", argument, paths)
			}
		}
	})
}
