package gateway_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// inBackground begins a request. The channel gets its status and body.
func (l *lab) inBackground(method, target string) <-chan string {
	result := make(chan string, 1)
	go func() {
		got := l.send(method, target, "")
		result <- fmt.Sprint(got.StatusCode, " ", strings.TrimSpace(got.text))
	}()

	synctest.Wait()
	return result
}

func (l *lab) expectWithin(what string, since time.Time, limit time.Duration) {
	l.Helper()
	if took := time.Since(since); took > limit {
		l.Errorf("%s took %v, want at most %v", what, took, limit)
	}
}

// startSlow starts backends that wait for the query, if that is a duration, and respond with their host's name.
func (l *lab) startSlow(hosts ...string) (addrs []string) {
	for _, host := range hosts {
		addrs = append(addrs, l.startBackend(host, func(w http.ResponseWriter, r *http.Request) {
			wait, _ := time.ParseDuration(r.URL.RawQuery)
			select {
			case <-time.After(wait):
			case <-l.Context().Done():
			}
			io.Copy(io.Discard, r.Body)
			io.WriteString(w, host)
		}))
	}
	return addrs
}

func TestRequestToADeadMachineEndsWithinFiveSeconds(t *testing.T) {
	for method, want := range map[string]string{"GET": "200 b", "POST": "503 Service Unavailable"} {
		for _, isRemoved := range []bool{false, true} {
			inEachVersion(t, func(l *lab, route routeMaker) {
				addrs := l.startSlow("a", "b")
				l.serve(route(gateway.Route{}, addrs...))
				if l.get("/").text == "a" { // now it is the turn of a
					l.get("/")
				}

				result := l.inBackground(method, "/?100ms")
				l.net.Host("a").Crash(memnet.Silent)
				crashed := time.Now()
				if isRemoved {
					l.setSpec(gateway.Spec{Routes: []gateway.Route{route(gateway.Route{}, addrs[1])}})
				}

				expect(l, method, <-result, want)
				l.expectWithin(method, crashed, 5*time.Second)
			})
		}
	}
}

func TestBackendSilenceLetsRequestsOutlastAnOutage(t *testing.T) {
	for _, c := range []struct {
		limit, outage time.Duration
		survives      bool
	}{
		{0, 5 * time.Second, false},
		{10 * time.Second, 5 * time.Second, true},
		{10 * time.Second, 12 * time.Second, false},
		{gateway.NoTimeout, 5 * time.Second, true},
		{gateway.NoTimeout, 25 * time.Second, true}, // memnet ends a connection after 30 s
	} {
		for _, protocol := range []gateway.BackendProtocol{gateway.HTTP1, gateway.HTTP2} {
			inLab(t, func(l *lab) {
				addr := l.startBackend("a", func(w http.ResponseWriter, r *http.Request) {
					if r.Method == http.MethodGet {
						w.Header().Set("Content-Type", "text/event-stream")
						http.NewResponseController(w).Flush()
					}
					time.Sleep(3 * time.Second)
					io.WriteString(w, "done")
				})

				l.open(gateway.Config{Limits: gateway.Limits{BackendSilence: c.limit}},
					gateway.Spec{Routes: []gateway.Route{routeMakerFor(protocol)(gateway.Route{}, addr)}})
				stream := l.dialWire("80").say("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
				post := l.inBackground("POST", "/")

				l.net.Partition([]string{"a"})
				time.Sleep(c.outage)
				expect(l, "Silent", l.gateway.Endpoints()[0].Silent, true)
				l.net.Heal()

				events, _ := io.ReadAll(stream)
				expect(l, fmt.Sprint("the stream survives ", c), strings.Contains(string(events), "done"), c.survives)
				expect(l, fmt.Sprint("the POST survives ", c), <-post == "200 done", c.survives)
			})
		}
	}
}

func TestBackendSilenceHasAMinimum(t *testing.T) {
	for _, limit := range []time.Duration{-1, 3 * time.Second} {
		_, err := gateway.Open(gateway.Config{Limits: gateway.Limits{BackendSilence: limit}})
		if invalid, ok := errors.AsType[*clusterparts.FieldError](err); !ok || invalid.Path != "Limits.BackendSilence" {
			t.Errorf("%v: the error is %v", limit, err)
		}
	}
}

func TestSilentEndpointsAreAvoidedUntilTheyRespond(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		l.serve(route(gateway.Route{}, l.startSlow("a", "b", "c", "d")...))
		for range 4 {
			l.get("/")
		}

		l.net.Partition([]string{"a", "b", "c"})
		began := time.Now()
		for range 20 {
			expect(l, "endpoint", l.get("/").text, "d")
		}

		l.expectWithin("finding three silent endpoints", began, 5*time.Second)
		expect(l, "Silent", l.gateway.Endpoints()[0].Silent, true)

		time.Sleep(10 * time.Second)
		dials := l.net.Stats().Dials
		time.Sleep(time.Minute)
		expect(l, "dials while idle", l.net.Stats().Dials-dials, 0)

		l.net.Heal()
		l.get("/")
		time.Sleep(time.Second)
		seen := map[string]bool{}
		for range 4 {
			seen[l.get("/").text] = true
		}

		expect(l, "endpoints in use", len(seen), 4)
	})
}

func TestImpatientClientsDoNotHideADeadConnection(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(routeMakerFor(gateway.HTTP2)(gateway.Route{}, l.startSlow("a")...))
		l.get("/")
		l.net.Host("a").Crash(memnet.Silent)

		w := l.dialWire("80").say("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		time.Sleep(100 * time.Millisecond)
		w.Close()
		time.Sleep(5 * time.Second)
		expect(l, "Silent", l.gateway.Endpoints()[0].Silent, true)
	})
}

func TestRequestWaitsForOnlyOneSilentEndpoint(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		l.serve(route(gateway.Route{}, l.startSlow("a", "b", "c")...))
		l.net.Partition([]string{"gateway", "client"})
		for range 5 {
			began := time.Now()
			expect(l, "status", l.get("/").StatusCode, http.StatusServiceUnavailable)
			l.expectWithin("the request", began, 5*time.Second)
		}

		l.net.Heal()
		expect(l, "status from the last resort", l.get("/").StatusCode, http.StatusOK)
	})
}

func TestStreamsAvoidASilentEndpointAndOutlastASilence(t *testing.T) {
	inLab(t, func(l *lab) {
		a, b := l.startWireBackend("a", echoWire), l.startWireBackend("b", echoWire)
		l.open(gateway.Config{}, tcpOn5432(gateway.StreamRoute{Backends: to(a, b)}))
		var open []*wire
		for range 6 {
			open = append(open, l.dialWire("5432"))
		}

		synctest.Wait()
		l.net.Partition([]string{"a"})
		began := time.Now()
		for range 20 {
			expect(l, "echo", l.dialWire("5432").say("x").hearBytes(1), "x")
		}

		l.expectWithin("20 connections", began, 5*time.Second)
		time.Sleep(10 * time.Second)
		l.net.Heal()
		for _, w := range open {
			expect(l, "echo after the silence", w.say("x").hearBytes(1), "x")
		}
	})
}

func TestWebSocketOutlastsASilence(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(gateway.Route{Name: "all", Backends: to(l.startBackend("a", echoWebSocket.ServeHTTP))})
		ws := l.dialWebSocket("/")
		l.net.Partition([]string{"a"})
		expect(l, "status", l.get("/").StatusCode, http.StatusServiceUnavailable)
		time.Sleep(10 * time.Second)

		l.net.Heal()
		expect(l, "echoed", isEchoed(ws, "still there"), true)
	})
}

func TestSlowEndpointIsNotProbed(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		l.serve(route(gateway.Route{}, l.startSlow("a")...))
		l.net.SetLink("a", "gateway", memnet.Link{Latency: time.Second})
		expect(l, "response", l.send("POST", "/?40s", strings.Repeat("x", 1<<20)).text, "a")
		expect(l, "dials by the client and the gateway", l.net.Stats().Dials, 2)
	})
}

// Without a socket to ask, the gateway goes by its dials.
func TestSilenceBehindAWrappedConnection(t *testing.T) {
	inLab(t, func(l *lab) {
		dial := func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := l.net.Host("gateway").DialContext(ctx, network, address)
			return struct{ net.Conn }{conn}, err
		}

		routes := []gateway.Route{{Name: "all", Backends: to(l.startSlow("a")...)}}
		l.open(gateway.Config{Dial: dial}, gateway.Spec{Routes: routes})
		expect(l, "slow response", <-l.inBackground("POST", "/?30s"), "200 a")

		l.net.Host("a").Crash(memnet.Silent)
		began := time.Now()
		expect(l, "status", l.send("POST", "/", "").StatusCode, http.StatusServiceUnavailable)
		l.expectWithin("the request", began, 5*time.Second)
	})
}

func TestCloseEndsTheProbes(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(gateway.Route{Name: "all", Backends: to(l.startSlow("a", "b")...)})
		l.net.Partition([]string{"a", "b"})
		l.dialWire("80").say("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		time.Sleep(2 * time.Second)

		began := time.Now()
		l.gateway.Close()
		l.expectWithin("Close", began, 0)

		dials := l.net.Stats().Dials
		time.Sleep(time.Minute)
		expect(l, "dials after Close", l.net.Stats().Dials-dials, 0)
	})
}
