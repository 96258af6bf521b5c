package gateway_test

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/gateway"
)

const (
	serviceTime    = 100 * time.Millisecond // of each request at a serialServer
	clientDeadline = 2 * time.Second
	endlessQueue   = 1 << 20
)

// serialServer is an endpoint that serves one request at a time, in order, also if its client has gone. With a full
// queue it responds with 503. Health checks wait in the same queue.
type serialServer struct {
	queue    int
	arrivals *atomic.Int64

	mu     sync.Mutex
	freeAt time.Time
}

func (s *serialServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.arrivals.Add(1)

	s.mu.Lock()
	wait := max(time.Until(s.freeAt), 0) + serviceTime
	isFull := wait > time.Duration(s.queue)*serviceTime
	if !isFull {
		s.freeAt = time.Now().Add(wait)
	}
	s.mu.Unlock()

	if isFull {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}

	select {
	case <-time.After(wait):
	case <-r.Context().Done():
	}
}

// openLoop sends requests at random times, without waiting for the responses.
type openLoop struct {
	*lab
	requests        sync.WaitGroup
	offered, inTime atomic.Int64
}

func (o *openLoop) offer(path string, perSecond float64, d time.Duration) {
	random := rand.New(rand.NewPCG(1, 2))
	for began := time.Now(); time.Since(began) < d; {
		o.offered.Add(1)
		o.requests.Go(func() {
			if o.succeedsWithin(path, clientDeadline) {
				o.inTime.Add(1)
			}
		})
		time.Sleep(time.Duration(random.ExpFloat64() * float64(time.Second) / perSecond))
	}
}

func (l *lab) succeedsWithin(path string, d time.Duration) bool {
	ctx, cancel := context.WithTimeout(l.Context(), d)
	defer cancel()

	response, err := l.client.Do(must(http.NewRequestWithContext(ctx, "GET", "http://shop.test"+path, nil)))
	if err != nil {
		return false
	}
	defer response.Body.Close()

	_, err = io.Copy(io.Discard, response.Body)
	return err == nil && response.StatusCode == http.StatusOK
}

// overloadCase is a route to four serialServers, beside a route to a healthy backend.
type overloadCase struct {
	name    string
	queue   int // of each endpoint
	limits  gateway.Limits
	route   gateway.Route
	backend gateway.Backend

	mayCollapse bool // The endpoints accept more than they can serve in time, and no limit tells the gateway so.
}

func TestGoodputUnderOverload(t *testing.T) {
	scale.Gate(t)
	check := &gateway.HealthCheck{Path: "/healthz", Interval: time.Second}
	limited := &gateway.Balance{MaxInFlight: 8}

	for _, c := range []overloadCase{
		{name: "defaults", queue: 8},
		{name: "HTTP2", queue: 8, backend: gateway.Backend{Protocol: gateway.HTTP2}},
		{name: "RoundRobin", queue: 8, backend: gateway.Backend{Balance: &gateway.Balance{Algorithm: gateway.RoundRobin}}},
		{name: "Check", queue: 8, backend: gateway.Backend{Check: check}},
		{name: "Check without Ejection", queue: 8, backend: gateway.Backend{Check: check, Ejection: &gateway.Ejection{Failures: -1}}},
		{name: "Check and MaxInFlight", queue: 8, backend: gateway.Backend{Check: check, Balance: limited}},
		{name: "Retry", queue: 8, route: gateway.Route{Retry: &gateway.Retry{Statuses: []int{503}}}},
		{name: "Hedge", queue: 8, route: gateway.Route{Retry: &gateway.Retry{Hedge: 2 * serviceTime}}},
		{name: "Hedge and MaxInFlight", queue: endlessQueue, route: gateway.Route{Retry: &gateway.Retry{Hedge: 2 * serviceTime}}, backend: gateway.Backend{Balance: limited}},
		{name: "MaxInFlight", queue: endlessQueue, backend: gateway.Backend{Balance: limited}},
		{name: "Requests", queue: endlessQueue, limits: gateway.Limits{Requests: 40}},
		{name: "Connections", queue: endlessQueue, limits: gateway.Limits{Connections: 40}},
		{name: "endless queue", queue: endlessQueue, mayCollapse: true},
		{name: "endless queue and Timeouts", queue: endlessQueue, route: gateway.Route{Timeouts: gateway.Timeouts{Backend: 4 * serviceTime}}, mayCollapse: true},
	} {
		for _, factor := range []float64{2, 3, 10} {
			t.Run(fmt.Sprint(c.name, " ", factor, "x"), func(t *testing.T) {
				inLab(t, func(l *lab) { c.run(l, factor) })
			})
		}
	}
}

func (c overloadCase) run(l *lab, factor float64) {
	const endpoints, warmUp, measured = 4, 4 * time.Second, 6 * time.Second
	const capacity = endpoints * float64(time.Second/serviceTime)

	var arrivals atomic.Int64
	for i := range endpoints {
		server := &serialServer{queue: c.queue, arrivals: &arrivals}
		c.backend.Addrs = append(c.backend.Addrs, l.startBackend(fmt.Sprint("web", i), server.ServeHTTP))
	}

	c.route.Name, c.route.Backends = "busy", []gateway.Backend{c.backend}
	other := gateway.Route{Name: "other", Matches: under("/other"), Backends: to(l.startNamed("other")...)}
	l.open(gateway.Config{Limits: c.limits}, gateway.Spec{Routes: []gateway.Route{c.route, other}})

	busy, healthy := &openLoop{lab: l}, &openLoop{lab: l}
	busy.offer("/", factor*capacity, warmUp)
	busy.offered.Store(0)
	busy.inTime.Store(0)
	arrivals.Store(0)

	healthy.requests.Go(func() { healthy.offer("/other", 10, measured) })
	busy.offer("/", factor*capacity, measured)
	goodput := float64(busy.inTime.Load()) / measured.Seconds() / capacity
	amplification := float64(arrivals.Load()) / float64(busy.offered.Load())
	if n := l.gateway.Stats().InFlight; n > 50 && !c.mayCollapse {
		l.Errorf("%d requests are in flight", n)
	}

	busy.requests.Wait()
	healthy.requests.Wait()
	served := float64(healthy.inTime.Load()) / float64(healthy.offered.Load())
	l.Logf("goodput %.0f %%, %.2f tries for each request, %.0f %% of the other route, %d ejections",
		100*goodput, amplification, 100*served, l.gateway.Stats().Ejections)

	if goodput < 0.8 && !c.mayCollapse || amplification > 1.4 || served < 1 {
		l.Error("want a goodput of 80 %, at most 1.4 tries, and all of the other route")
	}

	if n := l.gateway.Stats().Ejections; n > 2*endpoints {
		l.Errorf("%d ejections, want only those before the overload shows", n)
	}

	time.Sleep(clientDeadline)
	expect(l, "requests in flight after the load", l.gateway.Stats().InFlight, 0)
	if !c.mayCollapse {
		expect(l, "normal latency after the load", l.succeedsWithin("/", 3*serviceTime), true)
	}
}

func TestBrokenEndpointIsEjectedDuringAnOverload(t *testing.T) {
	inLab(t, func(l *lab) {
		broken := l.startPatient("broken", http.StatusServiceUnavailable)
		addrs := []string{broken.addr}
		for _, host := range []string{"a", "b"} {
			server := &serialServer{queue: 4, arrivals: new(atomic.Int64)}
			addrs = append(addrs, l.startBackend(host, server.ServeHTTP))
		}
		l.serve(gateway.Route{Name: "r", Backends: to(addrs...)})

		load := &openLoop{lab: l}
		defer load.requests.Wait()
		load.offer("/", 200, 3*time.Second)

		for _, addr := range addrs {
			expect(l, "ejection of "+addr, l.endpointAt(addr).Ejected, addr == broken.addr)
		}
	})
}

func TestEndpointThatMostlyFailsIsEjectedWithoutAnOverload(t *testing.T) {
	inLab(t, func(l *lab) {
		var requests atomic.Int64
		flaky := l.startBackend("flaky", func(w http.ResponseWriter, _ *http.Request) {
			if requests.Add(1)%10 != 1 {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		})
		l.serve(gateway.Route{Name: "r", Backends: to(flaky, l.startNamed("good")[0])})

		expect(l, "failures", l.tallyVerdicts(100, "/")["503"], 5)
	})
}

func TestRejectedHedgeEndsNoOtherTry(t *testing.T) {
	inLab(t, func(l *lab) {
		server := &serialServer{queue: 1, arrivals: new(atomic.Int64)}
		l.serve(gateway.Route{
			Name: "r", Backends: to(l.startBackend("web", server.ServeHTTP)),
			Retry: &gateway.Retry{Hedge: serviceTime / 4},
		})

		expect(l, "status", l.get("/").StatusCode, http.StatusOK)
		expect(l, "tries", server.arrivals.Load(), 3)
	})
}
