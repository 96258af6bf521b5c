package forward

import (
	"testing"
	"time"

	mdns "github.com/miekg/dns"
)

// An upstream that fails on EDNS is asked without it, until it is time to try again.
func TestEDNSFallback(t *testing.T) {
	for name, reject := range map[string]func(query){
		"NOTIMP":            func(q query) { q.send(pack(new(mdns.Msg).SetRcode(q.Msg, mdns.RcodeNotImplemented))) },
		"SERVFAIL with OPT": func(q query) { q.fail(mdns.RcodeServerFailure) },
		"a header alone": func(q query) {
			q.send(pack(&mdns.Msg{MsgHdr: mdns.MsgHdr{Id: q.Id, Response: true, Rcode: mdns.RcodeNotImplemented}}))
		},
		"silence": silent,
	} {
		t.Run(name, func(t *testing.T) {
			runTestbed(t, Config{CacheBytes: -1}, []func(query){func(q query) {
				if q.IsEdns0() != nil {
					reject(q)
					return
				}
				answerWithAddr(q)
			}}, func(w *testbed) {
				for i, want := range []int{2, 1, 2} {
					w.want(w.resolve("www.example.org.", mdns.TypeA), mdns.RcodeSuccess, addr)
					if n := len(w.ups[0].queries()); n != want || !w.f.Stats().Upstreams[0].NoEDNS {
						w.Errorf("round %d: %d queries, want %d; %+v", i, n, want, w.f.Stats())
					}
					time.Sleep(ednsMemory * 2 / 3)
				}
			})
		})
	}
}

func TestPacketLossKeepsDNSSEC(t *testing.T) {
	runTestbed(t, Config{}, []func(query){answerWithAddr}, func(w *testbed) {
		w.resolve("a.example.org.", mdns.TypeA)
		time.Sleep(time.Hour)
		w.ups[0].set(silent)
		signed := question("b.example.org.", mdns.TypeA)
		signed.DO = true
		w.want(w.wait(w.ask(signed)), mdns.RcodeServerFailure)

		for i, q := range w.ups[0].queries() {
			if q.IsEdns0() == nil {
				w.Errorf("query %d has no EDNS", i)
			}
		}
	})
}
