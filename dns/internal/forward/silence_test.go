package forward

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	mdns "github.com/miekg/dns"
)

// exceptBroken is an upstream that drops the names that contain "broken".
func exceptBroken(do func(query)) func(query) {
	return func(q query) {
		if !strings.Contains(q.name(), "broken") {
			do(q)
		}
	}
}

// onlyOffice is an upstream that drops all names but the office's, even the root.
func onlyOffice(do func(query)) func(query) {
	return func(q query) {
		if mdns.IsSubDomain("office.test.", q.name()) {
			do(q)
		}
	}
}

// lookUpAll asks for A and AAAA of all names at the same time, and waits for the results.
func (w *testbed) lookUpAll(names ...string) (results []*result) {
	for _, name := range names {
		results = append(results, w.ask(question(name, mdns.TypeA)), w.ask(question(name, mdns.TypeAAAA)))
	}
	for _, r := range results {
		w.wait(r)
	}
	return results
}

// wantOffice checks that the first upstream answers a burst of queries.
func (w *testbed) wantOffice() {
	w.Helper()
	for _, r := range w.lookUpAll("a.office.test.", "b.office.test.", "c.office.test.") {
		w.want(r, mdns.RcodeSuccess, officeAddr)
	}
}

func TestBrokenNamesSkipNoUpstream(t *testing.T) {
	slowOffice := after(time.Second, office) // too slow for the turn of a skipped upstream
	oneName := func(w *testbed) {
		for range 3 {
			w.lookUpAll("broken.test.")
			time.Sleep(2 * failureTTL)
		}
	}
	manyNames := func(w *testbed) {
		w.lookUpAll("a.broken.test.", "b.broken.test.")
		w.lookUpAll("broken.corp.test.")
		w.lookUpAll("broken.example.org.")
	}

	for name, c := range map[string]struct {
		first  func(query)
		before func(*testbed)
	}{
		"one name":                         {exceptBroken(slowOffice), oneName},
		"many names":                       {exceptBroken(slowOffice), manyNames},
		"one name, and the root is silent": {onlyOffice(slowOffice), oneName},
		"many names, and the root is silent": {onlyOffice(slowOffice), func(w *testbed) {
			w.wantAddr("git.office.test.", officeAddr, 2*time.Second)
			manyNames(w)
		}},
		"a name that blocks its connection": {slowOffice, func(w *testbed) {
			w.wantAddr("git.office.test.", officeAddr, 2*time.Second)
			w.ups[0].set(func(q query) {
				if q.tcp && q.name() == "broken.test." {
					time.Sleep(2 * tcpIdleTimeout)
				}
				exceptBroken(slowOffice)(q)
			})
			w.lookUpAll("broken.test.")
			time.Sleep(time.Second) // until the connection has timed out
		}},
		"the last answered name breaks": {exceptBroken(slowOffice), func(w *testbed) {
			w.ups[0].set(office)
			w.wantAddr("c.broken.test.", officeAddr, time.Second)
			w.ups[0].set(exceptBroken(slowOffice))
			manyNames(w)
		}},
	} {
		for _, options := range []string{"", "use-vc", "timeout:2"} {
			for _, pause := range []time.Duration{0, 15 * time.Second} {
				t.Run(fmt.Sprint(name, "/", options, "/", pause), func(t *testing.T) {
					runListed(t, options, []func(query){c.first, denying}, func(w *testbed) {
						c.before(w)
						time.Sleep(pause)
						w.wantOffice()
					})
				})
			}
		}
	}
}

func TestBrokenNameEndsNoOtherTurnOnItsConnection(t *testing.T) {
	first := exceptBroken(after(time.Second, office))
	runListed(t, "use-vc", []func(query){first, denying}, func(w *testbed) {
		w.ask(question("broken.test.", mdns.TypeA))
		time.Sleep(tcpIdleTimeout - 500*time.Millisecond)
		w.wantOffice()
	})
}

func TestSkippedUpstreamIsAwaitedAfterAQuietPeriod(t *testing.T) {
	noData := func(q query) { q.answer(longSOA) }
	for _, fallback := range []func(query){denying, noData, public} {
		for _, pause := range []time.Duration{1100 * time.Millisecond, time.Minute} {
			for _, brokenFirst := range []bool{false, true} {
				runListed(t, "", []func(query){silent, fallback}, func(w *testbed) {
					w.lookUpAll("a.example.org.", "b.example.org.")
					time.Sleep(pause)
					for _, r := range w.lookUpAll("a.office.test.", "b.office.test.") {
						if r.took > minProbeTurn+10*time.Millisecond {
							w.Errorf("a dead upstream delays a query by %v", r.took)
						}
					}

					w.ups[0].set(exceptBroken(after(150*time.Millisecond, office)))
					w.f.FlushCache()
					time.Sleep(pause)
					if brokenFirst { // it takes the probe
						w.ask(question("broken.test.", mdns.TypeA))
						time.Sleep(300 * time.Millisecond)
					}
					w.wantOffice()
				})
			}
		}
	}
}

func TestCostOfADeadUpstream(t *testing.T) {
	for _, options := range []string{"", "use-vc"} {
		runListed(t, options, []func(query){office, denying}, func(w *testbed) {
			w.wantOffice()
			if got := w.ups[0].queries(); len(got) != 6 {
				w.Errorf("a healthy upstream got %d queries for 6", len(got))
			}
			w.ups[0].set(silent)

			const perSecond, seconds = 20, 20
			var results []*result
			for i := range perSecond * seconds {
				results = append(results, w.ask(question(fmt.Sprint(i, ".example.org."), mdns.TypeA)))
				time.Sleep(time.Second / perSecond)
			}

			delayed := 0
			for _, r := range results[5*perSecond:] {
				if w.wait(r).took > 10*time.Millisecond {
					delayed++
				}
				if r.took > minProbeTurn+10*time.Millisecond {
					w.Errorf("%q: %v took %v", options, r.Question, r.took)
				}
			}
			if delayed > seconds-5 {
				w.Errorf("%q: %d queries were delayed, want one a second", options, delayed)
			}

			w.ups[0].queries()
			time.Sleep(time.Minute)
			if got := w.ups[0].queries(); len(got) > 0 {
				w.Errorf("%q: an idle forwarder sent %d queries", options, len(got))
			}
		})
	}
}

// The name that a dead upstream has answered before is the second one.
func TestDeadUpstreamIsSkippedUnderQueriesForOneName(t *testing.T) {
	runListed(t, "", []func(query){office, denying}, func(w *testbed) {
		w.wantOffice()
		w.ups[0].set(silent)
		w.wantAddr("example.org.", "", 5*time.Second)
		time.Sleep(2 * failureTTL)
		w.wantAddr("example.org.", "", 210*time.Millisecond)
	})
}

func TestCostOfADeadUpstreamUnderRepeatedQueries(t *testing.T) {
	const tick, pause = 100 * time.Millisecond, 1500 * time.Millisecond
	for name, c := range map[string]struct {
		answeredBefore bool
		names, burst   int
		gap            time.Duration
		fallback       func(query)
		maxDelayed     int
	}{
		"one name, denied":          {false, 1, 1, tick, denying, 120}, // two queries share each second's probe
		"one name":                  {false, 1, 1, tick, public, 2},
		"one name, answered before": {true, 1, 1, tick, public, 2},
		"frequent bursts":           {true, 1000, 20, 5 * tick, public, 60}, // one probe a second
		"bursts after pauses":       {true, 1000, 20, pause, public, 800},   // each gets the short wait
	} {
		t.Run(name, func(t *testing.T) {
			shortLived := func(q query) { q.answer(q.name() + " 1 IN A " + officeAddr) }
			runListed(t, "", []func(query){shortLived, c.fallback}, func(w *testbed) {
				if c.answeredBefore {
					w.wantAddr("0.example.org.", officeAddr, time.Second)
					time.Sleep(2 * time.Second)
				}
				w.ups[0].set(silent)

				var results []*result
				for i, death := 0, time.Now(); time.Since(death) < 70*time.Second; time.Sleep(c.gap) {
					for range c.burst {
						r := w.ask(question(fmt.Sprint(i%c.names, ".example.org."), mdns.TypeA))
						i++
						if time.Since(death) > 10*time.Second {
							results = append(results, r)
						}
					}
				}

				delayed, longest := 0, time.Duration(0)
				for _, r := range results {
					longest = max(longest, w.wait(r).took)
					if r.took > 10*time.Millisecond {
						delayed++
					}
				}
				if delayed > c.maxDelayed || longest > minProbeTurn+10*time.Millisecond {
					w.Errorf("%d queries were delayed by up to %v, want at most %d", delayed, longest, c.maxDelayed)
				}
			})
		})
	}
}

func TestShortTurnsAfterAPause(t *testing.T) {
	const ms = time.Millisecond
	refusing := failingWith(mdns.RcodeRefused)
	slowButForRoot := func(q query) {
		if q.name() == "." {
			after(50*ms, refusing)(q)
		} else {
			after(time.Second, office)(q)
		}
	}

	for name, c := range map[string]struct {
		upstreams []func(query) // all but the last were skipped
		want      string
		within    time.Duration
	}{
		"an address waits too":    {[]func(query){silent, public}, publicAddr, 210 * ms},
		"an earlier address wins": {[]func(query){after(20*ms, office), public}, officeAddr, 30 * ms},
		"an error ends the wait":  {[]func(query){after(50*ms, refusing), denying}, "", 60 * ms},
		"its own denial is final": {[]func(query){after(50*ms, denying), denying}, "", 60 * ms},
		"the fallback fails":      {[]func(query){after(150*ms, office), refusing}, officeAddr, 160 * ms},
		"a sign of life":          {[]func(query){slowButForRoot, denying}, officeAddr, 1010 * ms},
		"two are dead":            {[]func(query){silent, silent, denying}, "", 410 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			before := append(slices.Repeat([]func(query){silent}, len(c.upstreams)-1), denying)
			runListed(t, "", before, func(w *testbed) {
				w.lookUpAll("a.example.org.", "b.example.org.")
				time.Sleep(time.Minute)
				for i, do := range c.upstreams {
					w.ups[i].set(do)
				}

				for i := range len(c.upstreams) - 1 { // they take the probes
					w.ask(question(fmt.Sprint(i, ".example.org."), mdns.TypeA))
					time.Sleep(ms)
				}
				w.wantAddr("git.office.test.", c.want, c.within)
			})
		})
	}
}
