package gateway_test

import (
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestFailoverPassesADeadBackendsShareToTheOthers(t *testing.T) {
	inLab(t, func(l *lab) {
		l.net.Host("dead")
		stable := l.startBackend("stable", func(w http.ResponseWriter, r *http.Request) {
			io.WriteString(w, r.Header.Get("Canary")+string(must(io.ReadAll(r.Body))))
		})

		canary := &gateway.HeaderChanges{Set: map[string]string{"Canary": "yes"}}
		l.serve(gateway.Route{Name: "all", Failover: true, Backends: []gateway.Backend{
			{Addrs: []string{"dead:8080"}, Weight: 50, RequestHeaders: canary}, {Service: "shop/unknown", Weight: 50},
			{Addrs: []string{stable}, Weight: 1},
		}})

		for range 20 {
			expect(l, "answer", l.send("POST", "/", "order").text, "order")
		}
	})
}

func TestFailoverDoesNotRepeatWhatMayHaveBeenApplied(t *testing.T) {
	inLab(t, func(l *lab) {
		calls := 0
		crash := func(http.ResponseWriter, *http.Request) { calls++; panic(http.ErrAbortHandler) }
		l.serve(gateway.Route{
			Name:     "all",
			Failover: true,
			Backends: append(to(l.startBackend("a", crash)), to(l.startBackend("b", crash))...),
		})

		expect(l, "status", l.send("POST", "/", "order").StatusCode, 503)
		expect(l, "calls for a POST", calls, 1)
		l.get("/")
		expect(l, "calls for a GET", calls-1, 2)
	})
}

func TestFailoverCountsAgainstTheAttempts(t *testing.T) {
	for attempts, want := range map[int]int{-1: 1, 2: 3, 5: 6} {
		inLab(t, func(l *lab) {
			calls := 0
			crash := func(http.ResponseWriter, *http.Request) { calls++; panic(http.ErrAbortHandler) }
			route := gateway.Route{Name: "all", Failover: true, Retry: &gateway.Retry{Attempts: attempts}}
			for _, host := range []string{"a", "b", "c", "d"} {
				route.Backends = append(route.Backends, to(l.startBackend(host, crash))...)
			}

			l.serve(route)
			l.get("/")
			expect(l, "calls", calls, want)

			// What never arrived is free, and an endpoint that has failed does not take the other backend's attempt.
			route.Backends = append(to("a:1"), to(l.startNamed("alive")...)...)
			if attempts > 0 {
				route.Backends = append(route.Backends, to("b:8080")...)
			}

			l.setSpec(gateway.Spec{Routes: []gateway.Route{route}})
			expect(l, "responses", l.tallyVerdicts(20, "/")["alive"], 20)
		})
	}
}

func TestFailoverNeedsNoRetryBudget(t *testing.T) {
	inLab(t, func(l *lab) {
		const requests = 150 // more than the budget's reserve
		calls := 0
		crash := func(http.ResponseWriter, *http.Request) { calls++; panic(http.ErrAbortHandler) }
		l.serve(gateway.Route{
			Name: "all", Failover: true, Retry: &gateway.Retry{Budget: 0.01},
			Backends: []gateway.Backend{
				{Addrs: []string{l.startBackend("a", crash)}, Weight: 1000}, {Addrs: l.startNamed("alive"), Weight: 1},
			},
		})

		expect(l, "responses", l.tallyVerdicts(requests, "/")["alive"], requests)
		if calls > requests || calls < requests-10 {
			l.Errorf("the failing backend got %d calls for %d requests", calls, requests)
		}
	})
}

func TestEndpointThatHangsIsGivenUpOnce(t *testing.T) {
	inLab(t, func(l *lab) {
		hang := func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }
		hung := []string{l.startBackend("h1", hang), l.startBackend("h2", hang), l.startBackend("h3", hang)}
		l.serve(gateway.Route{Name: "all", Backends: to(hung[0], l.startNamed("alive")[0])})

		for range 20 {
			expect(l, "answer", l.get("/").text, "alive")
		}

		l.setSpec(gateway.Spec{Routes: []gateway.Route{{Name: "all", Backends: to(hung...)}}})
		start := time.Now()
		expect(l, "status if all hang", l.get("/").StatusCode, 504)
		expect(l, "time", time.Since(start).Round(time.Second), 2*time.Minute)
	})
}
