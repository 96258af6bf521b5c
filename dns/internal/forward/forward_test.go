package forward

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	mdns "github.com/miekg/dns"
)

func TestMain(m *testing.M) { leak.Main(m) }

const addr = "192.0.2.1"

func TestResolve(t *testing.T) {
	runTestbed(t, Config{}, []func(query){answerWithAddr}, func(w *testbed) {
		r := w.resolve("www.example.org.", mdns.TypeA)
		w.want(r, mdns.RcodeSuccess, addr)
		if r.took > 2*time.Millisecond {
			w.Errorf("took %v", r.took)
		}

		if q := w.ups[0].queries(); len(q) != 1 || !q[0].RecursionDesired || q[0].IsEdns0().UDPSize() != udpSize {
			w.Errorf("upstream got %v", q)
		}

		time.Sleep(10 * time.Second)
		r = w.resolve("www.example.org.", mdns.TypeA)
		w.want(r, mdns.RcodeSuccess, addr)
		if r.took != 0 || r.Answer[0].Header().Ttl != 50 {
			w.Errorf("from the cache after %v: %v", r.took, r.Answer)
		}

		time.Sleep(50 * time.Second)
		w.resolve("www.example.org.", mdns.TypeA)
		if q := w.ups[0].queries(); len(q) != 1 {
			w.Errorf("upstream got %v", q)
		}
	})
}

// Identical queries share a flight. DO and CD are part of the key.
func TestSameQuestion(t *testing.T) {
	runTestbed(t, Config{}, []func(query){answerWithAddr}, func(w *testbed) {
		var all []*result
		for range 5 {
			for flags := range 4 {
				q := question("www.example.org.", mdns.TypeA)
				q.DO, q.CD = flags&1 != 0, flags&2 != 0
				all = append(all, w.ask(q))
			}
		}

		for _, r := range all {
			w.want(w.wait(r), mdns.RcodeSuccess, addr)
		}

		flags := map[[2]bool]int{}
		for _, q := range w.ups[0].queries() {
			flags[[2]bool{q.IsEdns0().Do(), q.CheckingDisabled}]++
		}

		want := fmt.Sprint(map[[2]bool]int{{}: 1, {true, false}: 1, {false, true}: 1, {true, true}: 1})
		if fmt.Sprint(flags) != want {
			w.Errorf("upstream got %v by DO and CD, want %v", flags, want)
		}

		if s := w.f.Stats(); s.Asked != 4 || s.Joined != 16 || s.InFlight != 0 {
			w.Errorf("%+v", s)
		}
	})
}

func TestResolveFromCallback(t *testing.T) {
	runTestbed(t, Config{}, []func(query){answerWithAddr}, func(w *testbed) {
		var last *result
		for range 2 {
			done := make(chan struct{})
			w.f.Resolve(question("alias.example.org.", mdns.TypeA), func([]byte) {
				last = w.ask(question("target.example.org.", mdns.TypeA))
				close(done)
			})
			<-done
			w.want(w.wait(last), mdns.RcodeSuccess, addr)
		}
	})
}

// A reply that does not match the query is ignored, and the genuine reply is still accepted.
func TestForgeries(t *testing.T) {
	lie := func(m *mdns.Msg, rr string) []byte {
		r := replyTo(m, mdns.RcodeSuccess, rr)
		r.Question = slices.Clone(r.Question)
		return pack(r)
	}

	const bad = " 60 IN A 203.0.113.66"
	forgeries := map[string]func(q query) []byte{
		"another ID": func(q query) []byte { m := q.Copy(); m.Id++; return lie(m, q.name()+bad) },
		"another name": func(q query) []byte {
			m := q.Copy()
			m.Question[0].Name = "xxx.example.org."
			return lie(m, q.name()+bad)
		},
		"another type that differs as letters do": func(q query) []byte { m := q.Copy(); m.Question[0].Qtype ^= 0x20; return lie(m, q.name()+bad) },
		"another class": func(q query) []byte { m := q.Copy(); m.Question[0].Qclass = 3; return lie(m, q.name()+bad) },
		"no question":   func(q query) []byte { m := q.Copy(); m.Question = nil; return pack(m.SetRcode(m, mdns.RcodeNameError)) },
		"a question":    func(q query) []byte { return pack(q.Msg) },
		"cut off":       func(q query) []byte { b := lie(q.Msg, q.name()+bad); return b[:len(b)-1-11] },
		"a few bytes":   func(q query) []byte { return pack(q.Msg)[:3] },
	}

	for name, forge := range forgeries {
		t.Run(name, func(t *testing.T) {
			runTestbed(t, Config{}, []func(query){func(q query) {
				q.send(forge(q))
				time.AfterFunc(10*time.Millisecond, func() { q.answer(q.name() + " 60 IN HTTPS 1 .") })
			}}, func(w *testbed) {
				w.want(w.resolve("www.example.org.", mdns.TypeHTTPS), mdns.RcodeSuccess, "1 .")
				if s := w.f.Stats(); s.Ignored != 1 {
					w.Errorf("%+v", s)
				}
			})
		})
	}

	t.Run("another source", func(t *testing.T) {
		runTestbed(t, Config{}, []func(query){silent, silent}, func(w *testbed) {
			forger, err := w.net.Host("forger").ListenPacket(context.Background(), "udp", ":53")
			if err != nil {
				w.Fatal(err)
			}
			defer forger.Close()

			w.ups[0].set(func(q query) {
				forger.WriteTo(pack(replyTo(q.Msg, mdns.RcodeSuccess, q.name()+bad)),
					net.UDPAddrFromAddrPort(netip.MustParseAddrPort(q.from)))
			})

			w.want(w.resolve("www.example.org.", mdns.TypeA), mdns.RcodeServerFailure)
		})
	})
}

// A reply in a different case may be spoofed, so the query is repeated over TCP.
func TestRandomCase(t *testing.T) {
	name := "abcdefghijklmnopqrstuvwxyz.example.org."
	runTestbed(t, Config{RandomCase: true}, []func(query){answerWithAddr}, func(w *testbed) {
		r := w.resolve(name, mdns.TypeA)
		w.want(r, mdns.RcodeSuccess, addr)
		if q := w.ups[0].queries(); len(q) != 1 || q[0].Question[0].Name == name || r.Question[0].Name != name {
			w.Errorf("asked %v, and got %v", q, r.Question)
		}

		w.ups[0].set(func(q query) {
			q.Question[0].Name = q.name()
			if q.tcp {
				answerWithAddr(q)
				return
			}
			q.fail(mdns.RcodeNameError)
		})

		w.want(w.resolve("x"+name, mdns.TypeA), mdns.RcodeSuccess, addr)
	})
}

// Queries use several source ports and non-sequential IDs. Ports are rotated without losing replies.
func TestSourcePortRotation(t *testing.T) {
	runTestbed(t, Config{}, []func(query){func(q query) {
		time.AfterFunc(50*time.Millisecond, func() { answerWithAddr(q) })
	}}, func(w *testbed) {
		before := w.f.sockets()
		time.Sleep(time.Hour)
		if !maps.Equal(before, w.f.sockets()) {
			w.Error("unused sockets were replaced")
		}

		var rounds [2]map[string]bool
		for i := range rounds {
			rounds[i] = map[string]bool{}
			var all []*result
			for j := range 100 {
				all = append(all, w.ask(question(fmt.Sprintf("%d.%d.example.org.", i, j), mdns.TypeA)))
			}

			for _, r := range all {
				w.want(w.wait(r), mdns.RcodeSuccess, addr)
			}

			got := w.ups[0].queries()
			for _, q := range got {
				rounds[i][q.from] = true
			}

			if len(got) != 100 || len(rounds[i]) != 4 {
				w.Errorf("%d questions from %v", len(got), rounds[i])
			}

			time.Sleep(2 * socketLifetime)
		}

		for from := range rounds[1] {
			if rounds[0][from] {
				w.Errorf("%s is still in use", from)
			}
		}
	})
}

func TestRetry(t *testing.T) {
	runTestbed(t, Config{}, []func(query){silent}, func(w *testbed) {
		n := 0
		w.ups[0].set(func(q query) {
			n++
			if n == 3 {
				answerWithAddr(q)
			}
		})

		r := w.resolve("www.example.org.", mdns.TypeA)
		w.want(r, mdns.RcodeSuccess, addr)
		if r.took < 3*retryDelay || r.took > 3*retryDelay+10*time.Millisecond {
			w.Errorf("took %v", r.took)
		}
	})
}

// If the fastest upstream is slower than usual, a second one is queried and the first answer wins.
func TestHedge(t *testing.T) {
	runTestbed(t, Config{}, []func(query){answerWithAddr, func(q query) {
		time.AfterFunc(5*time.Millisecond, func() { answerWithAddr(q) })
	}}, func(w *testbed) {
		for i := range 50 {
			w.resolve(fmt.Sprintf("%d.example.org.", i), mdns.TypeA)
		}

		w.ups[0].queries()
		if n := len(w.ups[1].queries()); n > 2 {
			w.Errorf("the slower one was asked %d times", n)
		}

		w.ups[0].set(func(q query) { time.AfterFunc(time.Second, func() { q.fail(mdns.RcodeNameError) }) })
		r := w.resolve("www.example.org.", mdns.TypeA)
		w.want(r, mdns.RcodeSuccess, addr)
		if r.took > minHedgeDelay+10*time.Millisecond {
			w.Errorf("took %v", r.took)
		}

		time.Sleep(2 * time.Second) // the late answer changes nothing
		w.want(w.resolve("www.example.org.", mdns.TypeA), mdns.RcodeSuccess, addr)
		if s := w.f.Stats(); s.InFlight != 0 {
			w.Errorf("%+v", s)
		}
	})
}

// No query waits for an upstream that is known to be down. It is probed with backoff, and used again once it responds.
func TestDeadUpstream(t *testing.T) {
	runTestbed(t, Config{}, []func(query){answerWithAddr, answerWithAddr}, func(w *testbed) {
		ask := func(times int) (slow int) {
			for i := range times {
				r := w.resolve(fmt.Sprintf("%d.%d.example.org.", time.Now().UnixNano(), i), mdns.TypeA)
				if r.took > 5*time.Millisecond {
					slow++
				}
				time.Sleep(100 * time.Millisecond)
			}
			return slow
		}

		ask(10)
		w.ups[0].set(silent)
		w.ups[0].queries()
		if n := ask(600); n > 5 {
			w.Errorf("%d of 600 questions waited for the dead upstream", n)
		}
		if n := len(w.ups[0].queries()); n < 5 || n > 15 {
			w.Errorf("it was asked %d times in a minute", n)
		}

		if s := w.f.Stats(); !s.Upstreams[0].Silent || s.Upstreams[1].Silent {
			w.Errorf("%+v", s)
		}

		w.ups[0].set(answerWithAddr)
		if n := ask(400); n > 0 || w.f.Stats().Upstreams[0].Silent {
			w.Errorf("%d waited; %+v", n, w.f.Stats())
		}
	})
}

// An upstream whose port is closed for a moment is retried.
func TestRestart(t *testing.T) {
	runTestbed(t, Config{}, []func(query){answerWithAddr}, func(w *testbed) {
		w.net.Host("a").Crash(1)
		r := w.ask(question("www.example.org.", mdns.TypeA))
		synctest.Sleep(400 * time.Millisecond)
		if r.done != 0 {
			w.Errorf("gave up: %v", r)
		}
		newFakeUpstream(w, w.net.Host("a"), ":53", answerWithAddr)
		w.want(w.wait(r), mdns.RcodeSuccess, addr)
	})
}

func TestTimeout(t *testing.T) {
	runTestbed(t, Config{Timeout: 1800 * time.Millisecond}, []func(query){silent, silent}, func(w *testbed) {
		for _, u := range w.ups {
			u.set(func(q query) { time.AfterFunc(2*time.Second, func() { answerWithAddr(q) }) })
		}

		r := w.resolve("www.example.org.", mdns.TypeA)
		w.want(r, mdns.RcodeServerFailure)
		if r.took != 1800*time.Millisecond {
			w.Errorf("took %v", r.took)
		}

		r = w.resolve("www.example.org.", mdns.TypeA)
		w.want(r, mdns.RcodeServerFailure)
		if r.took != 0 {
			w.Errorf("the failure was forgotten: %v", r.took)
		}

		time.Sleep(300 * time.Millisecond) // the late replies have arrived by now
		r = w.resolve("www.example.org.", mdns.TypeA)
		w.want(r, mdns.RcodeSuccess, addr)
		if r.took != 0 {
			w.Errorf("took %v", r.took)
		}

		time.Sleep(4 * time.Second)
		if s := w.f.Stats(); s.InFlight != 0 || s.Failed != 1 {
			w.Errorf("%+v", s)
		}
	})

	runTestbed(t, Config{}, []func(query){silent}, func(w *testbed) {
		if r := w.resolve("www.example.org.", mdns.TypeA); r.took != 10*time.Second {
			w.Errorf("by default, took %v", r.took)
		}
	})

	// The second try would be due only later.
	const short = 30 * time.Millisecond
	runTestbed(t, Config{Timeout: short}, []func(query){silent}, func(w *testbed) {
		if r := w.resolve("www.example.org.", mdns.TypeA); r.took != short {
			w.Errorf("with a timeout of %v, took %v", short, r.took)
		}
	})
}

// After an error reply the next upstream is tried.
func TestRefusals(t *testing.T) {
	for _, rcode := range []int{
		mdns.RcodeServerFailure, mdns.RcodeRefused, mdns.RcodeNotImplemented, mdns.RcodeBadVers,
	} {
		runTestbed(t, Config{}, []func(query){func(q query) { q.fail(rcode) }, answerWithAddr}, func(w *testbed) {
			w.want(w.resolve("www.example.org.", mdns.TypeA), mdns.RcodeSuccess, addr)

			w.ups[1].set(func(q query) { q.fail(rcode) })
			want := rcode
			if rcode > 15 {
				want = mdns.RcodeServerFailure
			}

			r := w.resolve("none.example.org.", mdns.TypeA)
			w.want(r, want)
			if r.took > 50*time.Millisecond {
				w.Errorf("took %v", r.took)
			}

			w.resolve("none.example.org.", mdns.TypeA)
			if n := len(w.ups[1].queries()); n != 2 {
				w.Errorf("asked %d times", n)
			}

			time.Sleep(failureTTL)
			w.resolve("none.example.org.", mdns.TypeA)
			if n := len(w.ups[1].queries()); n != 1 {
				w.Errorf("asked %d times after the failure's time", n)
			}
		})
	}
}

func TestUpstreamWithoutEDNS(t *testing.T) {
	for name, refuse := range map[string]func(query){
		"with the question": func(q query) { q.fail(mdns.RcodeFormatError) },
		"a header alone": func(q query) {
			q.send(pack(&mdns.Msg{MsgHdr: mdns.MsgHdr{Id: q.Id, Response: true, Rcode: mdns.RcodeFormatError}}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			runTestbed(t, Config{RandomCase: true}, []func(query){func(q query) {
				if q.IsEdns0() != nil {
					refuse(q)
					return
				}
				q.answer(q.Question[0].Name + " 60 IN A 192.0.2.1")
			}}, func(w *testbed) {
				if r := w.resolve("www.example.org.", mdns.TypeA); r.took > 100*time.Millisecond {
					w.Errorf("took %v", r.took)
				} else {
					w.want(r, mdns.RcodeSuccess, addr)
				}
			})
		})
	}
}

// An upstream's EDNS options reach neither the cache nor the clients.
func TestOptions(t *testing.T) {
	runTestbed(t, Config{}, []func(query){func(q query) {
		m := replyTo(q.Msg, mdns.RcodeSuccess, q.name()+" 60 IN A "+addr)
		m.IsEdns0().Option = []mdns.EDNS0{
			&mdns.EDNS0_SUBNET{Code: mdns.EDNS0SUBNET, Family: 1, SourceNetmask: 24, Address: net.IP{10, 1, 2, 0}},
		}

		glue, _ := mdns.NewRR("ns.example.org. 60 IN A 192.0.2.9")
		switch {
		case strings.HasPrefix(q.name(), "before"):
			m.Extra = append([]mdns.RR{glue}, m.Extra...)
		case strings.HasPrefix(q.name(), "behind"):
			m.Extra = append(m.Extra, glue)
		}

		q.send(pack(m))
	}}, func(w *testbed) {
		for name, extra := range map[string]int{"before": 1, "behind": 0, "alone": 0} {
			for range 2 {
				r := w.resolve(name+".example.org.", mdns.TypeA)
				w.want(r, mdns.RcodeSuccess, addr)
				if len(r.Extra) != extra || bytes.Contains(r.raw, []byte{10, 1, 2}) {
					w.Errorf("%s: additional %v in %x", name, r.Extra, r.raw)
				}
			}
		}
	})
}

// Queries beyond MaxInFlight get SERVFAIL immediately.
func TestMaxInFlight(t *testing.T) {
	runTestbed(t, Config{MaxInFlight: 3}, []func(query){silent}, func(w *testbed) {
		for i, name := range []string{"a.", "b.", "b.", "b.", "c."} {
			r := w.ask(question(name, mdns.TypeA))
			if i < 3 != (r.done == 0) {
				w.Errorf("question %d: %v", i, r)
			}
		}

		time.Sleep(staleDelay + time.Millisecond) // unanswered names make room long before Timeout
		w.ups[0].set(answerWithAddr)
		w.want(w.resolve("d.", mdns.TypeA), mdns.RcodeSuccess, addr)
		if s := w.f.Stats(); s.Refused != 2 {
			w.Errorf("%+v", s)
		}
	})
}

func TestClose(t *testing.T) {
	runTestbed(t, Config{}, []func(query){silent, silent}, func(w *testbed) {
		var all []*result
		for i := range 20 {
			all = append(all, w.ask(question(fmt.Sprintf("%d.example.org.", i/2), mdns.TypeA)))
		}

		time.Sleep(time.Millisecond)
		w.ups[0].set(func(q query) {
			if !q.tcp {
				answerTooLongForUDP(q)
			}
		})

		all = append(all, w.ask(question("long.example.org.", mdns.TypeA)))
		time.Sleep(10 * time.Millisecond)
		w.f.Close()

		all = append(all, w.ask(question("after.example.org.", mdns.TypeA)))
		for _, r := range all {
			w.want(r, mdns.RcodeServerFailure)
		}

		if s := w.f.Stats(); s.InFlight != 0 {
			w.Errorf("%+v", s)
		}

		synctest.Wait()
		w.f.Close()
	})
}

func TestConfig(t *testing.T) {
	up := func(s ...string) (out []netip.AddrPort) {
		for _, s := range s {
			out = append(out, netip.MustParseAddrPort(s))
		}
		return out
	}

	good := up("127.0.0.1:53")
	for want, cfg := range map[string]Config{
		"Upstreams":      {},
		"Upstreams[0]":   {Upstreams: up("0.0.0.0:53")},
		"Upstreams[1]":   {Upstreams: up("127.0.0.1:53", "[::ffff:127.0.0.1]:53")},
		"Upstreams[2]":   {Upstreams: append(up("127.0.0.1:53", "[::1]:53"), netip.AddrPort{})},
		"Sockets":        {Upstreams: good, Sockets: -1},
		"Timeout":        {Upstreams: good, Timeout: time.Hour},
		"MaxInFlight":    {Upstreams: good, MaxInFlight: 1 << 20},
		"MinTTL":         {Upstreams: good, MinTTL: -1},
		"MaxTTL":         {Upstreams: good, MinTTL: time.Minute, MaxTTL: time.Second},
		"MaxNegativeTTL": {Upstreams: good, MaxTTL: time.Minute, MaxNegativeTTL: time.Hour},
		"MaxStale":       {Upstreams: good, MaxStale: 1000 * time.Hour},
	} {
		cfg.Network = blackholeNetwork{}
		f, err := New(cfg)
		var field *clusterparts.FieldError
		if !errors.As(err, &field) || field.Path != want {
			t.Errorf("%s: %v", want, err)
		}
		if f != nil {
			f.Close()
		}
	}
}

// TestLoopback sends concurrent queries over real sockets, with one upstream unreachable.
func TestLoopback(t *testing.T) {
	u := newFakeUpstream(t, clusterparts.SystemNetwork{}, "127.0.0.1:0", answerWithAddr)
	// A connected socket reserves its port, but to every other sender the port is unreachable.
	pc, err := net.Dial("udp", u.addr.String())
	if err != nil {
		t.Fatal(err)
	}

	nobody := netip.MustParseAddrPort(pc.LocalAddr().String())
	defer pc.Close()

	f, err := New(Config{Upstreams: []netip.AddrPort{nobody, u.addr}, CacheBytes: 50_000, Timeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	var work sync.WaitGroup
	for g := range 8 {
		work.Go(func() {
			for i := range 500 {
				name := fmt.Sprintf("%d.example.org.", (g+1)*i%700)
				done := make(chan struct{})
				f.Resolve(question(name, mdns.TypeA), func(b []byte) {
					var m mdns.Msg
					if err := m.Unpack(b); err != nil || len(m.Answer) != 1 || m.Answer[0].Header().Name != name {
						t.Errorf("%s: %v %v", name, err, &m)
					}
					close(done)
				})

				<-done
			}
		})
	}

	work.Wait()
	if s := f.Stats(); s.Bytes > 50_000 || s.Hits == 0 {
		t.Errorf("%+v", s)
	}
}

// Without a stale answer, a slow upstream is waited for. Clients that ask again meanwhile are no loop.
func TestSlowUpstream(t *testing.T) {
	for _, delay := range []time.Duration{2500 * time.Millisecond, 8 * time.Second} {
		runTestbed(t, Config{}, []func(query){func(q query) { time.AfterFunc(delay, func() { answerWithAddr(q) }) }},
			func(w *testbed) {
				first := w.ask(question("www.example.org.", mdns.TypeA))
				w.want(w.resolve("www.example.org.", mdns.TypeA), mdns.RcodeSuccess, addr)
				w.want(first, mdns.RcodeSuccess, addr)
				time.Sleep(2 * time.Second)
				if s := w.f.Stats(); s.Upstreams[0].Loop || s.Upstreams[0].NoEDNS || s.Answers != 1 {
					w.Errorf("%+v", s)
				}
			})
	}
}
