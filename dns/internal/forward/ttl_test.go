package forward

import (
	"fmt"
	"testing"
	"time"

	mdns "github.com/miekg/dns"
)

const soa = "example.org. 600 IN SOA ns.example.org. root.example.org. 1 2 3 4 "

func TestCacheTTL(t *testing.T) {
	type answer struct {
		rcode int
		rrs   []string
	}

	a, cname := "www.example.org. %d IN A "+addr, "www.example.org. %d IN CNAME a.example.org."
	for _, c := range []struct {
		name string
		cfg  Config
		answer
		want time.Duration
	}{
		{"the shortest", Config{}, answer{0, []string{fmt.Sprintf(cname, 40), "a.example.org. 20 IN A " + addr}}, 20 * time.Second},
		{"no time", Config{}, answer{0, []string{fmt.Sprintf(a, 0)}}, 0},
		{"more than 31 bits", Config{}, answer{0, []string{fmt.Sprintf(a, uint32(1<<31))}}, time.Hour},
		{"at least", Config{MinTTL: 10 * time.Second}, answer{0, []string{fmt.Sprintf(a, 5)}}, 10 * time.Second},
		{"at most", Config{MaxTTL: time.Minute}, answer{0, []string{fmt.Sprintf(a, 600)}}, time.Minute},
		{"no such name", Config{}, answer{3, []string{soa + "30"}}, 30 * time.Second},
		{"no such record", Config{}, answer{0, []string{soa + "30"}}, 30 * time.Second},
		{"an alias of nothing", Config{}, answer{0, []string{fmt.Sprintf(cname, 20), soa + "30"}}, 20 * time.Second},
		{"nothing for long", Config{}, answer{3, []string{soa + "6000"}}, 5 * time.Minute},
		{"nothing, without SOA", Config{MinTTL: 10 * time.Second}, answer{3, nil}, 0},
		{"no record, without SOA", Config{}, answer{0, nil}, 0},
		{"an alias, without SOA", Config{}, answer{0, []string{fmt.Sprintf(cname, 20)}}, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.cfg.Prefetch = -1
			runTestbed(t, c.cfg, []func(query){func(q query) { q.send(pack(replyTo(q.Msg, c.rcode, c.rrs...))) }},
				func(w *testbed) {
					asked := func() int {
						r := w.resolve("www.example.org.", mdns.TypeA)
						for _, rr := range append(r.Answer, r.Ns...) {
							if ttl := time.Duration(rr.Header().Ttl) * time.Second; c.want > 0 && ttl > c.want {
								w.Errorf("TTL %v, want at most %v", ttl, c.want)
							}
						}
						return len(w.ups[0].queries())
					}

					if n := asked(); n != 1 {
						w.Fatalf("asked %d times", n)
					}

					if c.want > 0 {
						time.Sleep(c.want - 10*time.Millisecond)
						if asked() != 0 {
							w.Error("asked again too soon")
						}
						time.Sleep(10 * time.Millisecond)
					}

					if asked() != 1 {
						w.Error("not asked again")
					}
				})
		})
	}
}

// An expired answer is served for a limited time if no upstream answers.
func TestStale(t *testing.T) {
	for name, fail := range map[string]func(query){
		"silence": silent,
		"refusal": func(q query) { q.fail(mdns.RcodeServerFailure) },
	} {
		t.Run(name, func(t *testing.T) {
			runTestbed(t, Config{}, []func(query){answerWithAddr, answerWithAddr}, func(w *testbed) {
				ask := func(soonest, latest time.Duration, rcode int, rrs ...string) {
					w.Helper()
					r := w.resolve("www.example.org.", mdns.TypeA)
					w.want(r, rcode, rrs...)
					if r.took < soonest || r.took > latest {
						w.Errorf("took %v", r.took)
					}

					for _, rr := range r.Answer {
						if rr.Header().Ttl > 30 {
							w.Errorf("%v", rr)
						}
					}
				}

				w.resolve("www.example.org.", mdns.TypeA)
				for _, u := range w.ups {
					u.set(fail)
				}

				time.Sleep(61 * time.Second)
				wait := 1800 * time.Millisecond
				if name == "refusal" {
					wait = 0
				}

				ask(wait, wait+5*time.Millisecond, 0, addr)
				ask(0, 0, 0, addr)
				time.Sleep(staleTTL)
				ask(wait, wait+5*time.Millisecond, 0, addr)
				time.Sleep(staleTTL)
				w.ups[0].set(answerWithAddr)
				w.ups[1].set(answerWithAddr)
				r := w.resolve("www.example.org.", mdns.TypeA)
				w.want(r, 0, addr)
				if r.took == 0 {
					w.Error("not asked, though there was an upstream again")
				}

				for _, u := range w.ups {
					u.set(fail)
				}

				time.Sleep(time.Hour + time.Minute)
				if name == "silence" {
					wait = 10 * time.Second
				}

				ask(wait, wait+5*time.Millisecond, mdns.RcodeServerFailure)
			})
		})
	}
}

// A deleted name does not come back as a stale answer, even if the negative answer was not cacheable.
func TestDeletedNameIsNotServedStale(t *testing.T) {
	runTestbed(t, Config{}, []func(query){answerWithAddr}, func(w *testbed) {
		w.resolve("www.example.org.", mdns.TypeA)
		time.Sleep(time.Minute)
		w.ups[0].set(func(q query) { q.fail(mdns.RcodeNameError) })
		w.want(w.resolve("www.example.org.", mdns.TypeA), mdns.RcodeNameError)
		w.ups[0].set(silent)
		w.want(w.resolve("www.example.org.", mdns.TypeA), mdns.RcodeServerFailure)
	})
}

// Popular names are refreshed before they expire. A failed refresh does no harm.
func TestPrefetch(t *testing.T) {
	runTestbed(t, Config{}, []func(query){answerWithAddr}, func(w *testbed) {
		w.resolve("www.example.org.", mdns.TypeA)
		w.resolve("rare.example.org.", mdns.TypeA)
		for i := range 300 {
			time.Sleep(time.Second)
			if i == 200 {
				w.ups[0].set(func(q query) { q.fail(mdns.RcodeServerFailure) })
			}

			r := w.resolve("www.example.org.", mdns.TypeA)
			w.want(r, mdns.RcodeSuccess, addr)
			if r.took > 0 && i < 200 || r.took > 5*time.Millisecond {
				w.Errorf("second %d: took %v", i, r.took)
			}
			if i == 55 {
				w.resolve("rare.example.org.", mdns.TypeA)
			}
		}

		seen := map[string]int{}
		for _, q := range w.ups[0].queries() {
			seen[q.name()]++
		}

		if n := seen["www.example.org."]; n < 5 || n > 8 || seen["rare.example.org."] != 1 {
			w.Errorf("asked %v", seen)
		}
	})
}
