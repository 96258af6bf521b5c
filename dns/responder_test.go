package dns

import (
	"bytes"
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts"
	mdns "github.com/miekg/dns"
)

func TestTruncation(t *testing.T) {
	z := newZone(t, ZoneConfig{})
	srv := serveZones(t, z)
	if err := z.Apply([]clusterparts.Service{headlessService(500)}); err != nil {
		t.Fatal(err)
	}

	const name = "db.shop.svc.cluster.local."
	for _, size := range []uint16{0, 100, 512, 1000, 1232, 4096, 65535} {
		q := new(mdns.Msg).SetQuestion(name, mdns.TypeA)
		limit := 512
		if size > 0 {
			q.SetEdns0(size, false)
			limit = min(max(int(size), 512), 1232)
		}

		q.Id = uint16(1000 + size)
		text, err := q.Pack()
		if err != nil {
			t.Fatal(err)
		}

		raw := rawUDP(t, srv, text)
		var m mdns.Msg
		if err := m.Unpack(raw); err != nil {
			t.Fatal(err)
		}

		if len(raw) > limit || !m.Truncated || len(m.Answer) < (limit-100)/16 {
			t.Errorf("size %d: %d bytes with %d answers, TC %v", size, len(raw), len(m.Answer), m.Truncated)
		}
	}

	q := new(mdns.Msg).SetQuestion(name, mdns.TypeA)
	if m := exchange(t, srv, "tcp", q); m.Truncated || len(m.Answer) != 500 {
		t.Errorf("TCP: %d answers, TC %v", len(m.Answer), m.Truncated)
	}

	q = new(mdns.Msg).SetQuestion("_peer._tcp."+name, mdns.TypeSRV)
	if m := exchange(t, srv, "tcp", q); len(m.Answer) != 500 || len(m.Extra) != 500 {
		t.Errorf("SRV over TCP: %d answers, %d additional", len(m.Answer), len(m.Extra))
	}

	first := map[string]bool{}
	for range 50 {
		if m := queryUDP(t, srv, name, "A"); len(m.Answer) > 0 {
			first[answerData(&mdns.Msg{Answer: m.Answer[:1]})[0]] = true
		}
	}

	if len(first) < 10 {
		t.Errorf("of 50 answers only %d different ones came first", len(first))
	}
}

// Unusual requests are answered as the RFCs require. CoreDNS 1.15 differs on NOTIFY, two OPT records and ANY.
func TestOddRequests(t *testing.T) {
	z := newZone(t, ZoneConfig{})
	if err := z.Apply([]clusterparts.Service{webService("10.0.0.1")}); err != nil {
		t.Fatal(err)
	}

	r := newTestResponder(z)
	question := func() *mdns.Msg { return new(mdns.Msg).SetQuestion("web.shop.svc.cluster.local.", mdns.TypeA) }
	for name, c := range map[string]struct {
		change func(*mdns.Msg)
		rcode  int
	}{
		"plain":            {func(*mdns.Msg) {}, mdns.RcodeSuccess},
		"NOTIFY":           {func(m *mdns.Msg) { m.Opcode = mdns.OpcodeNotify }, mdns.RcodeNotImplemented},
		"two questions":    {func(m *mdns.Msg) { m.Question = append(m.Question, m.Question[0]) }, mdns.RcodeFormatError},
		"no question":      {func(m *mdns.Msg) { m.Question = nil }, mdns.RcodeFormatError},
		"two OPTs":         {func(m *mdns.Msg) { m.SetEdns0(1232, false).SetEdns0(1232, false) }, mdns.RcodeFormatError},
		"EDNS version 1":   {func(m *mdns.Msg) { m.SetEdns0(1232, false); m.IsEdns0().SetVersion(1) }, mdns.RcodeBadVers},
		"class CH":         {func(m *mdns.Msg) { m.Question[0].Qclass = mdns.ClassCHAOS }, mdns.RcodeRefused},
		"AXFR":             {func(m *mdns.Msg) { m.Question[0].Qtype = mdns.TypeAXFR }, mdns.RcodeRefused},
		"ANY":              {func(m *mdns.Msg) { m.Question[0].Qtype = mdns.TypeANY }, mdns.RcodeSuccess},
		"an answer inside": {func(m *mdns.Msg) { m.Answer = []mdns.RR{z.addrRecord("x.", netip.MustParseAddr("10.0.0.1"))} }, mdns.RcodeFormatError},
	} {
		q := question()
		c.change(q)

		text, err := q.Pack()
		if err != nil {
			t.Fatal(err)
		}

		var m mdns.Msg
		if err := m.Unpack(r.reply(text, nil, client{})); err != nil {
			t.Fatal(err)
		}

		if m.Rcode != c.rcode || !m.Response || m.Id != q.Id || m.RecursionDesired != q.RecursionDesired {
			t.Errorf("%s: %v", name, &m)
		}
		if (m.IsEdns0() != nil) != (q.IsEdns0() != nil) {
			t.Errorf("%s: OPT in the answer: %v", name, m.IsEdns0())
		}
		if name == "ANY" && (len(m.Answer) != 1 || m.Answer[0].Header().Rrtype != mdns.TypeHINFO) {
			t.Errorf("ANY: %v", &m)
		}
	}

	text, err := question().Pack()
	if err != nil {
		t.Fatal(err)
	}

	response := bytes.Clone(text)
	response[2] |= 0x80
	for name, request := range map[string][]byte{"an answer": response, "short": text[:11], "empty": nil} {
		if out := r.reply(request, nil, client{}); out != nil {
			t.Errorf("%s was answered: %x", name, out)
		}
	}

	pointer := append(bytes.Clone(text[:headerLen]), 0xc0, 4, 0, 1, 0, 1)
	for name, request := range map[string][]byte{
		"a torn question": text[:len(text)-3],
		"a header":        text[:headerLen],
		"a pointer":       pointer,
	} {
		out := r.reply(request, nil, client{})
		if len(out) < headerLen || out[3]&0xf != mdns.RcodeFormatError || out[0] != text[0] {
			t.Errorf("%s: %x", name, out)
		}
	}
}
