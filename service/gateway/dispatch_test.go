package gateway_test

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// arrival is a try that an endpoint has got.
type arrival struct {
	backend  int
	endpoint string
	result   string // "works", "breaks", "hangs" or "500"
}

// failoverCase is a generated route with Failover, whose endpoints record what they get.
type failoverCase struct {
	*lab
	route     gateway.Route
	reachable []arrival // the endpoints that listen, without a result
	flawed    []arrival // those of them that do not always work

	mu       sync.Mutex
	arrivals []arrival // of the current request
}

func generateFailoverCase(l *lab, r *rand.Rand) *failoverCase {
	c := &failoverCase{lab: l}
	c.route = gateway.Route{Name: "all", Failover: true, Timeouts: gateway.Timeouts{Backend: time.Second}}

	kinds := []string{"works", "closed", "breaks", "breaks", "breaks", "breaks once"}
	if r.IntN(3) == 0 {
		kinds = append(kinds, "hangs")
	}
	if r.IntN(5) > 0 {
		c.route.Retry = &gateway.Retry{
			Attempts: []int{-1, 0, 0, 1, 3, 7}[r.IntN(6)], Budget: []float64{0.01, 0.2, 1}[r.IntN(3)],
			Statuses: []int{500}, NonIdempotent: r.IntN(4) == 0,
		}
		if r.IntN(2) == 0 {
			kinds = append(kinds, "500", "500")
		}
	}

	for i := range 1 + r.IntN(4) {
		b := gateway.Backend{
			Weight:   []int{1, 10, 1_000_000}[r.IntN(3)],
			Protocol: []gateway.BackendProtocol{gateway.HTTP1, gateway.HTTP2}[r.IntN(2)],
		}
		for j := range r.IntN(4) {
			b.Addrs = append(b.Addrs, c.startEndpoint(i, fmt.Sprint("e", i, j), kinds[r.IntN(len(kinds))]))
		}
		if b.Addrs == nil {
			b.Service = fmt.Sprint("shop/empty", i)
		}
		c.route.Backends = append(c.route.Backends, b)
	}

	return c
}

// addStandby adds a primary that gets nearly all requests and fails them, and a standby that so earns no budget.
func (c *failoverCase) addStandby(r *rand.Rand) {
	failure := "hangs"
	if c.route.Retry != nil && r.IntN(4) > 0 { // the budget refills while a request hangs
		failure = "500"
	}

	for i := range c.route.Backends {
		c.route.Backends[i].Weight = 1
	}

	n := len(c.route.Backends)
	c.route.Backends = append(c.route.Backends,
		gateway.Backend{Weight: 1_000_000, Addrs: []string{c.startEndpoint(n, "primary", failure)}},
		gateway.Backend{Weight: 1000, Addrs: []string{c.startEndpoint(n+1, "standby", "works")}},
	)
}

func (c *failoverCase) startEndpoint(backend int, host, kind string) string {
	if kind == "closed" {
		return c.closedAddr(host)
	}

	c.reachable = append(c.reachable, arrival{backend: backend, endpoint: host})
	if kind != "works" {
		c.flawed = append(c.flawed, arrival{backend: backend, endpoint: host})
	}

	return c.startBackend(host, func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)

		c.mu.Lock()
		result := kind
		if kind == "breaks once" {
			result, kind = "breaks", "works"
		}
		c.arrivals = append(c.arrivals, arrival{backend, host, result})
		c.mu.Unlock()

		switch result {
		case "breaks":
			panic(http.ErrAbortHandler)
		case "hangs":
			<-r.Context().Done()
		case "500":
			w.WriteHeader(http.StatusInternalServerError)
		}
	})
}

func (c *failoverCase) sendAndRecord(method string) (status int, got []arrival, isDenied bool) {
	denied := c.gateway.Stats().RetriesDenied
	status = c.send(method, "/", "body").StatusCode

	c.mu.Lock()
	defer c.mu.Unlock()
	got, c.arrivals = c.arrivals, nil
	return status, got, c.gateway.Stats().RetriesDenied > denied
}

func hasBackendOf(all []arrival, a arrival) bool {
	return slices.ContainsFunc(all, func(other arrival) bool { return other.backend == a.backend })
}

func hasEndpointOf(all []arrival, a arrival) bool {
	return slices.ContainsFunc(all, func(other arrival) bool { return other.endpoint == a.endpoint })
}

// isAnyMissing reports whether got lacks the backend or the endpoint of some endpoint that listens.
func (c *failoverCase) isAnyMissing(got []arrival, has func([]arrival, arrival) bool) bool {
	return slices.ContainsFunc(c.reachable, func(a arrival) bool { return !has(got, a) })
}

// lacksSucceedingBackend reports whether got lacks a backend that serves every request that reaches it.
func (c *failoverCase) lacksSucceedingBackend(got []arrival) bool {
	return slices.ContainsFunc(c.reachable, func(a arrival) bool {
		return !hasBackendOf(c.flawed, a) && !hasBackendOf(got, a)
	})
}

// findBrokenPromise is the oracle. hasBudget says that no backend can have used up its reserve.
func (c *failoverCase) findBrokenPromise(method string, status int, got []arrival, hasBudget bool) string {
	retry := c.route.Retry
	works := slices.IndexFunc(got, func(a arrival) bool { return a.result == "works" })
	hasFailed := status != http.StatusOK

	switch {
	case hasFailed != (works < 0) || works >= 0 && works != len(got)-1:
		return "the first success is the response"
	case len(got) == 0 && len(c.reachable) > 0:
		return "what cannot be reached costs no attempt"
	case len(got) == 0:
		return ""
	case method == "POST" && (retry == nil || !retry.NonIdempotent):
		if len(got) > 1 {
			return "a request that may have been applied is not sent again"
		}
		return ""
	case retry == nil:
		if hasFailed && c.isAnyMissing(got, hasEndpointOf) {
			return "a request succeeds while one endpoint of any backend works"
		}
		return ""
	}

	sends := map[int]int{-1: 1, 0: 3, 1: 2, 3: 4, 7: 8}[retry.Attempts]
	if len(got) > sends {
		return "Attempts bounds the sends to all backends together"
	}
	if hasFailed && hasBudget && len(got) < sends {
		return "leftover attempts return to earlier backends"
	}

	// After broken connections, the first try at another backend needs no budget.
	haveAllBroken := !slices.ContainsFunc(got, func(a arrival) bool { return a.result != "breaks" })
	if hasFailed && haveAllBroken && len(got) < sends && c.isAnyMissing(got, hasBackendOf) {
		return "Failover needs no budget"
	}

	const takeover = "the budget keeps no request from an untried backend that is succeeding"
	if hasFailed && len(got) < sends && c.lacksSucceedingBackend(got) {
		return takeover
	}

	for i, a := range got {
		if hasBackendOf(got[:i], a) && c.lacksSucceedingBackend(got[:i]) {
			return takeover
		}
		if hasBudget && hasBackendOf(got[:i], a) && c.isAnyMissing(got[:i], hasBackendOf) {
			return "untried backends come first"
		}
		if hasBudget && hasEndpointOf(got[:i], a) && c.isAnyMissing(got[:i], hasEndpointOf) {
			return "untried endpoints come before tried ones"
		}
	}

	return ""
}

func TestRetryAndFailoverWorkTogether(t *testing.T) {
	for seed := range scale.Seeds(t, 1500) {
		inLab(t, func(l *lab) {
			r := rand.New(rand.NewPCG(95, seed))
			c := generateFailoverCase(l, r)

			requests := 4
			if r.IntN(10) == 0 {
				requests = 240 // enough to use up the budget, also of a backend that gets one try of each GET and PUT
				if r.IntN(2) == 0 {
					c.addStandby(r)
				}
			}
			l.serve(c.route)

			start, retries, repeats := time.Now(), 0, map[int]int{}
			for range requests {
				method := []string{"GET", "PUT", "POST"}[r.IntN(3)]
				status, got, isDenied := c.sendAndRecord(method)
				for i, a := range got {
					if hasBackendOf(got[:i], a) {
						repeats[a.backend]++
					}
				}

				retries += len(got)
				hasBudget := retries < 90
				if promise := c.findBrokenPromise(method, status, got, hasBudget); promise != "" {
					l.Fatalf("seed %d: %s: %s with %+v got %d after %v",
						seed, promise, method, c.route.Retry, status, got)
				}
				if isDenied && hasBudget {
					l.Fatalf("seed %d: a retry is denied within the reserve", seed)
				}
			}

			for backend, n := range repeats {
				retry := c.route.Retry
				if retry != nil && float64(n) > 100+10*time.Since(start).Seconds()+retry.Budget*float64(requests) {
					l.Fatalf("seed %d: %d retries to backend %d exceed the budget", seed, n, backend)
				}
			}
		})
	}
}

func TestHedgeGoesToAnUntriedBackend(t *testing.T) {
	inLab(t, func(l *lab) {
		hang := func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }
		hung := []string{l.startBackend("h1", hang), l.startBackend("h2", hang), l.startBackend("h3", hang)}
		l.serve(gateway.Route{
			Name: "all", Failover: true, Retry: &gateway.Retry{Hedge: time.Second},
			Backends: []gateway.Backend{{Addrs: hung, Weight: 1_000_000}, {Addrs: l.startNamed("alive"), Weight: 1}},
		})

		expect(l, "responses", l.tallyVerdicts(5, "/")["alive"], 5)
	})
}

func TestFailoverSpreadsNoOverloadBeyondTheBudget(t *testing.T) {
	inLab(t, func(l *lab) {
		calls := 0
		busy := func(w http.ResponseWriter, _ *http.Request) {
			calls++
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		l.serve(gateway.Route{
			Name: "all", Failover: true, Retry: &gateway.Retry{Statuses: []int{503}},
			Backends: append(to(l.startBackend("a", busy)), to(l.startBackend("b", busy))...),
		})

		l.tallyVerdicts(400, "/")
		if retries := calls - 400; retries > 2*100+400/5+5 {
			l.Errorf("%d retries, want at most two reserves and a fifth of 400", retries)
		}
	})
}

func TestStandbyTakesOverBeyondTheBudget(t *testing.T) {
	hang := func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }
	reject := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTooManyRequests) }
	for name, c := range map[string]struct {
		retry   gateway.Retry
		primary http.HandlerFunc
	}{
		"timeout": {gateway.Retry{}, hang},
		"status":  {gateway.Retry{Statuses: []int{429}}, reject},
		"hedge":   {gateway.Retry{Hedge: 100 * time.Millisecond}, hang},
	} {
		inLab(t, func(l *lab) {
			// More requests than the reserve arrive before the standby's first response.
			standby := l.startBackend("standby", func(http.ResponseWriter, *http.Request) {
				time.Sleep(500 * time.Millisecond)
			})
			l.serve(gateway.Route{
				Name: "all", Failover: true, Retry: &c.retry,
				Timeouts: gateway.Timeouts{Backend: 600 * time.Millisecond},
				Backends: []gateway.Backend{
					{Addrs: []string{l.startBackend("primary", c.primary)}, Weight: 1_000_000},
					{Addrs: []string{standby}, Weight: 1},
				},
			})

			load := &openLoop{lab: l}
			load.offer("/", 400, time.Second)
			load.requests.Wait()
			expect(l, name+": successes", load.inTime.Load(), load.offered.Load())
			if c.retry.Hedge > 0 {
				expect(l, "hedges are denied", l.gateway.Stats().RetriesDenied > 0, true)
			}
			time.Sleep(time.Second) // for the handlers of the hedges that have lost
		})
	}
}

func TestFailingStandbyIsChargedUntilItRecovers(t *testing.T) {
	inLab(t, func(l *lab) {
		var calls atomic.Int64
		var hasRecovered atomic.Bool
		primary := l.startBackend("primary", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(500) })
		standby := l.startBackend("standby", func(w http.ResponseWriter, _ *http.Request) {
			calls.Add(1)
			if !hasRecovered.Load() {
				w.WriteHeader(http.StatusInternalServerError)
			}
		})
		l.serve(gateway.Route{
			Name: "all", Failover: true, Retry: &gateway.Retry{Attempts: 1, Statuses: []int{500}},
			Backends: []gateway.Backend{
				{Addrs: []string{primary}, Weight: 1_000_000}, {Addrs: []string{standby}, Weight: 1},
			},
		})

		start := time.Now()
		l.tallyVerdicts(300, "/")
		if most := 5 + 100 + 1 + 10*time.Since(start).Seconds(); float64(calls.Load()) > most {
			l.Errorf("the failing standby got %d calls, want at most %.0f", calls.Load(), most)
		}

		hasRecovered.Store(true)
		time.Sleep(time.Second / 2)
		expect(l, "failures after the recovery", l.tallyVerdicts(200, "/")["500"], 0)
	})
}

func TestFailoverSkipsAnInvalidBackend(t *testing.T) {
	inLab(t, func(l *lab) {
		l.serve(gateway.Route{Name: "all", Failover: true, Backends: []gateway.Backend{
			{Service: "shop/empty", Weight: 1_000_000}, {Invalid: "no grant", Weight: 1},
			{Addrs: l.startNamed("alive"), Weight: 1},
		}})

		// One request in a million is the invalid backend's own share.
		if n := l.tallyVerdicts(30, "/")["alive"]; n < 29 {
			l.Errorf("%d of 30 requests succeed", n)
		}
	})
}

func TestFailoverGivesUpABackendThatHangs(t *testing.T) {
	for _, retry := range []*gateway.Retry{nil, {}} {
		inLab(t, func(l *lab) {
			hung := l.startBackend("hung", func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
			l.serve(gateway.Route{
				Name: "all", Failover: true, Retry: retry,
				Backends: []gateway.Backend{
					{Addrs: []string{hung}, Weight: 1_000_000}, {Addrs: l.startNamed("alive"), Weight: 1},
				},
			})

			expect(l, "response", l.get("/").verdict(), "alive")
		})
	}
}

func TestFallbackTakesNoRequestThatItsBackendCanServe(t *testing.T) {
	for name, c := range map[string]struct {
		retry     gateway.Retry
		endpoints int
		firstTry  func(http.ResponseWriter)
	}{
		"broken": {gateway.Retry{}, 2, func(http.ResponseWriter) { panic(http.ErrAbortHandler) }},
		"status": {gateway.Retry{Statuses: []int{500}}, 1, func(w http.ResponseWriter) { w.WriteHeader(500) }},
		"slow":   {gateway.Retry{Hedge: time.Second}, 1, func(http.ResponseWriter) { time.Sleep(2 * time.Second) }},
	} {
		inLab(t, func(l *lab) {
			var tries atomic.Int64
			handler := func(w http.ResponseWriter, _ *http.Request) {
				if tries.Add(1) == 1 {
					c.firstTry(w)
				}
			}

			stable := gateway.Backend{Weight: 1_000_000}
			for i := range c.endpoints {
				stable.Addrs = append(stable.Addrs, l.startBackend(fmt.Sprint("stable", i), handler))
			}

			sorry := l.startBackend("sorry", func(w http.ResponseWriter, _ *http.Request) {
				w.WriteHeader(http.StatusTeapot)
			})
			l.serve(gateway.Route{
				Name: "all", Failover: true, Retry: &c.retry, Fallback: &to(sorry)[0],
				Backends: []gateway.Backend{stable, {Service: "shop/empty", Weight: 1}},
			})

			expect(l, name, l.get("/").StatusCode, http.StatusOK)
			time.Sleep(2 * time.Second) // for the slow handler
		})
	}
}
