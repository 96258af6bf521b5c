package gateway_test

import (
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/pires/go-proxyproto"
)

// patient is a backend that answers with its name, and with the status that it is told. With status -1 it hangs.
type patient struct {
	addr             string
	status, requests atomic.Int64
}

func (l *lab) startPatient(host string, status int64) *patient {
	p := &patient{}
	p.status.Store(status)
	p.addr = l.startBackend(host, func(w http.ResponseWriter, r *http.Request) {
		p.requests.Add(1)
		if p.status.Load() < 0 {
			<-r.Context().Done()
			return
		}
		w.WriteHeader(int(p.status.Load()))
		io.WriteString(w, host)
	})

	return p
}

// awaitRequests returns just after the patient has got n more.
func (p *patient) awaitRequests(n int64) {
	for until := p.requests.Load() + n; p.requests.Load() < until; {
		time.Sleep(50 * time.Millisecond)
	}
	synctest.Wait()
}

func TestChecksTakeAnEndpointOutAndBringItBack(t *testing.T) {
	for _, protocol := range []gateway.BackendProtocol{gateway.HTTP1, gateway.HTTP2} {
		inLab(t, func(l *lab) {
			var log logBook
			a, b := l.startPatient("a", 200), l.startPatient("b", 200)
			spec := gateway.Spec{Routes: []gateway.Route{{Name: "r", Backends: []gateway.Backend{{
				Addrs:    []string{a.addr, b.addr},
				Protocol: protocol,
				Check:    &gateway.HealthCheck{Path: "/ready", Failures: 3},
			}}}}}

			l.open(gateway.Config{Logger: log.newLogger()}, spec)
			synctest.Sleep(10 * time.Second)

			checkAs := func(status, checks int64, isUnhealthy bool) {
				l.Helper()
				a.status.Store(status)
				a.awaitRequests(checks)
				expect(l, fmt.Sprint("unhealthy after ", checks, " times ", status), l.endpointAt(a.addr).Unhealthy,
					isUnhealthy)
			}

			checkAs(404, 2, false)
			checkAs(302, 1, false)
			checkAs(404, 2, false)
			checkAs(500, 1, true)
			l.setSpec(spec)
			expect(l, "answers of the other", l.tallyVerdicts(40, "/")["b"], 40)
			expect(l, "LastError", l.endpointAt(a.addr).LastError, "status 500")
			checkAs(200, 1, true)
			checkAs(200, 1, false)
			expect(l, "endpoints that answer", len(l.tallyVerdicts(40, "/")), 2)
			expect(l, "log", fmt.Sprint(len(log.recordsOf("endpoint unhealthy")),
				len(log.recordsOf("endpoint healthy"))), "1 1")

			a.status.Store(-1)
			b.status.Store(500)
			time.Sleep(30 * time.Second)
			expect(l, "one hangs and one fails", l.get("/").verdict(), "503")
			l.setSpec(gateway.Spec{})
			synctest.Wait()
			before := b.requests.Load()
			time.Sleep(time.Minute)
			expect(l, "checks without a route", b.requests.Load(), before)
		})
	}
}

func TestCheckAsksWhatItIsToldTo(t *testing.T) {
	inLab(t, func(l *lab) {
		web, other := l.startWitness("web"), l.startNamed("other")[0]
		udp := l.net.Host("web").Addr().String() + ":53"
		l.open(gateway.Config{}, gateway.Spec{
			Listeners: []gateway.Listener{{Addr: ":80"}, {Name: "dns", Addr: ":53", Protocol: gateway.UDP}},
			Routes: []gateway.Route{
				{
					Name:     "connects",
					Backends: []gateway.Backend{{Addrs: []string{other}, Check: &gateway.HealthCheck{}}},
				},
			},
			Streams: []gateway.StreamRoute{{Name: "dns", Backends: []gateway.Backend{{
				Addrs: []string{udp},
				Check: &gateway.HealthCheck{Path: "/ready?deep=1", Host: "probe.test", Port: 8080},
			}}}},
		})

		time.Sleep(20 * time.Second)
		got := web.last(l)
		expect(l, "check", got.Method+" "+got.Host+got.RequestURI, "GET probe.test/ready?deep=1")
		expect(l, "unhealthy", l.endpointAt(udp).Unhealthy || l.endpointAt(other).Unhealthy, false)
		l.net.Host("other").Crash(memnet.Reset)
		time.Sleep(11 * time.Second)
		expect(l, "unhealthy with a closed port", l.endpointAt(other).Unhealthy, true)
	})
}

func inTurns(ejection *gateway.Ejection, patients ...*patient) gateway.Route {
	backend := gateway.Backend{Balance: &gateway.Balance{Algorithm: gateway.RoundRobin}, Ejection: ejection}
	for _, p := range patients {
		backend.Addrs = append(backend.Addrs, p.addr)
	}
	return gateway.Route{Name: "r", Backends: []gateway.Backend{backend}}
}

func TestFailingEndpointIsEjectedForLongerEachTime(t *testing.T) {
	inLab(t, func(l *lab) {
		bad := l.startPatient("bad", 503)
		l.serve(inTurns(nil, bad, l.startPatient("good", 200)))
		expectEjection := func(failures int, duration time.Duration) {
			l.Helper()
			expect(l, "failures", l.tallyVerdicts(20, "/")["503"], failures)
			time.Sleep(duration - time.Second)
			expect(l, "ejected just before the end", l.endpointAt(bad.addr).Ejected, true)
			time.Sleep(time.Second)
			expect(l, "ejected at the end", l.endpointAt(bad.addr).Ejected, false)
		}

		expectEjection(5, 10*time.Second)
		expectEjection(1, 20*time.Second)
		bad.status.Store(200)
		expect(l, "answers after it has recovered", l.tallyVerdicts(20, "/")["bad"], 10)
		bad.status.Store(503)
		expectEjection(5, 10*time.Second)
		expect(l, "Ejections", l.gateway.Stats().Ejections, 3)
		expect(l, "state", l.endpointAt(bad.addr), gateway.EndpointState{
			Backend:   l.gateway.Endpoints()[0].Backend,
			Addr:      bad.addr,
			Weight:    1,
			Requests:  21,
			Failures:  11,
			LastError: "status 503",
		})
	})
}

func TestEjectionKeepsItsFloor(t *testing.T) {
	for _, c := range []struct {
		ejection           gateway.Ejection
		endpoints, ejected int
		status             int64
	}{
		{gateway.Ejection{}, 1, 0, 503},
		{gateway.Ejection{}, 5, 2, 502},
		{gateway.Ejection{MaxShare: 0.25}, 4, 1, 504},
		{gateway.Ejection{MaxShare: 1}, 2, 2, 503},
		{gateway.Ejection{Failures: -1}, 2, 0, 503},
		{gateway.Ejection{}, 2, 0, 500},
	} {
		inLab(t, func(l *lab) {
			var all []*patient
			for i := range c.endpoints {
				all = append(all, l.startPatient(fmt.Sprint("web", i), c.status))
			}

			l.serve(inTurns(&c.ejection, all...))
			l.tallyVerdicts(50, "/")
			expect(l, fmt.Sprintf("ejections with %+v", c), l.gateway.Stats().Ejections, uint64(c.ejected))

			for _, p := range all {
				p.status.Store(200)
			}

			expect(l, "status once they work", l.get("/").StatusCode, http.StatusOK)
		})
	}
}

func TestStatusesEndNoSessionsByDefault(t *testing.T) {
	for _, endSessions := range []bool{false, true} {
		for _, byHash := range []bool{false, true} {
			inLab(t, func(l *lab) {
				pod := func(name string) string {
					return l.startBackend(name, func(w http.ResponseWriter, r *http.Request) {
						if r.URL.Path == "/report" {
							w.WriteHeader(http.StatusServiceUnavailable)
						}
						io.WriteString(w, name)
					})
				}

				route := gateway.Route{Name: "r", Backends: to(pod("a"), pod("b")), Sticky: &gateway.StickyCookie{}}
				route.Backends[0].Ejection = (&gateway.Ejection{EndSessions: endSessions})
				if byHash {
					route.Sticky = nil
					route.Backends[0].Balance = &gateway.Balance{HashBy: gateway.RequestKey{Address: true}}
				}

				l.serve(route)
				first := l.get("/")
				cookie := "Cookie: " + first.Header.Get("Set-Cookie")
				l.tallyVerdicts(5, "/report", cookie)
				expect(l, fmt.Sprint("moved, by hash: ", byHash), l.get("/", cookie).text != first.text, endSessions)
				l.net.Host(first.text).Crash(memnet.Reset)
				l.tallyVerdicts(5, "/", cookie)
				retries := l.gateway.Stats().Retries
				l.get("/", cookie)
				expect(l, "further tries at an endpoint that is down", l.gateway.Stats().Retries, retries)
			})
		}
	}
}

func TestCheckSendsThePROXYHeaderOfItsRoute(t *testing.T) {
	for version := 1; version <= 2; version++ {
		for _, path := range []string{"", "/healthz"} {
			inLab(t, func(l *lab) {
				var valid, invalid atomic.Int64
				backend := l.startWireBackend("a", func(w *wire) {
					if header, err := proxyproto.Read(w.in); err != nil || int(header.Version) != version {
						invalid.Add(1)
						return
					}
					valid.Add(1)
					answerEach("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")(w)
				})

				checked := []gateway.Backend{{Addrs: []string{backend}, Check: &gateway.HealthCheck{Path: path}}}
				l.open(gateway.Config{}, tcpOn5432(gateway.StreamRoute{ProxyProtocol: version, Backends: checked}))

				time.Sleep(time.Minute)
				expect(l, "checks have the header", valid.Load() > 0 && invalid.Load() == 0, true)
				expect(l, "Unhealthy", l.gateway.Endpoints()[0].Unhealthy, false)
			})
		}
	}
}
