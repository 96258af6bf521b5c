package forward

import (
	"errors"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	mdns "github.com/miekg/dns"
)

const (
	officeAddr = "10.0.0.8"
	publicAddr = "203.0.113.8"
	longSOA    = ". 900 IN SOA a. b. 1 1 1 1 900"
)

func office(q query) { q.answer(q.name() + " 300 IN A " + officeAddr) }

func public(q query) { q.answer(q.name() + " 300 IN A " + publicAddr) }

func denying(q query) { q.send(pack(replyTo(q.Msg, mdns.RcodeNameError, longSOA))) }

func failingWith(rcode int) func(query) { return func(q query) { q.fail(rcode) } }

func referring(q query) {
	m := replyTo(q.Msg, mdns.RcodeSuccess, ". 900 IN NS root.test.")
	m.RecursionAvailable, m.Answer, m.Ns = false, nil, m.Answer
	q.send(pack(m))
}

// emptyWithoutFlags is the negative answer of a simple server.
func emptyWithoutFlags(q query) {
	m := replyTo(q.Msg, mdns.RcodeSuccess)
	m.RecursionAvailable = false
	q.send(pack(m))
}

func after(delay time.Duration, do func(query)) func(query) {
	return func(q query) { time.AfterFunc(delay, func() { do(q) }) }
}

// runListed is runTestbed with OrderListed and the given options of resolv.conf.
func runListed(t *testing.T, options string, do []func(query), test func(w *testbed)) {
	t.Helper()
	runTestbed(t, Config{Order: OrderListed}, do, func(w *testbed) {
		w.f.mu.Lock()
		w.f.options = parseStubOptions("options " + options)
		w.f.mu.Unlock()

		test(w)
		time.Sleep(time.Minute)
		if s := w.f.Stats(); s.InFlight > 0 {
			w.Errorf("flights are left: %+v", s)
		}
	})
}

// wantAddr resolves name, and checks the address ("" for NXDOMAIN) and the time that it took.
func (w *testbed) wantAddr(name, addr string, within time.Duration) *result {
	w.Helper()
	r := w.resolve(name, mdns.TypeA)
	if addr == "" {
		w.want(r, mdns.RcodeNameError)
	} else {
		w.want(r, mdns.RcodeSuccess, addr)
	}

	if r.took > within {
		w.Errorf("%s took %v, want at most %v", name, r.took, within)
	}
	return r
}

func TestListedOrder(t *testing.T) {
	const ms, atOnce = time.Millisecond, 10 * time.Millisecond
	for name, c := range map[string]struct {
		options   string
		upstreams []func(query)
		want      string
		within    time.Duration
		ttl       uint32
	}{
		"NXDOMAIN is final":       {"", []func(query){denying, public}, "", atOnce, 300},
		"slow, then NXDOMAIN":     {"", []func(query){after(4500*ms, office), denying}, officeAddr, 4510 * ms, 300},
		"slow, then an address":   {"", []func(query){after(4500*ms, office), public}, officeAddr, 4510 * ms, 300},
		"slow, with a longer one": {"timeout:8", []func(query){after(7000*ms, office), denying}, officeAddr, 7010 * ms, 300},
		"slower than the timeout": {"timeout:1", []func(query){after(2000*ms, denying), public}, publicAddr, 1000 * ms, 5},
		"silent, then an address": {"", []func(query){silent, public}, publicAddr, 4810 * ms, 5},
		"silent, then NXDOMAIN":   {"", []func(query){silent, denying}, "", 4810 * ms, 1},
		"silent, slow, NXDOMAIN":  {"", []func(query){silent, after(3000*ms, office), denying}, officeAddr, 7810 * ms, 5},
		"two silent":              {"", []func(query){silent, silent, public}, publicAddr, 9610 * ms, 5},
		"two silent and NXDOMAIN": {"", []func(query){silent, silent, denying}, "", 9610 * ms, 1},
		"SERVFAIL":                {"", []func(query){failingWith(mdns.RcodeServerFailure), denying}, "", atOnce, 1},
		"REFUSED":                 {"", []func(query){failingWith(mdns.RcodeRefused), public}, publicAddr, atOnce, 300},
		"referral":                {"", []func(query){referring, after(time.Second, office), denying}, officeAddr, 1010 * ms, 300},
		"empty without flags":     {"", []func(query){emptyWithoutFlags, public}, publicAddr, atOnce, 300},
	} {
		t.Run(name, func(t *testing.T) {
			runListed(t, c.options, c.upstreams, func(w *testbed) {
				r := w.wantAddr("git.office.test.", c.want, c.within)
				if rrs := append(r.Answer, r.Ns...); len(rrs) != 1 || rrs[0].Header().Ttl != c.ttl {
					w.Errorf("%v, want a TTL of %d", rrs, c.ttl)
				}
			})
		})
	}
}

func TestLaterUpstreamsSeeNoNamesWhileTheFirstWorks(t *testing.T) {
	runListed(t, "", []func(query){after(500*time.Millisecond, office), denying}, func(w *testbed) {
		for i := range 100 {
			w.wantAddr(fmt.Sprint(i, ".office.test."), officeAddr, time.Second)
		}
		if n := len(w.ups[1].queries()); n > 0 {
			w.Errorf("the second upstream got %d queries", n)
		}
	})
}

func TestSilentUpstreamIsSkippedUntilItReplies(t *testing.T) {
	runListed(t, "", []func(query){silent, denying}, func(w *testbed) {
		w.wantAddr("git.office.test.", "", 5*time.Second)
		w.wantAddr("wiki.office.test.", "", 5*time.Second)
		w.wantAddr("mail.office.test.", "", 210*time.Millisecond)
		w.ups[0].queries()
		w.ups[1].set(public)

		start := time.Now()
		for i := 0; time.Since(start) < time.Minute; i++ {
			w.wantAddr(fmt.Sprint(i, ".example.org."), publicAddr, 210*time.Millisecond)
			time.Sleep(10 * time.Millisecond)
		}
		if n := len(w.ups[0].queries()); n > 61 {
			w.Errorf("the silent upstream got %d queries in a minute", n)
		}

		w.ups[1].set(denying)
		w.wantAddr("git.office.test.", "", time.Second)
		w.wantAddr("wiki.office.test.", "", time.Second)
		w.ups[0].set(after(100*time.Millisecond, office))
		time.Sleep(skippedProbeInterval)
		w.wantAddr("git.office.test.", officeAddr, time.Second)

		w.ups[0].set(after(3*time.Second, office)) // it has whole turns again, and no stale NXDOMAIN wins
		w.wantAddr("wiki.office.test.", officeAddr, 4*time.Second)
	})
}

// An office's server may hang on outside names, or reject them, and still know its own.
func TestUpstreamThatFailsForSomeNamesStaysFirst(t *testing.T) {
	for _, outside := range []func(query){silent, failingWith(mdns.RcodeRefused), referring} {
		first := func(q query) {
			if mdns.IsSubDomain("office.test.", q.name()) {
				after(50*time.Millisecond, office)(q)
			} else {
				outside(q)
			}
		}

		runListed(t, "", []func(query){first, denying}, func(w *testbed) {
			for i := range 10 {
				w.wantAddr(fmt.Sprint(i, ".example.org."), "", 5*time.Second)
				w.wantAddr(fmt.Sprint(i, ".office.test."), officeAddr, time.Second)
				time.Sleep(time.Duration(i) * time.Second)
			}
		})
	}
}

func TestDeniedNameRevivesASkippedUpstream(t *testing.T) {
	first := func(q query) {
		if mdns.IsSubDomain("office.test.", q.name()) {
			office(q)
		}
	}

	runListed(t, "", []func(query){first, denying}, func(w *testbed) {
		w.wantAddr("a.example.org.", "", 5*time.Second)
		w.wantAddr("b.example.org.", "", 5*time.Second)
		w.wantAddr("c.example.org.", "", time.Second) // it uses up the probe
		w.resolve("git.office.test.", mdns.TypeA)
		time.Sleep(10 * time.Millisecond)
		w.wantAddr("wiki.office.test.", officeAddr, time.Second)
	})
}

func TestUpstreamThatIsKnownToBeSlowKeepsItsTurn(t *testing.T) {
	runListed(t, "", []func(query){after(3*time.Second, office), public}, func(w *testbed) {
		w.resolve("git.office.test.", mdns.TypeA)
		time.Sleep(time.Minute)
		w.wantAddr("wiki.office.test.", officeAddr, 4*time.Second)
	})
}

func TestLostPacketKeepsTheOrder(t *testing.T) {
	lost := false
	first := func(q query) {
		if lost {
			office(q)
		}
		lost = true
	}

	runListed(t, "", []func(query){first, denying}, func(w *testbed) {
		w.wantAddr("git.office.test.", officeAddr, 300*time.Millisecond)
	})
}

func TestOptionsRotateAndUseVC(t *testing.T) {
	runListed(t, "rotate use-vc", []func(query){office, office, office}, func(w *testbed) {
		for i := range 30 {
			w.wantAddr(fmt.Sprint(i, ".office.test."), officeAddr, time.Second)
		}
		for i, u := range w.ups {
			if got := u.queries(); len(got) != 10 || !got[0].tcp {
				w.Errorf("upstream %d got %d queries: %v", i, len(got), got)
			}
		}
	})
}

func TestParseStubOptions(t *testing.T) {
	for text, want := range map[string]stubOptions{
		"# options rotate\noptions ndots:5 attempts:3":     defaultStubOptions,
		"options timeout:2 rotate\noptions timeout:99":     {timeout: 30 * time.Second, rotate: true},
		"options timeout:x use-vc ; rotate\nsearch rotate": {timeout: time.Second, useTCP: true},
	} {
		if got := parseStubOptions(text); got != want {
			t.Errorf("%q: %+v, want %+v", text, got, want)
		}
	}
}

func TestReferralIsNoAnswer(t *testing.T) {
	refusing := failingWith(mdns.RcodeRefused)
	for _, order := range []Order{OrderListed, OrderFastest} {
		for _, c := range []struct {
			upstreams []func(query)
			rcode     int
			addrs     []string
		}{
			{[]func(query){referring, after(20*time.Millisecond, office)}, mdns.RcodeSuccess, []string{officeAddr}},
			{[]func(query){referring}, mdns.RcodeServerFailure, nil},
			{[]func(query){referring, referring}, mdns.RcodeServerFailure, nil},
			{[]func(query){emptyWithoutFlags}, mdns.RcodeSuccess, nil},
			{[]func(query){emptyWithoutFlags, refusing}, mdns.RcodeSuccess, nil},
			{[]func(query){emptyWithoutFlags, after(20*time.Millisecond, office)}, mdns.RcodeSuccess, []string{officeAddr}},
		} {
			runTestbed(t, Config{Order: order}, c.upstreams, func(w *testbed) {
				for i := range 3 {
					w.want(w.resolve(fmt.Sprint(i, ".test."), mdns.TypeA), c.rcode, c.addrs...)
				}
			})
		}
	}
}

func TestOrderDefaults(t *testing.T) {
	list := []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:53")}
	for _, c := range []struct {
		cfg  Config
		want Order
	}{
		{Config{Upstreams: list}, OrderFastest},
		{Config{ResolvConf: "unread"}, OrderListed},
		{Config{Upstreams: list, ResolvConf: "unread"}, OrderListed},
		{Config{Upstreams: list, Order: OrderListed}, OrderListed},
		{Config{ResolvConf: "unread", Order: OrderFastest}, OrderFastest},
	} {
		if err := c.cfg.defaultAndValidate(); err != nil || c.cfg.Order != c.want {
			t.Errorf("%+v, want %q: %v", c.cfg, c.want, err)
		}
	}

	_, err := New(Config{Upstreams: list, Order: "random"})
	if field, ok := errors.AsType[*clusterparts.FieldError](err); !ok || field.Path != "Order" {
		t.Errorf("an unknown order: %v", err)
	}
}

func TestFlushCache(t *testing.T) {
	runTestbed(t, Config{}, []func(query){denying}, func(w *testbed) {
		w.wantAddr("cached.test.", "", time.Second)
		w.ups[0].set(after(100*time.Millisecond, denying))
		before := w.ask(question("asked.test.", mdns.TypeA))
		time.Sleep(10 * time.Millisecond)

		w.ups[0].set(office)
		w.f.FlushCache()
		if s := w.f.Stats(); s.Answers != 0 || s.Bytes != 0 {
			w.Errorf("after the flush: %+v", s)
		}

		w.wantAddr("cached.test.", officeAddr, time.Second)
		w.wantAddr("asked.test.", officeAddr, time.Second)
		w.want(w.wait(before), mdns.RcodeNameError)
		w.wantAddr("asked.test.", officeAddr, 0) // the older reply has not replaced it
	})
}

func TestChangeOfUpstreamsFlushesCache(t *testing.T) {
	runListed(t, "", []func(query){denying, office}, func(w *testbed) {
		w.wantAddr("git.office.test.", "", time.Second)
		w.f.setUpstreams([]netip.AddrPort{w.ups[0].addr, w.ups[1].addr})
		w.wantAddr("git.office.test.", "", 0)

		w.f.setUpstreams([]netip.AddrPort{w.ups[1].addr, w.ups[0].addr})
		w.wantAddr("git.office.test.", officeAddr, time.Second)
	})
}
