package dns

import (
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	mdns "github.com/miekg/dns"
)

// FuzzReply checks that any reply is well-formed, matches its request and fits the size limit.
func FuzzReply(f *testing.F) {
	z, err := NewZone(ZoneConfig{Origin: "cluster.local."})
	if err != nil {
		f.Fatal(err)
	}

	if err := z.Apply([]clusterparts.Service{webService("10.0.0.1"), headlessService(100)}); err != nil {
		f.Fatal(err)
	}

	r := newTestResponder(z)
	for _, name := range []string{
		"web.shop.svc.cluster.local.", "db.shop.svc.cluster.local.", "_peer._tcp.db.shop.svc.cluster.local.", ".",
	} {
		for _, qtype := range []uint16{mdns.TypeA, mdns.TypeSRV, mdns.TypeANY} {
			q := new(mdns.Msg).SetQuestion(name, qtype)
			q.SetEdns0(4096, true)
			text, err := q.Pack()
			if err != nil {
				f.Fatal(err)
			}
			f.Add(text)
		}
	}

	f.Fuzz(func(t *testing.T, request []byte) {
		out := r.reply(request, nil, client{})
		if len(request) < headerLen || request[2]&0x80 != 0 {
			if out != nil {
				t.Fatalf("answered %x", request)
			}
			return
		}

		if len(out) < headerLen || len(out) > 1232 || out[0] != request[0] || out[1] != request[1] || out[2]&0x80 == 0 {
			t.Fatalf("%x answered with %x", request, out)
		}

		var m mdns.Msg
		if err := m.Unpack(out); err != nil {
			t.Fatalf("%x answered with %x: %v", request, out, err)
		}
	})
}

// FuzzLoad checks that a zone file is loaded completely or not at all, and never breaks the zone.
func FuzzLoad(f *testing.F) {
	f.Add("@ IN A 10.0.0.1\nwww IN CNAME @\n")
	f.Add("$TTL 5\n$ORIGIN x.corp.test.\na 10 IN TXT \"b\" ( c\n d )\n")
	f.Add("$GENERATE 1-3 h$ A 10.0.0.$\n")

	f.Fuzz(func(t *testing.T, file string) {
		if len(file) > 4096 || strings.Contains(file, "$GENERATE") && len(file) > 64 {
			return
		}

		z, err := NewZone(ZoneConfig{Origin: "corp.test."})
		if err != nil {
			t.Fatal(err)
		}

		if err := z.Load(strings.NewReader(file)); err != nil && (z.Stats().Static != 0 || z.Stats().Synced) {
			t.Fatalf("refused and yet taken: %v", err)
		}

		q, err := new(mdns.Msg).SetQuestion("www.corp.test.", mdns.TypeA).Pack()
		if err != nil {
			t.Fatal(err)
		}

		if out := newTestResponder(z).reply(q, nil, client{}); len(out) < headerLen {
			t.Fatalf("no answer: %x", out)
		}
	})
}
