package forward

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	mdns "github.com/miekg/dns"
)

func seeds() [][]byte {
	q := new(mdns.Msg).SetQuestion("www.example.org.", mdns.TypeA)
	q.SetEdns0(udpSize, true)
	q.Id = 7
	full := replyTo(q, mdns.RcodeSuccess, "www.example.org. 60 IN CNAME a.example.org.",
		"a.example.org. 50 IN A 192.0.2.1", soa+"30")
	full.Extra = append(full.Extra, full.Answer[1])
	cut := replyTo(q, mdns.RcodeSuccess)
	cut.Truncated = true
	other := replyTo(q, mdns.RcodeSuccess, "ww2.example.org. 60 IN A 192.0.2.2")
	other.Question = []mdns.Question{{Name: "ww2.example.org.", Qtype: 1, Qclass: 1}}
	return [][]byte{
		pack(full),
		pack(cut),
		pack(other),
		pack(replyTo(q, mdns.RcodeNameError, soa+"30")),
		pack(replyTo(q, mdns.RcodeBadVers)),
		pack(q),
		{},
	}
}

// FuzzParse checks that miekg/dns reads an accepted reply the same before and after parse, up to the OPT record.
func FuzzParse(f *testing.F) {
	for _, s := range seeds() {
		f.Add(s)
	}

	f.Fuzz(func(t *testing.T, msg []byte) {
		var want, got mdns.Msg
		valid := want.Unpack(msg) == nil

		var r reply
		if !r.parse(bytes.Clone(msg)) || r.truncated || r.question == nil || !valid {
			return
		}

		if err := got.Unpack(r.msg); err != nil {
			if slices.ContainsFunc(slices.Concat(want.Answer, want.Ns, want.Extra), mayContainNames) {
				return
			}
			t.Fatalf("%v: %x of %x", err, r.msg, msg)
		}

		if got.Authoritative || !got.RecursionAvailable || len(got.Question) != 1 || got.IsEdns0() != nil {
			t.Fatalf("%v", got)
		}

		for i, rr := range want.Extra {
			if rr.Header().Rrtype == mdns.TypeOPT {
				want.Extra = want.Extra[:i]
				break
			}
		}

		a := fmt.Sprint(want.Question, want.Answer, want.Ns, want.Extra)
		b := fmt.Sprint(got.Question, got.Answer, got.Ns, got.Extra)
		if a != b {
			t.Fatalf("%s\nbecame\n%s", a, b)
		}

		if n := len(got.Answer) + len(got.Ns) + len(got.Extra); len(r.ttls) != n {
			t.Fatalf("%d TTLs in %d records", len(r.ttls), n)
		}
		if err := got.Unpack(Truncate(r.msg, len(r.msg)/2)); err != nil {
			t.Fatalf("half of it: %v", err)
		}
	})
}

func TestTruncate(t *testing.T) {
	q := new(mdns.Msg).SetQuestion("www.example.org.", mdns.TypeA)
	var rrs []string
	for i := range 3 {
		rrs = append(rrs, fmt.Sprintf("www.example.org. 60 IN A 192.0.2.%d", i))
	}

	glue, _ := mdns.NewRR("ns.example.org. 60 IN A 192.0.2.9")
	for _, answers := range []int{0, 3} {
		m := replyTo(q, mdns.RcodeSuccess, append(slices.Clone(rrs[:answers]), soa+"30")...)
		m.Extra = []mdns.RR{glue, glue}
		whole := pack(m)
		for size := headerLen + 21; size <= len(whole); size++ {
			var got mdns.Msg
			b := Truncate(bytes.Clone(whole), size)
			if err := got.Unpack(b); err != nil || len(b) > size {
				t.Fatalf("%d of %d bytes: %v", len(b), size, err)
			}

			missing := len(got.Answer) < answers || answers == 0 && len(got.Ns) == 0
			all := slices.Concat(m.Answer, m.Ns, m.Extra)

			kept := slices.Concat(got.Answer, got.Ns, got.Extra)
			if got.Truncated != missing || fmt.Sprint(kept) != fmt.Sprint(all[:len(kept)]) {
				t.Errorf("%d bytes: %v", size, &got)
			}
			if len(kept) < len(all) && size-len(b) > 64 {
				t.Errorf("%d of %d bytes are used", len(b), size)
			}
		}
	}
}

// mayContainNames reports whether rr's RDATA may contain names. Their compression pointers may refer to the removed
// part of the message, which is left to clients to detect.
func mayContainNames(rr mdns.RR) bool {
	switch rr.(type) {
	case *mdns.A, *mdns.AAAA, *mdns.TXT, *mdns.OPT, *mdns.RFC3597:
		return false
	}
	return true
}

// FuzzReplies delivers two arbitrary messages for one query. No answer to another question is returned or cached, and
// done is called at most once.
func FuzzReplies(f *testing.F) {
	for _, a := range seeds() {
		for _, b := range seeds() {
			f.Add(a, b)
		}
	}

	q := question("www.example.org.", mdns.TypeA)
	f.Fuzz(func(t *testing.T, a, b []byte) {
		fw := offlineForwarder(t)
		calls := 0
		fw.Resolve(q, func(reply []byte) {
			calls++
			if !bytes.Equal(reply[headerLen:headerLen+len(q.Name)], q.Name) {
				t.Errorf("told %x", reply)
			}
		})

		x := fw.timeline.flights[0].tries[0]
		var r reply
		for _, msg := range [][]byte{a, b} {
			if len(msg) > 1 {
				msg = bytes.Clone(msg)
				msg[0], msg[1] = byte(x.id>>8), byte(x.id)
			}
			fw.receiveReply(x.conn, msg, &r)
		}

		if calls > 1 {
			t.Errorf("%d answers", calls)
		}

		for i := range fw.cache.shards {
			for e := fw.cache.shards[i].oldest; e != nil; e = e.newer {
				if !bytes.Equal(e.body[headerLen:headerLen+len(q.Name)], q.Name) {
					t.Errorf("kept %x", e.body)
				}
			}
		}
	})
}
