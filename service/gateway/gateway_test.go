package gateway_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestSetRoutesChangesAllOrNothing(t *testing.T) {
	inLab(t, func(l *lab) {
		host := l.net.Host("gateway")
		must(host.Listen(l.Context(), "tcp", ":82"))
		must(host.Listen(l.Context(), "tcp", "127.0.0.1:80"))

		specOn := func(backend string, addrs ...string) (spec gateway.Spec) {
			for _, addr := range addrs {
				spec.Listeners = append(spec.Listeners, gateway.Listener{Name: "on " + addr, Addr: addr})
			}
			spec.Routes = []gateway.Route{{Name: "all", Backends: to(backend)}}
			return spec
		}

		own, backends := host.Addr().String(), l.startNamed("old", "new")
		l.open(gateway.Config{}, specOn(backends[0], own+":80"))

		before := l.gateway.Routes()
		for _, addrs := range [][]string{{":81", ":82"}, {":81", ":80"}} {
			// For the second, the old socket has to make way first.
			err := l.gateway.SetRoutes(must(gateway.NewRoutes(specOn(backends[1], addrs...))))
			failed, ok := errors.AsType[*gateway.ListenError](err)
			if !ok || failed.Addr != addrs[1] || failed.Listeners[0] != "on "+addrs[1] {
				l.Fatalf("got %v, want a ListenError for %s", err, addrs[1])
			}
			expect(l, "routes", l.gateway.Routes(), before)
			expect(l, "answer", l.dialWire("80").askHost("a").text, "old")
			_, err = l.dial("client", "81")
			expect(l, "port 81 is closed", err != nil, true)
		}

		for _, spec := range []gateway.Spec{
			{Listeners: []gateway.Listener{{Addr: ":81", ProxyProtocol: true}}},
			{Listeners: []gateway.Listener{{Addr: ":81", TLS: &gateway.ServerTLS{}}}},
		} {
			_, ok := errors.AsType[*clusterparts.FieldError](l.gateway.SetRoutes(must(gateway.NewRoutes(spec))))
			expect(l, "a FieldError for what Config lacks", ok, true)
		}

		_, err := gateway.Open(gateway.Config{
			Network: host,
			Routes:  must(gateway.NewRoutes(specOn(backends[0], ":81", ":82"))),
		})
		expect(l, "Open fails", err != nil, true)

		l.setSpec(specOn(backends[0], own+":81", ":0"))
		kept, free := l.dialWire("81"), l.gateway.Addrs()["on :0"]
		kept.askHost("a")
		l.setSpec(specOn(backends[1], own+":81", ":0"))
		expect(l, "on a socket that stays", kept.askHost("a").text, "new")
		l.setSpec(specOn(backends[1], ":81", ":0"))
		expect(l, "on a wider address", l.dialWire("81").askHost("a").text, "new")
		expect(l, "the free port", l.gateway.Addrs()["on :0"], free)
	})
}

func TestSocketMayChangeItsProtocol(t *testing.T) {
	inLab(t, func(l *lab) {
		routes := []gateway.Route{{Name: "all", Backends: to(l.startNamed("a")...)}}
		l.open(gateway.Config{}, gateway.Spec{Listeners: []gateway.Listener{{Addr: ":443"}}, Routes: routes})
		plain := l.dialWire("443")
		expect(l, "before", plain.askHost("a").text, "a")
		l.setSpec(gateway.Spec{
			Listeners: []gateway.Listener{httpsOn443("", newTestAuthority("ca").serverFor("a"))},
			Routes:    routes,
		})
		got := plain.askHost("a")
		expect(l, "status and close without TLS", fmt.Sprint(got.StatusCode, got.Close), "421 true")
		expect(l, "with TLS", l.dialTLSWire(&tls.Config{InsecureSkipVerify: true}).askHost("a").text, "a")
	})
}

// setPods makes hosts the endpoints of the service "shop/web". Those before firstReady are terminating.
func (l *lab) setPods(firstReady int, hosts ...string) {
	slice := &clusterparts.EndpointSlice{
		Namespace: "shop",
		Name:      "web-1",
		Service:   "web",
		Ports:     []clusterparts.EndpointPort{{Port: 8080}},
	}

	for i, host := range hosts {
		slice.Endpoints = append(slice.Endpoints,
			clusterparts.Endpoint{
				Addr:        l.net.Host(host).Addr(),
				Ready:       i >= firstReady,
				Serving:     true,
				Terminating: i < firstReady,
			})
	}

	if err := l.gateway.SetService(clusterparts.Service{
		Namespace: "shop", Name: "web", VIPs: []netip.Addr{netip.MustParseAddr("10.96.0.1")},
		Ports: []clusterparts.ServicePort{{Port: 80}}, Slices: []*clusterparts.EndpointSlice{slice},
	}); err != nil {
		l.Fatal(err)
	}
}

func TestEndpointThatGoesFinishesWhatItHas(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		l.startNamed("new")
		l.startBackend("old", func(w http.ResponseWriter, _ *http.Request) {
			for range 20 {
				io.WriteString(w, "x")
				w.(http.Flusher).Flush()
				time.Sleep(30 * time.Second)
			}
		})

		all := route(gateway.Route{})
		all.Backends[0].Service = "shop/web"
		l.serve(all)
		l.setPods(0, "old")
		long := l.beginRequest("POST", "/", nil)
		l.setPods(1, "old", "new")

		for range 4 {
			expect(l, "a new request", l.get("/").text, "new")
		}

		time.Sleep(time.Minute)
		l.setPods(0, "new")
		l.setSpec(gateway.Spec{})
		expect(l, "the old request", len(must(io.ReadAll(long.Body))), 20)
	})
}

func TestRollingChangeOfAllEndpointsAndRoutesFailsNoRequest(t *testing.T) {
	scale.Gate(t)

	inEachVersion(t, func(l *lab, route routeMaker) {
		l.net.SetLinks(memnet.Link{Latency: time.Millisecond, Jitter: time.Millisecond})
		var applied, answered atomic.Int64
		servers := map[string]*http.Server{}
		startPod := func(i int) string {
			host := fmt.Sprint("pod", i)
			server := &http.Server{
				Protocols: new(http.Protocols),
				Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if r.URL.Path == "/ws" {
						echoWebSocket.ServeHTTP(w, r)
						return
					}
					applied.Add(1)
					time.Sleep(20 * time.Millisecond)
					echoRequestBody(w, r)
				}),
			}

			server.Protocols.SetHTTP1(true)
			server.Protocols.SetUnencryptedHTTP2(true)
			go server.Serve(must(l.net.Host(host).Listen(l.Context(), "tcp", ":8080")))
			servers[host] = server
			l.Cleanup(func() { server.Close() })

			return host
		}

		setRoutes := func(i int) {
			r := route(gateway.Route{Name: fmt.Sprint("v", i)})
			// Other settings have other connections.
			r.Backends[0].Service, r.Backends[0].Balance.MaxInFlight = "shop/web", 1000+i/2
			l.setSpec(gateway.Spec{Routes: []gateway.Route{r}})
		}

		l.serve()
		setRoutes(0)
		pods := []string{startPod(0), startPod(1)}
		l.setPods(0, pods...)

		var isOver atomic.Bool
		var clients sync.WaitGroup
		for i := range 8 {
			clients.Go(func() {
				for body := fmt.Sprint("order of ", i); !isOver.Load(); answered.Add(1) {
					expect(l, "answer", l.send("POST", "/", body).text, body)
				}
			})
		}

		clients.Go(func() {
			for first := l.dialWebSocket("/ws"); !isOver.Load(); {
				fresh := l.dialWebSocket("/ws")
				expect(l, "echoes of an old and a new WebSocket",
					isEchoed(first, "old") && isEchoed(fresh, "new"), true)
				fresh.Close()
			}
		})

		for i := range 4 + scale.N(20) {
			time.Sleep(37 * time.Millisecond)
			pods = append(pods, startPod(i+2))
			l.setPods(1, pods...)
			setRoutes(i + 1)
			time.Sleep(10 * time.Millisecond) // for the requests on the wire
			servers[pods[0]].Shutdown(l.Context())
			pods = pods[1:]
			l.setPods(0, pods...)
		}

		isOver.Store(true)
		clients.Wait()
		if applied.Load() != answered.Load() || answered.Load() < 80 {
			l.Errorf("%d orders were applied, and %d answered", applied.Load(), answered.Load())
		}
	})
}

// busyGateway has a request, an upload, a WebSocket, a TCP stream and a UDP session in progress, and idle connections
// on all sides.
type busyGateway struct {
	request, upload, stream *wire
	backendConns            atomic.Int64
}

func (l *lab) openBusyGateway() *busyGateway {
	b := &busyGateway{}
	listener := must(l.net.Host("web").Listen(l.Context(), "tcp", ":8080"))
	server := &http.Server{
		Protocols: new(http.Protocols),
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/ws" {
				echoWebSocket.ServeHTTP(w, r)
			} else {
				io.Copy(io.Discard, r.Body)
				if r.URL.Path == "/slow" {
					select {
					case <-time.After(30 * time.Second):
					case <-r.Context().Done():
					}
				}
			}
		}),
		ConnState: func(_ net.Conn, state http.ConnState) {
			b.backendConns.Add(
				map[http.ConnState]int64{http.StateNew: 1, http.StateClosed: -1, http.StateHijacked: -1}[state],
			)
		},
	}

	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	go server.Serve(listener)
	l.Cleanup(func() { server.Close() })

	web, echo, dns := listener.Addr().String(), l.startWireBackend("echo", echoWire), l.startDatagramBackend("dns")
	synctest.Wait()
	leak.Check(l.T)
	l.open(gateway.Config{}, gateway.Spec{
		Listeners: []gateway.Listener{
			{Addr: ":80"}, httpsOn443("", newTestAuthority("ca").serverFor("a")),
			{Name: "tcp", Addr: ":5432", Protocol: gateway.TCP}, {Name: "udp", Addr: ":53", Protocol: gateway.UDP},
		},
		Routes: []gateway.Route{
			{Name: "one", Backends: to(web)},
			routeMakerFor(gateway.HTTP2)(gateway.Route{Hosts: []string{"two"}}, web),
		},
		Streams: []gateway.StreamRoute{
			{Name: "tcp", Listeners: []string{"tcp"}, Backends: to(echo)},
			{Name: "udp", Listeners: []string{"udp"}, Backends: to(dns)},
		},
	})

	b.request = l.dialWire("80").say("GET /slow HTTP/1.1\r\nHost: one\r\n\r\n")
	b.upload = l.dialWire("80").say("PUT / HTTP/1.1\r\nHost: two\r\nContent-Length: 100000\r\n\r\nx")
	b.stream = l.dialWire("5432")
	l.dialWebSocket("/ws")
	l.dialWire("80").askHost("one")
	l.dialWire("443")
	f := l.dialFrames()
	f.sendGet(1, "/")
	f.hearOutcome()
	udpSessionOf(l, l.dialDatagrams(), "x")
	stats := l.settledStats()
	expect(l, "requests, tunnels, connections", fmt.Sprint(stats.InFlight, stats.Tunnels, stats.Connections), "3 2 7")
	return b
}

func (b *busyGateway) expectNothingLeft(l *lab) {
	l.Helper()
	stats := l.gateway.Stats()
	expect(l, "open", stats.InFlight+stats.Tunnels+stats.Connections, 0)
	<-l.gateway.Done()
	expect(l, "Err", errors.Is(l.gateway.Err(), clusterparts.ErrClosed), true)
	expect(l, "SetRoutes", errors.Is(l.gateway.SetRoutes(l.gateway.Routes()), clusterparts.ErrClosed), true)
	must(l.net.Host("gateway").Listen(l.Context(), "tcp", ":80"))
	must(l.net.Host("gateway").ListenPacket(l.Context(), "udp", ":53"))
	l.settledStats()
	expect(l, "connections of the backend", b.backendConns.Load(), 0)
}

func TestCloseLeavesNothing(t *testing.T) {
	inLab(t, func(l *lab) {
		b, start := l.openBusyGateway(), time.Now()
		var closers sync.WaitGroup
		closers.Go(func() { l.gateway.Close() })
		l.gateway.Close()
		l.expectElapsed("Close", start, 0)
		b.expectNothingLeft(l)
		closers.Wait()
	})
}

func TestShutdownLetsRequestsFinishAndTunnelsDrain(t *testing.T) {
	inLab(t, func(l *lab) {
		b, start, result := l.openBusyGateway(), time.Now(), make(chan error)
		go func() { result <- l.gateway.Shutdown(l.Context()) }()
		expect(l, "ready", l.settledStats().Ready, false)
		_, err := l.dial("client", "80")
		expect(l, "new connections are refused", err != nil, true)
		got := b.request.hearReply()
		expect(l, "status and close of the request", fmt.Sprint(got.StatusCode, got.Close), "200 true")
		expect(l, "upload", b.upload.say(strings.Repeat("x", 99_999)).hearReply().StatusCode, http.StatusOK)
		time.Sleep(4 * time.Minute)
		expect(l, "stream", b.stream.say("x").hearBytes(1), "x")
		expect(l, "connections", l.settledStats().Connections, 2)
		expect(l, "error", <-result, nil)
		l.expectElapsed("Shutdown", start, 5*time.Minute)
		b.expectNothingLeft(l)
	})
}

func TestShutdownEndsWithItsContext(t *testing.T) {
	inLab(t, func(l *lab) {
		b, start := l.openBusyGateway(), time.Now()
		ctx, cancel := context.WithTimeout(l.Context(), time.Second)
		defer cancel()
		expect(l, "error", l.gateway.Shutdown(ctx), context.DeadlineExceeded)
		l.expectElapsed("Shutdown", start, time.Second)
		b.expectNothingLeft(l)
	})
}

func TestServeHTTPUnderTheApplicationsServer(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		backend := l.startBackend("a", func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/ws":
				echoWebSocket.ServeHTTP(w, r)
			case "/hang":
				l.hangUntilEnd(w, r)
			case "/broken":
				w.(http.Flusher).Flush()
				time.Sleep(time.Second)
				panic(http.ErrAbortHandler)
			default:
				w.Header().Set("Seen", r.URL.Path+" "+r.Header.Get("X-Forwarded-For"))
				echoRequestBody(w, r)
			}
		})

		l.open(gateway.Config{}, gateway.Spec{
			Listeners: []gateway.Listener{{}},
			Routes:    []gateway.Route{route(gateway.Route{}, backend)},
		})

		server := &http.Server{
			Protocols: new(http.Protocols),
			Handler: http.StripPrefix("/app", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				before := fmt.Sprint(r.Header, r.URL, r.Host)
				l.gateway.ServeHTTP(w, r)
				expect(l, "the request afterwards", fmt.Sprint(r.Header, r.URL, r.Host), before)
			})),
		}

		server.Protocols.SetHTTP1(true)
		server.Protocols.SetUnencryptedHTTP2(true)
		go server.Serve(must(l.net.Host("gateway").Listen(l.Context(), "tcp", ":80")))
		defer server.Close()

		got := l.send("POST", "/app/x", "body", "X-Forwarded-For: forged")
		expect(l, "answer", got.Header.Get("Seen")+" "+got.text, "/x "+l.net.Host("client").Addr().String()+" body")
		_, err := io.ReadAll(l.beginRequest("GET", "/app/broken", nil).Body)
		expect(l, "a broken response is an error", err != nil, true)
		expect(l, "slow upload",
			l.beginRequest("PUT", "/app/x", &pacedUpload{l.Context(), 1, 1000, 7 * time.Second}).StatusCode, 408)
		recorder := httptest.NewRecorder()
		l.gateway.ServeHTTP(recorder, httptest.NewRequest("PUT", "/x", strings.NewReader("recorded")))
		expect(l, "without a server", recorder.Body.String(), "recorded")
		ws := l.dialWebSocket("/app/ws")
		expect(l, "echo", isEchoed(ws, "x"), true)

		time.AfterFunc(time.Second, func() { l.gateway.Close() })
		expect(l, "during Close", l.get("/app/hang").StatusCode, http.StatusServiceUnavailable)
		<-l.gateway.Done()
		expect(l, "afterwards", l.get("/app/x").StatusCode, http.StatusServiceUnavailable)
		expect(l, "echo afterwards", isEchoed(ws, "x"), false)
	})
}

func TestTenThousandReloadsLeaveHeapAndGoroutinesFlat(t *testing.T) {
	scale.Gate(t)

	inLab(t, func(l *lab) {
		addr, server := l.startBackend("a", func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/ws" {
				echoWebSocket.ServeHTTP(w, r)
			}
		}), newTestAuthority("ca").serverFor("a")

		l.serve(gateway.Route{Name: "chat", Backends: to(addr)})
		ws := l.dialWebSocket("/ws")
		reload := func(from, count int) (heap, goroutines int) {
			for i := from; i < from+count; i++ {
				changing := gateway.Backend{Addrs: []string{addr}, Balance: &gateway.Balance{MaxInFlight: 10 + i}}
				if i%20 == 0 {
					changing.Protocol, changing.Check = gateway.HTTP2, &gateway.HealthCheck{Path: "/"}
				}

				l.setSpec(gateway.Spec{
					Listeners: []gateway.Listener{{Addr: ":80"}, {Addr: fmt.Sprint(":", 1000+i/10), TLS: server}},
					Routes: []gateway.Route{
						{Name: fmt.Sprint("v", i), Backends: []gateway.Backend{changing}},
						{Name: "chat", Backends: to(addr)},
					},
				})

				if i%10 == 0 {
					expect(l, "status", l.get("/").StatusCode, http.StatusOK)
				}

				// Timers that fire together each get a goroutine, whose record the runtime never frees.
				time.Sleep(time.Millisecond)
			}

			time.Sleep(7 * time.Minute) // net/http keeps a closed HTTP/2 connection until its timers have run out
			return leak.HeapBytes(), runtime.NumGoroutine()
		}

		heap, goroutines := reload(0, 500)
		laterHeap, laterGoroutines := reload(500, scale.ForRace(10_000, 2000))
		if laterHeap > heap+256<<10 || laterGoroutines > goroutines+2 {
			l.Errorf("%d bytes and %d goroutines have become %d and %d", heap, goroutines, laterHeap, laterGoroutines)
		}

		expect(l, "echo", isEchoed(ws, "x"), true)
	})
}
