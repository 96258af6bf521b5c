package proxy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/memnet"
)

// httpLab is a client with a Transport, and the servers a, b and c of the service shop/web, in virtual time.
type httpLab struct {
	*testing.T
	net    *memnet.Net
	dialer *Dialer
	client *http.Client
	url    string

	certificates []tls.Certificate // of the servers

	openConns map[string]*atomic.Int64 // by server
	applied   atomic.Int64             // requests that a server has received
}

// inHTTPLab runs a test for HTTP/1.1 and HTTP/2, each with and without TLS.
func inHTTPLab(t *testing.T, cfg DialerConfig, test func(l *httpLab)) {
	for _, version := range []string{"http/1", "http/2", "https/1", "https/2"} {
		t.Run(version, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(newHTTPLab(t, cfg, version)) })
		})
	}
}

func newHTTPLab(t *testing.T, cfg DialerConfig, version string) *httpLab {
	scheme, major, _ := strings.Cut(version, "/")
	l := &httpLab{T: t, net: memnet.New(memnet.Config{}), url: scheme + "://web.shop.svc:80"}
	l.openConns = map[string]*atomic.Int64{}
	t.Cleanup(func() {
		l.net.Close()
		time.Sleep(time.Minute) // for the slow handlers
	})

	authority, err := certs.NewAuthority("test", time.Hour)
	l.check(err)
	certPEM, keyPEM, err := authority.Issue("web.shop.svc", time.Hour)
	l.check(err)
	cert, err := tls.X509KeyPair(certPEM, keyPEM)
	l.check(err)
	l.certificates = []tls.Certificate{cert}
	rootPEM, _, err := authority.PEM()
	l.check(err)

	var protocols http.Protocols
	protocols.SetHTTP1(major == "1")
	protocols.SetHTTP2(version == "https/2")
	protocols.SetUnencryptedHTTP2(version == "http/2")
	for _, name := range []string{"a", "b", "c"} {
		server := &http.Server{Protocols: &protocols}
		if scheme == "https" {
			server.TLSConfig = &tls.Config{Certificates: []tls.Certificate{cert}}
		}
		l.serve(name, server)
	}

	base := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: x509.NewCertPool()}}
	base.TLSClientConfig.RootCAs.AppendCertsFromPEM(rootPEM)
	if scheme == "http" { // with TLS, the default has both versions
		base.Protocols = &protocols
	}

	cfg.Network = l.net.Host("client")
	l.dialer, err = NewDialer(cfg)
	l.check(err)
	l.setEndpoints("a", "b", "c")
	l.check(l.dialer.Sync(0))

	l.client = &http.Client{Transport: NewTransport(l.dialer, base)}
	t.Cleanup(l.client.CloseIdleConnections)
	return l
}

func (l *httpLab) check(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

// serve starts a server that waits for the query, if that is a duration, and responds with its name and the body.
func (l *httpLab) serve(name string, server *http.Server) {
	open := new(atomic.Int64)
	l.openConns[name] = open
	server.ConnState = func(_ net.Conn, state http.ConnState) {
		open.Add(map[http.ConnState]int64{http.StateNew: 1, http.StateClosed: -1}[state])
	}

	server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		l.applied.Add(1)
		if r.Header.Get("Upgrade") != "" {
			conn, _, _ := http.NewResponseController(w).Hijack()
			defer conn.Close()
			io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
			io.Copy(conn, conn)
			return
		}

		switch r.URL.RawQuery {
		case "panic":
			panic(http.ErrAbortHandler)
		case "stream":
			http.NewResponseController(w).Flush()
			time.Sleep(30 * time.Second)
		}

		wait, _ := time.ParseDuration(r.URL.RawQuery)
		time.Sleep(wait)
		body, _ := io.ReadAll(r.Body)
		io.WriteString(w, name+string(body))
	})

	listener, err := l.net.Host(name).Listen(l.Context(), "tcp", ":8080")
	l.check(err)
	l.Cleanup(func() { server.Close() })
	if server.TLSConfig != nil {
		go server.ServeTLS(listener, "", "")
	} else {
		go server.Serve(listener)
	}
}

// serviceOf returns shop/web with these hosts. A name that ends in "?" is not ready.
func (l *httpLab) serviceOf(hosts ...string) clusterparts.Service {
	slice := &clusterparts.EndpointSlice{
		Namespace: "shop", Name: "web-1", Service: "web", Ports: []clusterparts.EndpointPort{{Port: 8080}},
	}
	for _, host := range hosts {
		name, isUnready := strings.CutSuffix(host, "?")
		e := endpoint(l.net.Host(name).Addr().String())
		e.Ready, e.Serving = !isUnready, !isUnready
		slice.Endpoints = append(slice.Endpoints, e)
	}

	return clusterparts.Service{
		Namespace: "shop", Name: "web",
		Ports: []clusterparts.ServicePort{{Port: 80}}, Slices: []*clusterparts.EndpointSlice{slice},
	}
}

func (l *httpLab) setEndpoints(hosts ...string) {
	l.Helper()
	l.check(l.dialer.SetService(l.serviceOf(hosts...)))
	synctest.Wait()
}

func (l *httpLab) send(method, query string, body io.Reader) (string, error) {
	request, _ := http.NewRequest(method, l.url+"/?"+query, body)
	response, err := l.client.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	return string(text), err
}

// expectServers sends requests one after the other, and compares who has responded.
func (l *httpLab) expectServers(when, want string) {
	l.Helper()
	seen := map[string]bool{}
	for range 60 {
		name, err := l.send(http.MethodGet, "", nil)
		l.check(err)
		seen[name] = true
	}

	got := ""
	for _, name := range []string{"a", "b", "c"} {
		if seen[name] {
			got += name
		}
	}
	if got != want {
		l.Errorf("%s: the requests went to %q, want %q", when, got, want)
	}
}

// inBackground begins a request, and returns a function that waits for its result.
func (l *httpLab) inBackground(method, query string) func() (string, error) {
	var text string
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		text, err = l.send(method, query, nil)
	}()

	synctest.Wait()
	return func() (string, error) {
		<-done
		return text, err
	}
}

func TestTransportBalancesEachRequest(t *testing.T) {
	inHTTPLab(t, DialerConfig{}, func(l *httpLab) {
		l.expectServers("at first", "abc")
		if dials := l.net.Stats().Dials; dials != 3 {
			l.Errorf("%d connections for three endpoints", dials)
		}

		l.setEndpoints("a?", "b", "c")
		l.expectServers("a is not ready", "bc")

		l.setEndpoints("a", "c")
		if open := l.openConns["b"].Load(); open != 0 {
			l.Errorf("%d connections to the removed endpoint", open)
		}
		l.expectServers("b is removed", "ac")

		l.setEndpoints()
		if _, err := l.send(http.MethodGet, "", nil); !errors.Is(err, ErrNoEndpoints) {
			l.Errorf("without endpoints: %v", err)
		}

		l.check(l.dialer.DeleteService("shop/web"))
		if _, err := l.send(http.MethodGet, "", nil); !errors.Is(err, ErrNoService) {
			l.Errorf("without the service: %v", err)
		}
	})
}

func TestTransportRequestInFlightAtARemovedEndpoint(t *testing.T) {
	for _, resets := range []bool{false, true} {
		inHTTPLab(t, DialerConfig{ResetRemoved: resets}, func(l *httpLab) {
			l.setEndpoints("a")
			post, get := l.inBackground(http.MethodPost, "10s"), l.inBackground(http.MethodGet, "10s")
			l.setEndpoints("a?", "b")
			time.Sleep(time.Second)
			if l.applied.Load() != 2 {
				l.Error("a request has left the endpoint that is not ready")
			}

			l.setEndpoints("b")
			posted, err := post()
			fetched, _ := get()
			want := map[bool]string{false: "a false a", true: " true b"}[resets]
			if got := fmt.Sprint(posted, " ", err != nil, " ", fetched); got != want {
				l.Errorf("ResetRemoved %v: got %q, want %q", resets, got, want)
			}

			synctest.Wait()
			if open := l.openConns["a"].Load(); open != 0 {
				l.Errorf("%d connections to the removed endpoint are left", open)
			}
		})
	}
}

func TestTransportLeavesASilentMachine(t *testing.T) {
	inHTTPLab(t, DialerConfig{}, func(l *httpLab) {
		l.setEndpoints("a")
		l.expectServers("at first", "a")
		l.net.Partition([]string{"client", "c"})

		began := time.Now()
		get, post := l.inBackground(http.MethodGet, ""), l.inBackground(http.MethodPost, "")
		l.setEndpoints("a", "b", "c")
		if name, err := get(); name != "c" || time.Since(began) > 5*time.Second {
			l.Errorf("GET: %q, %v after %v", name, err, time.Since(began))
		}
		post()
		if time.Since(began) > 5*time.Second {
			l.Errorf("POST took %v", time.Since(began))
		}

		began = time.Now()
		l.expectServers("a and b are silent", "c")
		if time.Since(began) > 0 {
			l.Errorf("requests have waited %v for known silence", time.Since(began))
		}

		time.Sleep(10 * time.Second)
		dials := l.net.Stats().Dials
		time.Sleep(time.Minute)
		if more := l.net.Stats().Dials - dials; more > 0 {
			l.Errorf("%d dials while idle", more)
		}

		l.net.Heal()
		l.send(http.MethodGet, "", nil)
		time.Sleep(time.Second)
		l.expectServers("they respond again", "abc")
	})
}

func TestTransportRepeatsOnlyWhatIsSafe(t *testing.T) {
	inHTTPLab(t, DialerConfig{}, func(l *httpLab) {
		l.setEndpoints("a", "nobody")
		for range 20 {
			body := &countedBody{Reader: strings.NewReader("+once")}
			text, err := l.send(http.MethodPost, "", body)
			synctest.Wait()
			if text != "a+once" || body.closes.Load() != 1 {
				l.Fatalf("past a closed port: %q, %v, closed %d times", text, err, body.closes.Load())
			}
		}

		l.setEndpoints("nobody")
		body := &countedBody{Reader: strings.NewReader("x")}
		if _, err := l.send(http.MethodPost, "", body); err == nil || body.closes.Load() != 1 {
			l.Errorf("with only a closed port: %v, closed %d times", err, body.closes.Load())
		}

		l.setEndpoints("a")
		l.applied.Store(0)
		post, get := l.inBackground(http.MethodPost, "10s"), l.inBackground(http.MethodGet, "10s")
		l.setEndpoints("a", "b")
		l.net.Host("a").Crash(memnet.Reset)
		_, err := post()
		if name, _ := get(); err == nil || name != "b" || l.applied.Load() != 3 {
			l.Errorf("after a crash: POST %v, GET %q, %d requests applied", err, name, l.applied.Load())
		}
	})
}

type countedBody struct {
	io.Reader
	closes atomic.Int64
}

func (b *countedBody) Close() error {
	b.closes.Add(1)
	return nil
}

func TestTransportSparesEndpointsARequestThatCrashesThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newHTTPLab(t, DialerConfig{}, "http/1")
		hosts := []string{"d", "e", "f", "g", "h"}

		var crashes atomic.Int64
		for _, name := range hosts {
			listener, err := l.net.Host(name).Listen(t.Context(), "tcp", ":8080")
			l.check(err)
			go http.Serve(listener, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
				crashes.Add(1)
				panic(http.ErrAbortHandler)
			}))
		}

		l.setEndpoints(hosts...)
		if _, err := l.send(http.MethodGet, "", nil); err == nil || crashes.Load() != maxSends {
			t.Errorf("%v, after %d crashes", err, crashes.Load())
		}
	})
}

// fillPools leaves many idle connections, in HTTP/1.1.
func (l *httpLab) fillPools() {
	var burst []func() (string, error)
	for range 60 {
		burst = append(burst, l.inBackground(http.MethodGet, "1s"))
	}
	for _, wait := range burst {
		_, err := wait()
		l.check(err)
	}
	synctest.Wait()
}

func (l *httpLab) countOpenConns() (n int64) {
	synctest.Wait()
	for _, open := range l.openConns {
		n += open.Load()
	}
	return n
}

func TestTransportCountsTheRepeatsOfNetHTTP(t *testing.T) {
	for _, maxConns := range []int{0, 100} {
		inHTTPLab(t, DialerConfig{}, func(l *httpLab) {
			template := l.client.Transport.(*Transport).template
			template.MaxIdleConnsPerHost, template.MaxConnsPerHost = 100, maxConns
			l.fillPools()

			for range 3 {
				before := l.countOpenConns()
				l.applied.Store(0)
				_, err := l.send(http.MethodGet, "panic", nil)
				lost := before - l.countOpenConns()
				if err == nil || l.applied.Load() != maxSends || maxConns == 0 && lost > 2 {
					l.Errorf("%v, after %d sends that have cost %d pooled connections", err, l.applied.Load(), lost)
				}
			}
		})
	}
}

// resetStreams speaks enough HTTP/2 to reset each stream with the code.
func resetStreams(conn net.Conn, code byte, count *atomic.Int64) {
	const headers, resetStream, settings = 1, 3, 4
	defer conn.Close()
	io.CopyN(io.Discard, conn, 24) // the preface
	conn.Write([]byte{0, 0, 0, settings, 0, 0, 0, 0, 0})

	for header := make([]byte, 9); ; {
		if _, err := io.ReadFull(conn, header); err != nil {
			return
		}

		io.CopyN(io.Discard, conn, int64(header[1])<<8|int64(header[2]))
		if header[3] == headers {
			count.Add(1)
			conn.Write([]byte{0, 0, 4, resetStream, 0, 0, 0, 0, header[8], 0, 0, 0, code})
		}
	}
}

func TestTransportCountsTheRepeatsOfHTTP2(t *testing.T) {
	const protocolError, refusedStream = 1, 7
	for _, c := range []struct {
		code      byte
		maxConns  int
		endpoints []string
	}{
		{protocolError, 0, []string{"d", "e", "f"}},
		{refusedStream, 0, []string{"d", "e", "f"}},
		{refusedStream, 0, []string{"d"}},
		{refusedStream, 1, []string{"d"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := newHTTPLab(t, DialerConfig{}, "http/2")
			l.client.Transport.(*Transport).template.MaxConnsPerHost = c.maxConns
			var resets atomic.Int64
			for _, name := range c.endpoints {
				listener, err := l.net.Host(name).Listen(t.Context(), "tcp", ":8080")
				l.check(err)
				go func() {
					for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
						go resetStreams(conn, c.code, &resets)
					}
				}()
			}

			l.setEndpoints(c.endpoints...)
			if _, err := l.send(http.MethodGet, "", nil); err == nil || resets.Load() != maxSends {
				t.Errorf("%+v: %v, after %d sends", c, err, resets.Load())
			}
		})
	}
}

// postInBurst sends rounds of POSTs from 30 clients to the endpoint "d", over a slow link. Each must be applied once.
func (l *httpLab) postInBurst(maxConns, rounds int) {
	l.client.Transport.(*Transport).template.MaxConnsPerHost = maxConns
	l.net.SetLinks(memnet.Link{Latency: 10 * time.Millisecond})
	l.setEndpoints("d")

	var all sync.WaitGroup
	for i := range 30 {
		all.Go(func() {
			time.Sleep(time.Duration(i) * 400 * time.Microsecond)
			for range rounds {
				if text, err := l.send(http.MethodPost, "5ms", strings.NewReader("+")); text != "d+" {
					l.Errorf("MaxConnsPerHost %d: got %q, %v", maxConns, text, err)
				}
			}
		})
	}
	all.Wait()

	if applied := l.applied.Load(); applied != int64(30*rounds) {
		l.Errorf("MaxConnsPerHost %d: %d requests were applied, want %d", maxConns, applied, 30*rounds)
	}
}

func TestTransportBurstToFewStreams(t *testing.T) {
	for _, maxConns := range []int{0, 1, 4} {
		synctest.Test(t, func(t *testing.T) {
			l := newHTTPLab(t, DialerConfig{}, "http/2")
			protocols := l.client.Transport.(*Transport).template.Protocols
			l.serve("d", &http.Server{Protocols: protocols, HTTP2: &http.HTTP2Config{MaxConcurrentStreams: 2}})
			l.postInBurst(maxConns, 2)
		})
	}
}

func TestTransportBurstAcrossAGracefulRestart(t *testing.T) {
	for _, maxConns := range []int{0, 1, 4} {
		synctest.Test(t, func(t *testing.T) {
			l := newHTTPLab(t, DialerConfig{}, "http/2")
			protocols := l.client.Transport.(*Transport).template.Protocols
			old := &http.Server{Protocols: protocols}
			l.serve("d", old)

			var restart sync.WaitGroup
			restart.Go(func() {
				time.Sleep(71 * time.Millisecond)
				restart.Go(func() { old.Shutdown(t.Context()) })
				time.Sleep(time.Microsecond) // the listener is closed
				l.serve("d", &http.Server{Protocols: protocols, HTTP2: &http.HTTP2Config{MaxConcurrentStreams: 2}})
			})

			l.postInBurst(maxConns, 4)
			restart.Wait()
		})
	}
}

func TestTransportBurstKeepsTheConnectionLimitOfHTTP1(t *testing.T) {
	for _, maxConns := range []int{1, 4} {
		synctest.Test(t, func(t *testing.T) {
			l := newHTTPLab(t, DialerConfig{}, "http/1")
			l.client.Transport.(*Transport).template.MaxIdleConnsPerHost = maxConns
			l.serve("d", &http.Server{})
			l.postInBurst(maxConns, 2)
			if dials := l.net.Stats().Dials; int(dials) > maxConns {
				t.Errorf("%d connections, want at most %d", dials, maxConns)
			}
		})
	}
}

// forgetfulNetwork breaks the connections from before an epoch when they are next written to, as a NAT that has
// restarted does.
type forgetfulNetwork struct {
	clusterparts.Network
	epoch *atomic.Int64
}

type forgettableConn struct {
	net.Conn
	isForgotten func() bool
}

func (n forgetfulNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}

	epoch := n.epoch.Load()
	return forgettableConn{conn, func() bool { return n.epoch.Load() != epoch }}, nil
}

func (c forgettableConn) Write(p []byte) (int, error) {
	if c.isForgotten() {
		c.Close()
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func TestTransportSurvivesStaleConnections(t *testing.T) {
	for _, affinity := range []time.Duration{0, time.Hour} {
		inHTTPLab(t, DialerConfig{}, func(l *httpLab) {
			var epoch atomic.Int64
			l.dialer.dialer.net = forgetfulNetwork{l.dialer.dialer.net, &epoch}
			l.client.Transport.(*Transport).template.MaxIdleConnsPerHost = 100

			s := l.serviceOf("a", "b", "c")
			s.Affinity = affinity
			l.check(l.dialer.SetService(s))
			l.fillPools()

			want := "abc"
			if affinity > 0 {
				want, _ = l.send(http.MethodGet, "", nil)
			}

			epoch.Add(1)
			l.expectServers("all idle connections are stale", want)
			for range 20 {
				_, err := l.send(http.MethodPost, "", nil)
				l.check(err)
			}
		})
	}
}

func TestTransportSilenceTimeout(t *testing.T) {
	for _, c := range []struct {
		timeout, outage time.Duration
		survives        bool
	}{
		{0, 5 * time.Second, false},
		{3500 * time.Millisecond, 2 * time.Second, true},
		{10 * time.Second, 5 * time.Second, true},
		{10 * time.Second, 12 * time.Second, false},
		{math.MaxInt64, 5 * time.Second, true},
		{math.MaxInt64, 25 * time.Second, true}, // memnet ends a connection after 30 s
	} {
		inHTTPLab(t, DialerConfig{}, func(l *httpLab) {
			l.client.Transport.(*Transport).SilenceTimeout = c.timeout
			l.setEndpoints("a")
			stream, post := l.inBackground(http.MethodGet, "stream"), l.inBackground(http.MethodPost, "30s")

			l.net.Partition([]string{"a"})
			time.Sleep(c.outage)
			l.setEndpoints("a", "b")
			if c.outage >= 5*time.Second {
				l.expectServers("during the outage", "b")
			}
			l.net.Heal()

			_, streamErr := stream()
			_, postErr := post()
			if (streamErr == nil) != c.survives || (postErr == nil) != c.survives {
				l.Errorf("%+v: the stream: %v; the POST: %v", c, streamErr, postErr)
			}
		})
	}
}

func TestTransportSilenceTimeoutHasAMinimum(t *testing.T) {
	for _, timeout := range []time.Duration{-1, time.Second} {
		inHTTPLab(t, DialerConfig{}, func(l *httpLab) {
			l.client.Transport.(*Transport).SilenceTimeout = timeout
			if _, err := l.send(http.MethodGet, "", nil); err == nil || l.applied.Load() > 0 {
				l.Errorf("%v is accepted", timeout)
			}
		})
	}
}

func TestTransportWithoutSilenceTimeoutRestsWithoutRequests(t *testing.T) {
	inHTTPLab(t, DialerConfig{}, func(l *httpLab) {
		l.client.Transport.(*Transport).SilenceTimeout = math.MaxInt64
		l.client.Timeout = 20 * time.Second
		l.setEndpoints("a")
		l.expectServers("at first", "a")

		l.net.Partition([]string{"a"})
		l.send(http.MethodPost, "", nil)
		time.Sleep(10 * time.Second)

		dials := l.net.Stats().Dials
		time.Sleep(time.Minute)
		if more := l.net.Stats().Dials - dials; more > 0 {
			l.Errorf("%d dials while idle", more)
		}
	})
}

func TestTransportKeepsAffinityThroughANewSuspicion(t *testing.T) {
	inHTTPLab(t, DialerConfig{}, func(l *httpLab) {
		s := l.serviceOf("a", "b", "c")
		s.Affinity = time.Hour
		l.check(l.dialer.SetService(s))
		home, _ := l.send(http.MethodGet, "", nil)

		l.check(l.dialer.SetService(withSuspect(s, l.net.Host(home).Addr(), true)))
		l.expectServers("its endpoint is newly suspected", home)

		l.check(l.dialer.SetService(withSuspect(s, l.net.Host(home).Addr(), false)))
		if name, err := l.send(http.MethodGet, "", nil); name == home || err != nil {
			l.Errorf("the suspicion has lasted: %q, %v", name, err)
		}
	})
}

func TestTransportWaitsForASlowEndpoint(t *testing.T) {
	inHTTPLab(t, DialerConfig{}, func(l *httpLab) {
		upload := strings.Repeat("x", 4<<20)
		text, err := l.send(http.MethodPost, "40s", strings.NewReader(upload))
		if len(text) != 1+len(upload) || l.net.Stats().Dials != 1 {
			l.Errorf("%d bytes, %v, after %d dials", len(text), err, l.net.Stats().Dials)
		}
	})
}

func TestTransportAsksAdmitAndKeepsAffinity(t *testing.T) {
	var isDenied atomic.Bool
	cfg := DialerConfig{Client: netip.MustParseAddr("10.0.0.1"), Admit: func(context.Context, Flow) error {
		if isDenied.Load() {
			return errors.New("no")
		}
		return nil
	}}

	inHTTPLab(t, cfg, func(l *httpLab) {
		isDenied.Store(false)
		s := l.serviceOf("a", "b", "c")
		s.Affinity = time.Hour
		l.check(l.dialer.SetService(s))
		first, _ := l.send(http.MethodGet, "", nil)
		l.expectServers("with affinity", first)

		isDenied.Store(true)
		if _, err := l.send(http.MethodGet, "", nil); !errors.Is(err, ErrDenied) {
			l.Errorf("on a pooled connection: %v", err)
		}
	})
}

func TestTransportPassesOtherHostsOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newHTTPLab(t, DialerConfig{}, "http/1")
		l.url = "http://b:8080"
		l.expectServers("a host that is no service", "b")
	})
}

func TestTransportUpgradeOutlastsASilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newHTTPLab(t, DialerConfig{ResetRemoved: true}, "http/1")
		l.setEndpoints("a")
		request, _ := http.NewRequest(http.MethodGet, l.url, nil)
		request.Header = http.Header{"Connection": {"Upgrade"}, "Upgrade": {"echo"}}
		response, err := l.client.Do(request)
		l.check(err)
		defer response.Body.Close()

		l.expectServers("beside it", "a")
		l.net.Partition([]string{"client"})
		l.send(http.MethodGet, "", nil)
		l.net.Heal()

		io.WriteString(response.Body.(io.Writer), "x")
		_, err = response.Body.Read(make([]byte, 1))
		l.check(err)

		l.setEndpoints("b")
		if _, err := response.Body.Read(make([]byte, 1)); !errors.Is(err, errEndpointRemoved) {
			t.Errorf("after the removal: %v", err)
		}
	})
}

// askingNetwork sends a request with the context of each dial, as a tunnel that fetches a token does.
type askingNetwork struct {
	clusterparts.Network
	url string
	via http.RoundTripper
}

func (n askingNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, n.url, nil)
	if err != nil {
		return nil, err
	}

	response, err := n.via.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	response.Body.Close()

	return n.Network.DialContext(ctx, network, address)
}

func TestTransportOverANetworkThatSendsRequests(t *testing.T) {
	inHTTPLab(t, DialerConfig{}, func(l *httpLab) {
		l.serve("tokens", &http.Server{})
		url := "http://" + l.net.Host("tokens").Addr().String() + ":8080"
		plain := &http.Transport{DialContext: l.dialer.dialer.net.DialContext, DisableKeepAlives: true}
		l.dialer.dialer.net = askingNetwork{l.dialer.dialer.net, url, plain}

		l.expectServers("through the network", "abc")
	})

	inHTTPLab(t, DialerConfig{}, func(l *httpLab) {
		l.serve("tokens", &http.Server{})
		tokens := l.serviceOf("tokens")
		tokens.Name, tokens.Slices[0].Service = "tokens", "tokens"

		d := newDialer(l.T, DialerConfig{Network: l.dialer.dialer.net})
		l.check(errors.Join(d.SetService(tokens), d.Sync(0)))
		another := NewTransport(d, nil)
		defer another.CloseIdleConnections()
		l.dialer.dialer.net = askingNetwork{l.dialer.dialer.net, "http://tokens.shop.svc", another}

		l.expectServers("through a network that has a Transport", "abc")
	})
}
