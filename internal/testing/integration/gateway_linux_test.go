package integration

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/announce"
	gw "github.com/clusterparts/clusterparts/service/gateway"
)

// gatewayLab is a gateway on the host "front", at 10.0.0.1:80, and a backend on the host "back", at 10.0.0.2:80.
//
// The tests in virtual time check how soon the gateway gives up. Here its idle timeout is far away, so a request that
// ends at all shows that the gateway has read the kernel rightly.
type gatewayLab struct {
	*testing.T
	silence     time.Duration
	net         *nstest.Net
	front, back *nstest.Host
	listener    net.Listener
	client      *http.Client
	gateway     *gw.Gateway
}

func newGatewayLab(t *testing.T) *gatewayLab {
	n := nstest.New(t)
	l := &gatewayLab{T: t, net: n, front: n.Host("front"), back: n.Host("back")}
	n.Link(l.front, l.back, "10.0.0.1/24", "10.0.0.2/24")

	var err error
	l.listener, err = l.back.Listen(t.Context(), "tcp", ":80")
	l.check(err)
	t.Cleanup(func() { l.listener.Close() })

	l.client = &http.Client{Transport: &http.Transport{DialContext: l.front.DialContext}, Timeout: time.Minute}
	t.Cleanup(l.client.CloseIdleConnections)
	return l
}

func (l *gatewayLab) check(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

func (l *gatewayLab) open(spec gw.Spec) {
	routes, err := gw.NewRoutes(spec)
	l.check(err)
	l.gateway, err = gw.Open(gw.Config{
		Routes:  routes,
		Network: l.front,
		Limits:  gw.Limits{Idle: time.Hour, BackendKeepAlive: time.Hour, BackendSilence: l.silence},
	})
	l.check(err)
	l.Cleanup(func() { l.gateway.Close() })
}

// serve starts the gateway, and the backend on a listener.
func (l *gatewayLab) serve(listener net.Listener, b gw.Backend, handler http.HandlerFunc) {
	server := &http.Server{Handler: handler, Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetHTTP2(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	l.Cleanup(func() { server.Close() })

	if b.TLS == nil {
		go server.Serve(listener)
	} else {
		server.TLSConfig = &tls.Config{Certificates: []tls.Certificate{l.newCertificate()}}
		go server.ServeTLS(listener, "", "")
	}

	b.Addrs = []string{"10.0.0.2:80"}
	l.open(gw.Spec{
		Listeners: []gw.Listener{{Addr: ":80"}},
		Routes:    []gw.Route{{Name: "all", Backends: []gw.Backend{b}}},
	})
}

func (l *gatewayLab) newCertificate() tls.Certificate {
	authority, err := certs.NewAuthority("test", time.Hour)
	l.check(err)
	certPEM, keyPEM, err := authority.Issue("back", time.Hour)
	l.check(err)
	cert, err := tls.X509KeyPair(certPEM, keyPEM)
	l.check(err)
	return cert
}

// send returns the status and the body, or the error.
func (l *gatewayLab) send(method, path string, size int) string {
	request, _ := http.NewRequest(method, "http://10.0.0.1"+path, bytes.NewReader(make([]byte, size)))
	began := time.Now()
	defer func() { l.Logf("%s %s took %v", method, path, time.Since(began)) }()

	response, err := l.client.Do(request)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()

	text, _ := io.ReadAll(response.Body)
	return fmt.Sprint(response.StatusCode, " ", string(bytes.TrimSpace(text)))
}

func (l *gatewayLab) expect(what, got, want string) {
	l.Helper()
	if got != want {
		l.Errorf("%s: got %q, want %q", what, got, want)
	}
}

// drop makes the backend's machine drop the packets that match, in both directions.
func (l *gatewayLab) drop(match string) {
	l.back.Nft(fmt.Sprintf(`table ip dead {
		chain in { type filter hook input priority 0; %[1]s drop; }
		chain out { type filter hook output priority 0; %[1]s drop; }
	}`, match))
}

var backendVersions = map[string]gw.Backend{
	"HTTP1":        {},
	"HTTP2":        {Protocol: gw.HTTP2},
	"HTTP1 in TLS": {TLS: &gw.BackendTLS{InsecureSkipVerify: true}},
	"HTTP2 in TLS": {Protocol: gw.HTTP2, TLS: &gw.BackendTLS{InsecureSkipVerify: true}},
}

// forEachBackendVersion runs its tests side by side, whatever -parallel says, since they only wait.
func forEachBackendVersion(t *testing.T, test func(*gatewayLab, gw.Backend)) {
	var all sync.WaitGroup
	for name, b := range backendVersions {
		all.Go(func() { t.Run(name, func(t *testing.T) { test(newGatewayLab(t), b) }) })
	}
	all.Wait()
}

const unavailable = "503 Service Unavailable"

func TestGatewayLeavesAMachineWithoutPower(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	t.Run("before the request", func(t *testing.T) {
		forEachBackendVersion(t, func(l *gatewayLab, b gw.Backend) {
			l.serve(l.listener, b, func(http.ResponseWriter, *http.Request) {})
			l.expect("at first", l.send("GET", "/", 0), "200 ")
			l.drop("")
			l.expect("on the pooled connection", l.send("POST", "/", 10), unavailable)
		})
	})

	t.Run("during the request", func(t *testing.T) {
		forEachBackendVersion(t, func(l *gatewayLab, b gw.Backend) {
			arrived := make(chan struct{})
			l.serve(l.listener, b, func(http.ResponseWriter, *http.Request) {
				close(arrived)
				<-l.Context().Done()
			})

			result := make(chan string)
			go func() { result <- l.send("POST", "/", 10) }()
			<-arrived
			time.Sleep(300 * time.Millisecond) // for the delayed acknowledgement
			l.drop("")
			l.expect("the waiting request", <-result, unavailable)
		})
	})
}

func TestGatewayLeavesAMachineAfterBackendSilence(t *testing.T) {
	scale.Nightly(t)
	t.Parallel()
	forEachBackendVersion(t, func(l *gatewayLab, b gw.Backend) {
		arrived := make(chan struct{})
		l.silence = 8 * time.Second
		l.serve(l.listener, b, func(http.ResponseWriter, *http.Request) {
			close(arrived)
			<-l.Context().Done()
		})

		result := make(chan string)
		go func() { result <- l.send("POST", "/", 10) }()
		<-arrived
		time.Sleep(300 * time.Millisecond) // for the delayed acknowledgement
		l.drop("")
		l.expect("the waiting request", <-result, unavailable)
	})
}

// The outage is longer than the kernel bears frequent keep-alive probes, and leaves retransmissions far apart.
func TestGatewayWithoutSilenceLimitOutlastsAnOutage(t *testing.T) {
	scale.Nightly(t)
	t.Parallel()
	forEachBackendVersion(t, func(l *gatewayLab, b gw.Backend) {
		arrived, healed := make(chan struct{}), make(chan struct{})
		l.silence = gw.NoTimeout
		l.client.Timeout = 3 * time.Minute
		l.serve(l.listener, b, func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/slow" {
				close(arrived)
				<-healed
			}
		})

		waiting, unacknowledged := make(chan string), make(chan string)
		go func() { waiting <- l.send("POST", "/slow", 10) }()
		<-arrived
		l.expect("beside it", l.send("GET", "/", 0), "200 ")
		time.Sleep(300 * time.Millisecond) // for the delayed acknowledgement

		l.drop("")
		if b.TLS == nil { // in HTTP/2 it shares the connection, which keep-alive then leaves alone
			go func() { unacknowledged <- l.send("POST", "/", 10) }()
		}

		time.Sleep(30 * time.Second)
		l.back.Nft("delete table ip dead")
		if b.TLS == nil {
			l.expect("the request that was sent during the outage", <-unacknowledged, "200 ")
		}

		close(healed)
		l.expect("the waiting request", <-waiting, "200 ")
	})
}

func TestGatewayLeavesAConnectionThatAFirewallHasForgotten(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	forEachBackendVersion(t, func(l *gatewayLab, b gw.Backend) {
		l.serve(l.listener, b, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/port" {
				fmt.Fprint(w, netip.MustParseAddrPort(r.RemoteAddr).Port())
			}
		})

		port := l.send("GET", "/port", 0)[len("200 "):]
		l.drop("tcp sport . tcp dport { 80 . " + port + ", " + port + " . 80 }")
		l.expect("GET", l.send("GET", "/", 0), "200 ")
	})
}

// oneConnListener accepts one connection, and leaves the others in the backlog.
type oneConnListener struct {
	net.Listener
	ctx         context.Context
	hasAccepted bool
}

func (l *oneConnListener) Accept() (net.Conn, error) {
	if l.hasAccepted {
		<-l.ctx.Done()
		return nil, net.ErrClosed
	}
	l.hasAccepted = true
	return l.Listener.Accept()
}

// fillBacklog dials the backend until it drops a SYN.
func (l *gatewayLab) fillBacklog() {
	raw, err := l.listener.(*net.TCPListener).SyscallConn()
	l.check(err)
	l.check(raw.Control(func(fd uintptr) { l.check(syscall.Listen(int(fd), 1)) }))

	for {
		ctx, cancel := context.WithTimeout(l.Context(), 500*time.Millisecond)
		conn, err := l.front.DialContext(ctx, "tcp", "10.0.0.2:80")
		cancel()
		if err != nil {
			return
		}
		l.Cleanup(func() { conn.Close() })
	}
}

func TestGatewayWaitsForASlowReaderWithAFullBacklog(t *testing.T) {
	scale.Gate(t)
	t.Parallel()

	var all sync.WaitGroup
	for _, size := range []int{10, 16 << 20} {
		all.Go(func() {
			t.Run(fmt.Sprint(size), func(t *testing.T) {
				l := newGatewayLab(t)
				listener := &oneConnListener{Listener: l.listener, ctx: t.Context()}
				l.serve(listener, gw.Backend{}, func(w http.ResponseWriter, r *http.Request) {
					if r.Method == http.MethodPost {
						time.Sleep(8 * time.Second)
					}
					n, _ := io.Copy(io.Discard, r.Body)
					fmt.Fprint(w, n)
				})

				l.expect("at first", l.send("GET", "/", 0), "200 0")
				l.fillBacklog()
				l.expect("the upload", l.send("POST", "/", size), fmt.Sprint("200 ", size))
			})
		})
	}
	all.Wait()
}

// The kernel reports a reset to only one of a blocked write and a blocked read.
func TestGatewayPassesOnAResetDuringAnUpload(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	l := newGatewayLab(t)
	l.open(gw.Spec{
		Listeners: []gw.Listener{{Addr: ":80", Protocol: gw.TCP}},
		Streams:   []gw.StreamRoute{{Name: "all", Backends: []gw.Backend{{Addrs: []string{"10.0.0.2:80"}}}}},
	})

	for _, size := range []int{0, 1 << 10, 16 << 20, 16 << 20, 16 << 20} {
		client, err := l.front.DialContext(t.Context(), "tcp", "10.0.0.1:80")
		l.check(err)
		backend, err := l.listener.Accept()
		l.check(err)

		l.check(client.SetWriteDeadline(time.Now().Add(100 * time.Millisecond)))
		client.Write(make([]byte, size))
		l.check(backend.(*net.TCPConn).SetLinger(0))
		backend.Close()

		if _, err := io.ReadAll(client); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("with an upload of %d bytes, the client reads %v", size, err)
		}
		client.Close()
	}
}

// This is the setup of "Deploy and upgrade" in docs/parts/gateway.md.
func TestGatewaysBehindAnAnnouncedAddress(t *testing.T) {
	n := nstest.New(t)
	lan, client := n.Switch("lan"), n.Host("client")
	n.Link(client, lan, "10.0.0.9/24")

	announcers := map[string]*announce.Announcer{}
	for i, name := range []string{"one", "two"} {
		l := &gatewayLab{T: t, front: n.Host(name)}
		n.Link(l.front, lan, fmt.Sprintf("10.0.0.%d/24", i+1))
		l.front.SetSysctl("net.ipv4.conf.all.arp_ignore", "1")
		l.front.SetSysctl("net.ipv4.conf.all.arp_announce", "2")
		l.front.Addr("lo", "10.0.0.100/32")

		respond := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, name) })
		l.open(gw.Spec{
			Listeners: []gw.Listener{{Addr: "10.0.0.100:80"}},
			Routes:    []gw.Route{{Name: "all", Handler: respond}},
		})

		l.check(l.front.Do(func() (err error) {
			announcers[name], err = announce.Open(announce.Config{})
			return err
		}))
		defer announcers[name].Close()
	}

	l := &gatewayLab{T: t}
	web := http.Client{Transport: &http.Transport{DialContext: client.DialContext, DisableKeepAlives: true}}
	for _, name := range []string{"two", "one"} {
		l.check(announcers[name].Set(t.Context(), []netip.Addr{netip.MustParseAddr("10.0.0.100")}))
		for got, deadline := "", time.Now().Add(time.Minute); got != name; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("%q responds while %q announces", got, name)
			}
			if response, err := web.Get("http://10.0.0.100"); err == nil {
				text, _ := io.ReadAll(response.Body)
				response.Body.Close()
				got = string(text)
			}
		}

		l.check(announcers[name].Set(t.Context(), nil))
	}
}
