package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
)

func newDialer(t *testing.T, cfg DialerConfig) *Dialer {
	t.Helper()
	d, err := NewDialer(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func TestDialerFollowsItsZone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{})
		defer n.Close()

		zones := []string{"a", "b"}
		var endpoints []netip.AddrPort
		for _, zone := range zones {
			endpoints = append(endpoints, netip.AddrPortFrom(n.Host(zone).Addr(), 53))
		}

		s := serviceAt("10.96.0.10", 53, clusterparts.UDP, endpoints...)
		for i, zone := range zones {
			s.Slices[i].Endpoints[0].ForZones = []string{zone}
		}

		d := newDialer(t, DialerConfig{Network: n.Host("client")})
		if err := errors.Join(d.SetService(s), d.Sync(0)); err != nil {
			t.Fatal(err)
		}

		for i := range 20 {
			d.SetZone(zones[i/10])
			c, err := d.DialContext(t.Context(), "udp", "web.default:53")
			if err != nil {
				t.Fatal(err)
			}
			if c.RemoteAddr().String() != endpoints[i/10].String() {
				t.Errorf("zone %s reaches %v", zones[i/10], c.RemoteAddr())
			}
			c.Close()
		}
	})
}

func TestDialerNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		n := memnet.New(memnet.Config{})
		defer n.Close()

		b := serveTCP(t, n.Host("backend"), "backend", ":8080")
		plain := serveTCP(t, n.Host("plain"), "plain", ":80")
		ep := netip.AddrPortFrom(n.Host("backend").Addr(), 8080)
		s := serviceAt("10.96.0.10", 80, "", ep)
		lone := serviceAt("10.96.0.11", 80, "")
		lone.Name = "lone"
		first := serveTCP(t, n.Host("first"), "first", ":8080")
		set := serviceAt("10.96.0.12", 80, "", ep, netip.AddrPortFrom(n.Host("first").Addr(), 8080))
		set.Name, set.Slices[1].Endpoints[0].Hostname = "set", "set-0"

		alias := func(name, of string) clusterparts.Service {
			return clusterparts.Service{Namespace: "default", Name: name, ExternalName: of}
		}

		d := newDialer(t, DialerConfig{Network: n.Host("client")})

		early, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		if _, err := d.DialContext(early, "tcp", "web.default:80"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("before the services are known: %v", err)
		}

		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error)
		go func() {
			done <- d.Follow(ctx, clusterparts.Of(clusterparts.Service.Key, s, lone, set, alias("out", "plain"),
				alias("in", "out.default.svc"),
				alias("other", "web.default.svc.cluster.local."), alias("circle", "circle.default")))
		}()

		for addr, want := range map[string]string{
			"web.default:80":                      "backend",
			"web.default:http":                    "backend",
			"web.default.svc:80":                  "backend",
			"Web.Default.svc.cluster.local.:http": "backend",
			"10.96.0.10:80":                       "backend",
			"plain:80":                            "plain",
			"out.default:80":                      "plain",
			"in.default.svc:80":                   "plain",
			"other.default:http":                  "backend",
			"set-0.set.default.svc:80":            "first",
			"set-0.set.default:80":                "first",
		} {
			c, err := d.DialContext(t.Context(), "tcp", addr)
			if err != nil {
				t.Errorf("%s: %v", addr, err)
				continue
			}

			buf := make([]byte, 100)
			k, _ := c.Read(buf)
			if !strings.HasPrefix(string(buf[:k]), want+" ") {
				t.Errorf("%s: %q, want %s", addr, buf[:k], want)
			}

			c.Close()
		}

		for addr, want := range map[string]error{
			"web.default:81":           ErrNoService,
			"web.default:https":        ErrNoService,
			"no.default.svc:80":        ErrNoService,
			"web.no.cluster.local:80":  ErrNoService,
			"10.96.0.10:81":            ErrNoService,
			"circle.default:80":        ErrNoService,
			"set-9.set.default.svc:80": ErrNoEndpoints,
			"lone.default:80":          ErrNoEndpoints,
			"10.96.0.11:80":            ErrNoEndpoints,
		} {
			if _, err := d.DialContext(t.Context(), "tcp", addr); !errors.Is(err, want) {
				t.Errorf("%s: %v, want %v", addr, err, want)
			}
		}

		if _, err := d.DialContext(t.Context(), "tcp6", "web.default:80"); !errors.Is(err, ErrNoEndpoints) {
			t.Errorf("tcp6 to a service of IPv4 endpoints: %v", err)
		}
		if _, err := d.DialContext(t.Context(), "unix", "web.default:80"); err == nil {
			t.Error("network unix was taken")
		}
		if _, err := d.DialContext(t.Context(), "tcp", "web.default"); err == nil {
			t.Error("an address without a port was taken")
		}

		stop()
		if err := <-done; err != nil {
			t.Errorf("Follow: %v", err)
		}
		if err := d.DeleteService("default/web"); err != nil {
			t.Fatal(err)
		}
		if _, err := d.DialContext(t.Context(), "tcp", "web.default.svc:80"); !errors.Is(err, ErrNoService) {
			t.Errorf("a deleted service: %v", err)
		}

		b.stop()
		plain.stop()
		first.stop()
	})
}

func TestDialerAffinityAndAdmit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		n := memnet.New(memnet.Config{})
		defer n.Close()

		var eps []netip.AddrPort
		for i := range 5 {
			name := fmt.Sprint("b", i)
			b := serveTCP(t, n.Host(name), name, ":80")
			defer b.stop()
			eps = append(eps, netip.AddrPortFrom(n.Host(name).Addr(), 80))
		}

		s := serviceAt("10.96.0.10", 80, "", eps...)
		s.Affinity = time.Hour

		deny := false
		d := newDialer(t, DialerConfig{
			Network: n.Host("client"),
			Client:  netip.MustParseAddr("10.0.0.1"),
			Admit: func(_ context.Context, f Flow) error {
				if f.Client.Addr() != netip.MustParseAddr("10.0.0.1") || f.Service != "default/web" {
					t.Errorf("asked about %+v", f)
				}
				if deny {
					return io.ErrClosedPipe
				}
				return nil
			},
		})

		if err := d.SetService(s); err != nil {
			t.Fatal(err)
		}

		d.Sync(0)
		who := func() string {
			t.Helper()
			c, err := d.DialContext(t.Context(), "tcp", "web.default:80")
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			return unmappedAddrPort(c.RemoteAddr()).String()
		}

		first := who()
		for range 20 {
			if got := who(); got != first {
				t.Fatalf("with affinity, %s and then %s", first, got)
			}
		}

		seen := map[string]bool{}
		for range 40 {
			time.Sleep(2 * time.Hour)
			seen[who()] = true
		}

		if len(seen) < 3 {
			t.Errorf("after affinity was over, always %v", seen)
		}

		deny = true
		_, err := d.DialContext(t.Context(), "tcp", "web.default:80")
		if !errors.Is(err, ErrDenied) || !errors.Is(err, io.ErrClosedPipe) {
			t.Errorf("denied: %v", err)
		}

		if st := d.Stats(); st != (DialerStats{Services: 1, Dials: 62, Denied: 1}) {
			t.Errorf("%+v", st)
		}
	})
}

// An endpoint that does not answer uses only a part of the caller's deadline.
func TestDialerFailsOverWithinDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		n := memnet.New(memnet.Config{})
		defer n.Close()

		var eps []netip.AddrPort
		for _, name := range []string{"dead", "gone", "alive"} {
			b := serveTCP(t, n.Host(name), name, ":80")
			defer b.stop()
			eps = append(eps, netip.AddrPortFrom(n.Host(name).Addr(), 80))
		}

		n.Host("dead").Pause()
		n.Host("gone").Pause()

		d := newDialer(t, DialerConfig{Network: n.Host("client")})
		if err := errors.Join(d.SetService(serviceAt("10.96.0.10", 80, "", eps...)), d.Sync(0)); err != nil {
			t.Fatal(err)
		}

		for i := range 40 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Duration(1+i%10)*time.Second)
			c, err := d.DialContext(ctx, "tcp", "web.default:80")
			cancel()
			if err != nil {
				t.Fatal(err)
			}
			c.Close()
		}

		if d.Stats().Retried < 2 { // each silent endpoint at least once
			t.Errorf("%+v", d.Stats())
		}

		// A slow endpoint is abandoned for others, but retried if they refuse.
		n.SetLink("client", "alive", memnet.Link{Latency: 2 * time.Second})
		err := d.SetService(serviceAt("10.96.0.10", 80, "", eps[2], netip.AddrPortFrom(n.Host("empty").Addr(), 80)))
		if err != nil {
			t.Fatal(err)
		}

		for range 10 {
			c, err := d.DialContext(t.Context(), "tcp", "web.default:80")
			if err != nil {
				t.Fatal(err)
			}
			c.Close()
		}
	})
}

// A Dialer works in an HTTP client, its main use.
func TestDialerInHTTP(t *testing.T) {
	leakCheck(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, r.Host)
	})}

	done := make(chan struct{})
	go func() { srv.Serve(l); close(done) }()
	defer func() { srv.Close(); <-done }()

	d := newDialer(t, DialerConfig{})
	d.SetService(serviceAt("10.96.0.10", 80, "", unmappedAddrPort(l.Addr())))
	d.Sync(0)
	tr := &http.Transport{DialContext: d.DialContext}
	defer tr.CloseIdleConnections()

	resp, err := (&http.Client{Transport: tr}).Get("http://web.default.svc/")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	if b, _ := io.ReadAll(resp.Body); string(b) != "web.default.svc" {
		t.Errorf("%q", b)
	}
}

// HTTP/2, and thus gRPC, multiplexes requests on one connection. That connection lasts as long as its endpoint, and the
// next one goes to a current endpoint.
func TestDialerHTTP2(t *testing.T) {
	leak.Check(t)
	serve := func(name string) (*http.Server, netip.AddrPort) {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}

		s := &http.Server{
			Protocols: new(http.Protocols),
			Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				fmt.Fprint(w, name, " ", r.Proto, " ", r.Host)
			}),
		}

		s.Protocols.SetUnencryptedHTTP2(true)
		var wg sync.WaitGroup
		wg.Go(func() { s.Serve(l) })
		t.Cleanup(func() { s.Close(); wg.Wait() })

		return s, unmappedAddrPort(l.Addr())
	}

	first, a := serve("first")
	_, b := serve("second")

	d, err := NewDialer(DialerConfig{})
	if err != nil {
		t.Fatal(err)
	}

	if err := errors.Join(d.SetService(serviceAt("10.96.0.10", 80, clusterparts.TCP, a)), d.Sync(0)); err != nil {
		t.Fatal(err)
	}

	transport := &http.Transport{DialContext: d.DialContext, Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()

	client := http.Client{Transport: transport, Timeout: 20 * time.Second}
	ask := func(want string) {
		t.Helper()
		once := func() {
			r, err := client.Get("http://web.default.svc/")
			if err != nil {
				t.Error(err)
				return
			}
			defer r.Body.Close()
			if text, err := io.ReadAll(r.Body); string(text) != want+" HTTP/2.0 web.default.svc" || err != nil {
				t.Errorf("%q answers, want %s: %v", text, want, err)
			}
		}

		once() // the Transport begins a connection for each request while it has none
		var wg sync.WaitGroup
		for range 20 {
			wg.Go(once)
		}

		wg.Wait()
	}

	ask("first")
	dials := d.Stats().Dials
	if err := d.SetService(serviceAt("10.96.0.10", 80, clusterparts.TCP, b)); err != nil {
		t.Fatal(err)
	}

	ask("first") // the existing connection is still served
	if n := d.Stats().Dials; n != dials {
		t.Errorf("%d connections more for an endpoint that lives", n-dials)
	}
	if err := first.Shutdown(t.Context()); err != nil { // it sends GOAWAY
		t.Fatal(err)
	}

	ask("second")
}

// A Dialer finds services by name, without DNS or VIPs.
func ExampleDialer() {
	backend, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		panic(err)
	}
	defer backend.Close()

	go func() {
		if c, err := backend.Accept(); err == nil {
			io.WriteString(c, "hello from a pod")
			c.Close()
		}
	}()

	d, err := NewDialer(DialerConfig{})
	if err != nil {
		panic(err)
	}

	// In a cluster: go d.Follow(ctx, tracker.Watch)
	d.SetService(serviceAt("10.96.0.10", 80, clusterparts.TCP, unmappedAddrPort(backend.Addr())))
	d.Sync(0)

	conn, err := d.DialContext(context.Background(), "tcp", "web.default.svc:http")
	if err != nil {
		panic(err)
	}
	defer conn.Close()
	text, _ := io.ReadAll(conn)
	fmt.Println(string(text))
	// Output: hello from a pod
}

func TestDialerFetch(t *testing.T) {
	for _, c := range []struct {
		host, fetched string
		want          error
	}{
		{"web.default", "default", nil},
		{"Web.Default.svc.cluster.local.", "default", nil},
		{"web-0.web.default", "default", nil},
		{"web-0.web.default.svc", "default", nil},
		{"alias.bank", "bank default", nil},
		{"none.default.svc", "default", ErrNoService},
		{"web._bad.svc", "", ErrNoService},
		{"backend", "", nil},
		{"web.stuck", "stuck", context.DeadlineExceeded},
	} {
		for _, justFetched := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				n := memnet.New(memnet.Config{})
				defer n.Close()

				l, err := n.Host("backend").Listen(t.Context(), "tcp", ":80")
				if err != nil {
					t.Fatal(err)
				}
				defer l.Close()

				s := serviceAt("10.96.0.10", 80, "", netip.AddrPortFrom(n.Host("backend").Addr(), 80))
				s.Slices[0].Endpoints[0].Hostname = "web-0"
				services := map[string]clusterparts.Service{
					"default": s,
					"bank":    {Namespace: "bank", Name: "alias", ExternalName: "web.default.svc"},
				}

				var d *Dialer
				var fetched []string
				d = newDialer(t, DialerConfig{Network: n.Host("client"), Fetch: func(namespace string) <-chan struct{} {
					fetched = append(fetched, namespace)
					done := make(chan struct{})
					load := func() {
						defer close(done)
						if err := d.SetService(services[namespace]); err != nil {
							t.Error(err)
						}
					}

					switch {
					case namespace == "stuck":
					case justFetched:
						load()
						return nil
					default:
						time.AfterFunc(time.Second, load)
					}

					return done
				}})

				if err := d.Sync(0); err != nil {
					t.Fatal(err)
				}

				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()

				conn, err := d.DialContext(ctx, "tcp", c.host+":80")
				if err == nil {
					conn.Close()
				}
				if !errors.Is(err, c.want) || strings.Join(fetched, " ") != c.fetched {
					t.Errorf("%s: %v after fetching %q, want %v after %q", c.host, err, fetched, c.want, c.fetched)
				}
			})
		}
	}
}
