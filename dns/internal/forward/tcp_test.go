package forward

import (
	"fmt"
	"strings"
	"testing"
	"time"

	mdns "github.com/miekg/dns"
)

// answerTooLongForUDP gives answers that fit TCP only.
func answerTooLongForUDP(q query) {
	if !q.tcp {
		m := replyTo(q.Msg, mdns.RcodeSuccess)
		m.Truncated = true
		q.send(pack(m))
		return
	}
	q.answer(q.name()+` 60 IN TXT "`+strings.Repeat("x", 250)+`"`, q.name()+` 60 IN TXT "`+strings.Repeat("y", 250)+`"`)
}

func (w *testbed) wantLong(r *result) {
	w.Helper()
	if r.Rcode != mdns.RcodeSuccess || len(r.Answer) != 2 || r.Truncated || r.done != 1 {
		w.Errorf("got %v, done %d times", r.Msg, r.done)
	}
}

// connections counts the distinct connections on which the queries arrived.
func connections(qs []query) int {
	from := map[string]bool{}
	for _, q := range qs {
		if q.tcp {
			from[q.from] = true
		}
	}
	return len(from)
}

func TestTruncated(t *testing.T) {
	runTestbed(t, Config{}, []func(query){answerTooLongForUDP}, func(w *testbed) {
		var all []*result
		for i := range 20 {
			all = append(all, w.ask(question(fmt.Sprintf("%d.example.org.", i), mdns.TypeTXT)))
		}

		for _, r := range all {
			w.wantLong(w.wait(r))
		}

		w.wantLong(w.resolve("more.example.org.", mdns.TypeTXT))
		w.wantLong(w.resolve("more.example.org.", mdns.TypeTXT))
		if q := w.ups[0].queries(); len(q) != 42 || connections(q) != 1 {
			w.Errorf("%d questions, %d connections", len(q), connections(q))
		}

		time.Sleep(2 * tcpIdleTimeout)
		if n := len(w.f.sockets()); n != w.f.cfg.Sockets {
			w.Errorf("%d sockets are open", n)
		}
	})
}

// A slow reply does not block others on the same connection.
func TestSlowByTCP(t *testing.T) {
	runTestbed(t, Config{}, []func(query){func(q query) {
		if q.tcp && strings.HasPrefix(q.name(), "slow") {
			time.AfterFunc(200*time.Millisecond, func() { answerTooLongForUDP(q) })
			return
		}
		answerTooLongForUDP(q)
	}}, func(w *testbed) {
		slow := w.ask(question("slow.example.org.", mdns.TypeTXT))
		time.Sleep(10 * time.Millisecond)
		r := w.resolve("fast.example.org.", mdns.TypeTXT)
		w.wantLong(r)
		if r.took > 10*time.Millisecond {
			w.Errorf("took %v", r.took)
		}
		w.wantLong(w.wait(slow))
	})
}

// A query succeeds even if the upstream closes the connection while it is in flight.
func TestClosedConnection(t *testing.T) {
	runTestbed(t, Config{}, []func(query){answerTooLongForUDP}, func(w *testbed) {
		w.wantLong(w.resolve("a.example.org.", mdns.TypeTXT))
		closed := false
		w.ups[0].set(func(q query) {
			if q.tcp && !closed {
				closed = true
				q.send(nil)
				return
			}
			answerTooLongForUDP(q)
		})

		r := w.resolve("b.example.org.", mdns.TypeTXT)
		w.wantLong(r)
		if r.took > 10*time.Millisecond {
			w.Errorf("took %v", r.took)
		}

		if n := connections(w.ups[0].queries()); n != 2 {
			w.Errorf("%d connections", n)
		}
	})
}

// If TCP to one upstream is reset, stalls or also truncates, the other upstream is tried.
func TestTCPFaults(t *testing.T) {
	for name, do := range map[string]func(query){
		"reset":     func(q query) { q.send(nil) },
		"stall":     silent,
		"truncated": func(q query) { q.tcp = false; answerTooLongForUDP(q) },
	} {
		t.Run(name, func(t *testing.T) {
			faulty := func(q query) {
				if q.tcp {
					do(q)
					return
				}
				answerTooLongForUDP(q)
			}

			runTestbed(t, Config{}, []func(query){faulty, faulty}, func(w *testbed) {
				r := w.resolve("a.example.org.", mdns.TypeTXT)
				w.want(r, mdns.RcodeServerFailure)
				if r.took > w.f.cfg.Timeout {
					w.Errorf("took %v", r.took)
				}

				w.ups[1].set(answerTooLongForUDP)
				time.Sleep(2 * tcpIdleTimeout)
				r = w.resolve("b.example.org.", mdns.TypeTXT)
				w.wantLong(r)
				if r.took > time.Second {
					w.Errorf("took %v", r.took)
				}
			})
		})
	}
}

// If a firewall blocks TCP, clients get the truncated UDP reply with TC set.
func TestWithoutTCP(t *testing.T) {
	for name, c := range map[string]struct {
		tcp  func(query)
		took time.Duration // at most
	}{"reset": {func(q query) { q.send(nil) }, 100 * time.Millisecond}, "stall": {silent, 1800 * time.Millisecond}} {
		t.Run(name, func(t *testing.T) {
			runTestbed(t, Config{}, []func(query){func(q query) {
				if q.tcp {
					c.tcp(q)
					return
				}
				m := replyTo(q.Msg, mdns.RcodeSuccess, q.name()+" 60 IN A 192.0.2.1")
				m.Authoritative, m.Truncated = true, true
				q.send(pack(m))
			}}, func(w *testbed) {
				for i, want := range []time.Duration{c.took, 0} {
					// The truncated reply is cached briefly, like a failure.
					r := w.resolve("Many.example.org.", mdns.TypeA)
					w.want(r, mdns.RcodeSuccess, "192.0.2.1")
					if !r.Truncated || r.Authoritative || r.took > want {
						w.Errorf("%d: after %v: %v", i, r.took, r.Msg)
					}
				}

				w.ups[0].set(answerWithAddr)
				time.Sleep(2 * failureTTL)
				if r := w.resolve("many.example.org.", mdns.TypeA); r.Truncated {
					w.Errorf("kept for long: %v", r.Msg)
				}
			})
		})
	}
}

// A connection that delivers no replies is closed, even while new queries keep using it.
func TestStalledConnection(t *testing.T) {
	runTestbed(t, Config{}, []func(query){answerTooLongForUDP}, func(w *testbed) {
		w.wantLong(w.resolve("a.example.org.", mdns.TypeTXT))
		stalled := w.ups[0].queries()[1].from
		w.ups[0].set(func(q query) {
			if q.from != stalled {
				answerTooLongForUDP(q)
			}
		})

		failed := 0
		for i := range 10 {
			if r := w.resolve(fmt.Sprintf("%d.example.org.", i), mdns.TypeTXT); r.Rcode != mdns.RcodeSuccess {
				failed++
			}
			time.Sleep(time.Second)
		}

		if failed > 3 {
			w.Errorf("%d of 10 failed", failed)
		}
	})
}

// Many servers answer the queries of a connection in order.
func TestSlowNameDelaysNoLongAnswer(t *testing.T) {
	runTestbed(t, Config{}, []func(query){func(q query) {
		if q.name() != "slow.example.org." {
			answerTooLongForUDP(q)
		} else if q.tcp {
			time.Sleep(3 * time.Second)
		}
	}}, func(w *testbed) {
		slow := w.ask(question("slow.example.org.", mdns.TypeA))
		time.Sleep(2 * time.Second)
		r := w.resolve("long.example.org.", mdns.TypeTXT)
		w.wantLong(r)
		if r.took > 10*time.Millisecond {
			w.Errorf("took %v", r.took)
		}
		w.wait(slow)
	})
}
