package gateway_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestAnyRequestPassesEndpointsThatCannotBeReached(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		refusing, silent := l.closedAddr("refusing"), l.closedAddr("silent")
		l.net.Host("silent").Crash(memnet.Silent)
		l.serve(route(gateway.Route{}, refusing, silent, l.startBackend("echo", echoRequestBody)))

		for _, size := range []int{0, 10, 200_000} {
			for range 3 {
				got := l.send("POST", "/", strings.Repeat("x", size))
				expect(l, "status and length", fmt.Sprint(got.StatusCode, len(got.text)), fmt.Sprint(200, size))
			}
		}

		l.setSpec(gateway.Spec{Routes: []gateway.Route{route(gateway.Route{}, refusing, silent)}})
		start := time.Now()
		expect(l, "without a live one", l.get("/").StatusCode, http.StatusServiceUnavailable)
		l.expectElapsed("503", start, 3*time.Second)
	})
}

func TestRequestThatMayHaveBeenAppliedIsRepeatedOnlyIfAllowed(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		var tries atomic.Int64
		dieInTheFirst := func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			if r.URL.Path != "/warm" && tries.Add(1) == 1 {
				panic(http.ErrAbortHandler)
			}
			w.Write(body)
		}

		a, b := l.startBackend("a", dieInTheFirst), l.startBackend("b", dieInTheFirst)
		l.serve()
		for _, c := range []struct {
			method string
			size   int
			retry  *gateway.Retry
			tries  int64
		}{
			{"GET", 0, nil, 2}, {"DELETE", 0, nil, 2}, {"PUT", 64 << 10, nil, 2}, {"PUT", 64<<10 + 1, nil, 1},
			{"POST", 0, nil, 1}, {"POST", 10, nil, 1}, {"PATCH", 10, &gateway.Retry{}, 1},
			{"POST", 10, &gateway.Retry{NonIdempotent: true}, 2}, {"GET", 0, &gateway.Retry{Attempts: -1}, 1},
		} {
			l.setSpec(gateway.Spec{Routes: []gateway.Route{route(gateway.Route{Retry: c.retry}, a, b)}})
			for _, isReused := range []bool{false, true} {
				time.Sleep(2 * time.Minute)
				if isReused {
					l.get("/warm")
					l.get("/warm")
				}

				tries.Store(0)
				what, body := fmt.Sprint(c, isReused), strings.Repeat("x", c.size)
				got := l.send(c.method, "/", body, "Idempotency-Key: 1")
				expect(l, "tries of "+what, tries.Load(), c.tries)

				if c.tries == 1 {
					expect(l, what, got.StatusCode, http.StatusServiceUnavailable)
				} else {
					expect(l, what, got.StatusCode == http.StatusOK && got.text == body, true)
				}
			}
		}
	})
}

func TestEveryTryCountsAndTheLastAnswerIsPassedOn(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		var tries atomic.Int64
		addr := l.startBackend("a", func(w http.ResponseWriter, r *http.Request) {
			switch n := tries.Add(1); r.URL.Path {
			case "/reset":
				panic(http.ErrAbortHandler)
			case "/busy":
				http.Error(w, fmt.Sprint("try ", n), http.StatusInternalServerError)
			case "/teapot":
				w.WriteHeader(http.StatusTeapot)
			}
		})

		l.serve(route(gateway.Route{Retry: &gateway.Retry{Attempts: 3, Statuses: []int{500}, Backoff: time.Second}},
			addr))
		start := time.Now()
		expect(l, "answer", l.get("/busy").text, "try 4\n")
		if took := time.Since(start); took < 7*time.Second || took > 11*time.Second {
			l.Errorf("waits of 1, 2 and 4 s with jitter took %v", took)
		}

		tries.Store(0)
		expect(l, "status on a reused connection", l.get("/reset").StatusCode, http.StatusServiceUnavailable)
		expect(l, "tries", tries.Swap(0), 4)
		l.get("/teapot")
		expect(l, "tries for another status", tries.Load(), 1)
		expect(l, "retries", l.gateway.Stats().Retries, 6)
	})
}

func TestBudgetKeepsRetriesFromMultiplyingAnOverload(t *testing.T) {
	inLab(t, func(l *lab) {
		var tries atomic.Int64
		l.serve(gateway.Route{
			Name:  "all",
			Retry: &gateway.Retry{Statuses: []int{503}},
			Backends: to(l.startBackend("a", func(w http.ResponseWriter, _ *http.Request) {
				tries.Add(1)
				w.WriteHeader(http.StatusServiceUnavailable)
			})),
		})

		for range 300 {
			l.get("/")
		}

		if retries := tries.Swap(0) - 300; retries < 155 || retries > 165 || l.gateway.Stats().RetriesDenied == 0 {
			l.Errorf("%d retries, want the reserve of 100 and a fifth of 300", retries)
		}

		time.Sleep(time.Second)
		l.get("/")
		expect(l, "tries a second later", tries.Load(), 3)
	})
}

func TestHedgingTakesTheFirstAnswerAndEndsTheOthers(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		var tries, cancelled atomic.Int64
		slowFirst := func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			if tries.Add(1) == 1 {
				select {
				case <-r.Context().Done():
					cancelled.Add(1)
				case <-time.After(10 * time.Second):
				}
			}

			w.Write(body)
			w.(http.Flusher).Flush()
			time.Sleep(time.Second)
			io.WriteString(w, " end")
		}

		l.serve(route(gateway.Route{Retry: &gateway.Retry{Hedge: time.Second}}, l.startBackend("a", slowFirst),
			l.startBackend("b", slowFirst)))
		start := time.Now()
		expect(l, "answer", l.send("PUT", "/", "body").text, "body end")
		l.expectElapsed("the answer", start, 2*time.Second)
		expect(l, "tries and cancelled ones", fmt.Sprint(tries.Swap(0), cancelled.Load()), "2 1")
		l.settledStats()

		for _, e := range l.gateway.Endpoints() {
			expect(l, "requests, failures, in flight", fmt.Sprint(e.Requests, e.Failures, e.InFlight), "1 0 0")
		}

		l.send("POST", "/", "body")
		expect(l, "tries of a POST", tries.Load(), 1)
	})
}

func TestIdempotentRequestsNeverFailWhileOneEndpointLives(t *testing.T) {
	inEachVersion(t, func(l *lab, route routeMaker) {
		const endpoints = 4
		var addrs []string
		for i := range endpoints {
			addrs = append(addrs, l.startBackend(fmt.Sprint("e", i), func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				time.Sleep(7 * time.Millisecond)
				w.Header().Set("Content-Length", fmt.Sprint(len(body)))
				w.Write(body[:len(body)/2])
				w.(http.Flusher).Flush()
				time.Sleep(7 * time.Millisecond)
				w.Write(body[len(body)/2:])
			}))
		}

		l.serve(route(gateway.Route{Timeouts: gateway.Timeouts{Backend: time.Second}}, addrs...))
		var clients sync.WaitGroup
		for i := range 12 {
			clients.Go(func() {
				time.Sleep(time.Duration(i) * time.Millisecond)
				for j := range 10 + scale.N(20) {
					body := fmt.Sprint("client ", i, " request ", j)
					expect(l, "answer", l.send("PUT", "/", body).text, body)
				}
			})
		}

		for i, mode := range [endpoints - 1]memnet.CrashMode{memnet.Reset, memnet.Reset, memnet.Silent} {
			time.Sleep(33 * time.Millisecond)
			l.net.Host(fmt.Sprint("e", i)).Crash(mode)
		}

		clients.Wait()
		if l.gateway.Stats().Retries == 0 {
			l.Error("no request was hit")
		}
	})
}
