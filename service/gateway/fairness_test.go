package gateway_test

// These tests show that one client cannot spoil the gateway for the others, nor be charged for what it has not got.

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// speakH2C makes the lab's client use HTTP/2 with prior knowledge.
func (l *lab) speakH2C() {
	transport := l.client.Transport.(*http.Transport)
	transport.Protocols = new(http.Protocols)
	transport.Protocols.SetUnencryptedHTTP2(true)
}

func (l *lab) startHTTP1Only(hosts ...string) (addrs []string) {
	for _, host := range hosts {
		listener := must(l.net.Host(host).Listen(l.Context(), "tcp", ":8080"))
		server := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
		})}
		go server.Serve(listener)
		l.Cleanup(func() { server.Close() })
		addrs = append(addrs, listener.Addr().String())
	}

	return addrs
}

func TestClientsCannotEjectEndpoints(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(gateway.Route{
			Name:     "all",
			Timeouts: gateway.Timeouts{Request: 5 * time.Second},
			Backends: to(l.startHTTP1Only("a", "b")...),
		})

		expect(l, "a GET is not gRPC", l.get("/", "Content-Type: application/grpc").Header.Get("Grpc-Status"), "")
		for range 20 {
			conn := must(l.dial("client", "80"))
			defer conn.Close()
			io.WriteString(conn, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000\r\n\r\nx")
		}

		time.Sleep(6 * time.Second)
		expect(l, "ejections by stalled uploads", l.gateway.Stats().Ejections, 0)
		l.client = l.newClient("other")
		l.speakH2C()

		for range 20 {
			expect(l, "gRPC status",
				l.send("POST", "/", "", "Content-Type: application/grpc").Header.Get("Grpc-Status"), "14")
		}

		expect(l, "ejections by gRPC", l.gateway.Stats().Ejections, 0)
	})
}

func TestSilentTunnelsMakeWayAtTheLimitOfConnections(t *testing.T) {
	inLab(t, func(l *lab) {
		sink := must(l.net.Host("sink").Listen(l.Context(), "tcp", ":1"))
		defer sink.Close()

		l.open(gateway.Config{Limits: gateway.Limits{Connections: 5}}, gateway.Spec{
			Listeners: []gateway.Listener{{Addr: ":80"}, {Addr: ":81", Protocol: gateway.TCP}},
			Routes:    []gateway.Route{{Name: "web", Backends: to(l.startNamed("web")...)}},
			Streams:   []gateway.StreamRoute{{Name: "sink", Backends: to(sink.Addr().String())}},
		})

		for range 5 {
			defer must(l.dial("client", "81")).Close()
		}

		time.Sleep(time.Minute + time.Second)
		expect(l, "answer", l.get("/").text, "web")
	})
}

func TestRequestsInFlightAndCancelledAggregatesAreBounded(t *testing.T) {
	inLab(t, func(l *lab) {
		hung := to(l.startBackend("hung", func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
		l.open(gateway.Config{Limits: gateway.Limits{Streams: 4, Requests: 2}}, gateway.Spec{Routes: []gateway.Route{
			{Name: "all", Aggregate: &gateway.Aggregate{Parts: []gateway.Part{{Key: "a", Backend: hung[0]}}}},
		}})
		l.speakH2C()

		cancelAfter := func(d time.Duration) {
			ctx, cancel := context.WithTimeout(l.Context(), d)
			defer cancel()
			l.client.Do(must(http.NewRequestWithContext(ctx, "GET", "http://shop.test/", nil)))
		}

		for range 25 {
			cancelAfter(10 * time.Millisecond)
			time.Sleep(time.Millisecond)
		}

		expect(l, "connections closed for rapid resets", l.gateway.Stats().Dropped, 1)
		go cancelAfter(2 * time.Second)
		go cancelAfter(2 * time.Second)
		time.Sleep(time.Second)
		expect(l, "a third request", l.get("/").StatusCode, 503)
	})
}

func TestClientsCannotChooseWhatBackendsAndLimitsTrust(t *testing.T) {
	inLab(t, func(l *lab) {
		authorize := func(*http.Request, gateway.Identity) (gateway.Decision, error) {
			return gateway.Decision{Allow: true, Header: http.Header{"Tenant": {"real"}, "Role": nil}}, nil
		}

		echo := l.startBackend("echo", func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, r.Header["Tenant"], r.Header["Role"], r.Header[gateway.HeaderClientCert])
		})

		l.open(gateway.Config{TrustedProxies: []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0")}}, gateway.Spec{
			Routes: []gateway.Route{{
				Name: "all", Backends: to(echo), Auth: &gateway.Auth{Authorize: authorize},
				RateLimits: []gateway.RateLimit{
					{By: gateway.RequestKey{Header: "Tenant"}, Requests: 1, Per: time.Hour},
				},
			}},
		})

		expect(l, "headers", l.get("/", "Tenant: 1", "Role: admin", "Client-Cert: :AAAA:").text, "[real] [] []")
		expect(l, "another tenant's name", l.get("/", "Tenant: 2").StatusCode, 429)
		expect(l, "a method in lower case", l.send("get", "/", "").StatusCode, 400)
	})
}

func TestQuotaCountsOnlyWhatIsServed(t *testing.T) {
	inLab(t, func(l *lab) {
		statuses := func(requests int64, backends []gateway.Backend, count int) string {
			l.setSpec(gateway.Spec{
				Routes: []gateway.Route{
					{Name: "all", Backends: backends, Quotas: []gateway.Quota{{Requests: requests, Monthly: true}}},
				},
			})

			var all []string
			for range count {
				all = append(all, fmt.Sprint(l.get("/").StatusCode))
			}

			return strings.Join(all, " ")
		}

		l.open(gateway.Config{}, gateway.Spec{})
		alive := to(l.startNamed("alive")...)
		expect(l, "without endpoints", statuses(2, []gateway.Backend{{Service: "shop/unknown"}}, 3), "503 503 503")
		expect(l, "with endpoints", statuses(2, alive, 5), "200 200 429 429 429")
		expect(l, "with a larger quota", statuses(3, alive, 2), "200 429")
	})
}

func TestUsageOfUnlistedConsumersIsBounded(t *testing.T) {
	inLab(t, func(l *lab) {
		byPath := func(r *http.Request, _ gateway.Identity) (gateway.Decision, error) {
			return gateway.Decision{Allow: true, Consumer: r.URL.Path[1:]}, nil
		}

		l.open(gateway.Config{Limits: gateway.Limits{LimitKeys: 2}}, gateway.Spec{
			Routes: []gateway.Route{
				{Name: "all", Backends: to(l.startNamed("a")...), Auth: &gateway.Auth{Authorize: byPath}},
			},
			Consumers: []gateway.Consumer{{Name: "listed"}},
		})

		for _, name := range []string{"a", "b", "c", "d", "a", "listed"} {
			l.get("/" + name)
		}

		time.Sleep(time.Second)
		served := ""
		for _, u := range l.gateway.Usage() {
			served += fmt.Sprintf("%q %d ", u.Consumer, u.Served)
		}

		expect(l, "usage", served, `"" 2 "a" 2 "b" 1 "listed" 1 `)
	})
}

func TestServeHTTPKeepsTheHeadersOfMiddleware(t *testing.T) {
	inLab(t, func(l *lab) {
		backend := l.startBackend("b", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Set-Cookie", "cart=1")
		})

		l.open(gateway.Config{}, gateway.Spec{
			Listeners: []gateway.Listener{{}},
			Routes:    []gateway.Route{{Name: "all", Backends: to(backend)}},
		})
		w := httptest.NewRecorder()
		w.Header().Set("Set-Cookie", "session=1")
		l.gateway.ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
		expect(l, "cookies", fmt.Sprint(w.Header()["Set-Cookie"]), "[session=1 cart=1]")
	})
}
