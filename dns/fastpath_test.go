package dns

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	mdns "github.com/miekg/dns"
	"pgregory.net/rapid"
)

// checkPathsAgree fails if the fast and the slow path answer differently.
func checkPathsAgree(t interface{ Fatalf(string, ...any) }, r *testResponder, request []byte, c client) {
	fast, slow := r.reply(request, nil, c), []byte(nil)
	fastIsExternal := r.external
	if len(request) >= headerLen && request[2]&0x80 == 0 {
		slow = r.replySlow(&r.q, c)
	}
	if fastIsExternal != r.external {
		t.Fatalf("%x: only one path passes the answer to Config.Answered", request)
	}
	if string(fast) == string(slow) {
		return
	}

	var f, s mdns.Msg
	if err1, err2 := f.Unpack(fast), s.Unpack(slow); err1 != nil || err2 != nil {
		t.Fatalf("%x: fast path %x: %v, slow path %x: %v", request, fast, err1, slow, err2)
	}
	if limit := r.replyLimit(maxTCPMessage, c.tcp); len(fast) > limit {
		t.Fatalf("%x: %d bytes, at most %d", request, len(fast), limit)
	}

	if f.MsgHdr != s.MsgHdr || !slices.Equal(f.Question, s.Question) {
		t.Fatalf("fast path: %v\nslow path: %v", &f, &s)
	}

	// Truncated answers may contain different records. Additional records are all present or all absent, and the paths
	// may reach the limit a few bytes apart.
	if !f.Truncated && !slices.Equal(recordLines(f.Answer), recordLines(s.Answer)) ||
		f.Truncated && len(f.Answer) != len(s.Answer) ||
		!slices.Equal(recordLines(f.Ns), recordLines(s.Ns)) ||
		!slices.Equal(recordLines(f.Extra), recordLines(s.Extra)) &&
			max(len(fast), len(slow)) < r.replyLimit(minUDPSize, c.tcp)-100 {
		t.Fatalf("fast path: %v\nslow path: %v", &f, &s)
	}
}

// recordLines returns the records as sorted, lower-case text.
func recordLines(rrs []mdns.RR) []string {
	var all []string
	for _, rr := range rrs {
		all = append(all, strings.ToLower(rr.String()))
	}
	slices.Sort(all)
	return all
}

// Small pools of names and values, so that they collide often.
var (
	someNames  = rapid.SampledFrom([]string{"a", "b", "web", "10-0-0-1"})
	someHosts  = rapid.SampledFrom([]string{"", "", "h0", "h1", "H1", "10-0-0-1", "10-0-0-2", "fd00--1", "no_label"})
	someZones  = rapid.SampledFrom([]string{"", "z1", "Z2.example"})
	somePorts  = rapid.SampledFrom([]string{"", "http", "SQL"})
	someProtos = rapid.SampledFrom([]clusterparts.Protocol{"", clusterparts.TCP, clusterparts.UDP, clusterparts.SCTP})
)

func someAddr(t *rapid.T) netip.Addr {
	n := byte(rapid.IntRange(0, 12).Draw(t, "address"))
	if rapid.Bool().Draw(t, "ipv6") {
		return netip.AddrFrom16([16]byte{0: 0xfd, 7: n / 5, 15: n})
	}
	return netip.AddrFrom4([4]byte{10, 0, n / 5, n})
}

func someService(t *rapid.T) clusterparts.Service {
	s := clusterparts.Service{
		Namespace: someNames.Draw(t, "namespace"),
		Name:      someNames.Draw(t, "name"),
		Headless:  rapid.Bool().Draw(t, "headless"),
		Distribution: rapid.SampledFrom([]clusterparts.Distribution{
			"", clusterparts.PreferSameZone,
		}).Draw(t, "distribution"),
	}
	if rapid.IntRange(0, 9).Draw(t, "external") == 0 {
		s.ExternalName = rapid.SampledFrom([]string{
			"www.example.com", "web.a.svc.cluster.local", "a.a.svc.cluster.local",
		}).Draw(t, "alias")
	}

	if !s.Headless {
		s.VIPs = rapid.SliceOfNDistinct(rapid.Custom(someAddr), 0, 2, rapid.ID).Draw(t, "VIPs")
		for range rapid.IntRange(0, 2).Draw(t, "ports") {
			s.Ports = append(s.Ports, clusterparts.ServicePort{
				Name:     somePorts.Draw(t, "port"),
				Protocol: someProtos.Draw(t, "protocol"),
				Port:     80,
			})
		}
	}

	for range rapid.IntRange(0, 3).Draw(t, "slices") {
		sl := new(clusterparts.EndpointSlice)
		for range rapid.IntRange(0, 2).Draw(t, "ports") {
			sl.Ports = append(sl.Ports, clusterparts.EndpointPort{
				Name:     somePorts.Draw(t, "port"),
				Protocol: someProtos.Draw(t, "protocol"),
				Port:     uint16(rapid.IntRange(1, 2).Draw(t, "number")),
			})
		}

		for range rapid.IntRange(0, 5).Draw(t, "endpoints") {
			sl.Endpoints = append(sl.Endpoints, clusterparts.Endpoint{
				Addr:     someAddr(t),
				Hostname: someHosts.Draw(t, "host"),
				Zone:     someZones.Draw(t, "zone"),
				Ready:    rapid.IntRange(0, 4).Draw(t, "ready") > 0,
			})
		}

		s.Slices = append(s.Slices, sl)
	}

	return s
}

// someZone draws a zone with all kinds of records and applies random changes to it.
func someZone(t *rapid.T) *Zone {
	z, err := NewZone(ZoneConfig{
		Origin:      "cluster.local",
		Reverse:     []netip.Prefix{netip.MustParsePrefix("10.0.0.0/16"), netip.MustParsePrefix("fd00::/16")},
		IgnoreEmpty: rapid.Bool().Draw(t, "ignore empty"),
		NodeZone:    someZones.Draw(t, "node zone"),
		Pods:        rapid.SampledFrom([]PodNames{PodsOff, PodsVerified, PodsInsecure}).Draw(t, "pods"),
	})
	if err != nil {
		t.Fatal(err)
	}

	for range rapid.IntRange(0, 12).Draw(t, "changes") {
		switch name := someNames.Draw(t, "name"); rapid.IntRange(0, 9).Draw(t, "change") {
		case 0:
			err = z.DeleteService(someNames.Draw(t, "namespace") + "/" + name)
		case 1:
			err = z.SetNamespace(clusterparts.Namespace{Name: name})
		case 2:
			err = z.SetPod(clusterparts.Pod{
				Namespace: name,
				Name:      someNames.Draw(t, "pod"),
				Addrs:     []netip.Addr{someAddr(t)},
			})
		case 3:
			err = z.Set(rapid.SampledFrom([]string{
				"web.a.svc", "x.web.b.svc", "*", "*.a.svc", "www", "9.0.0.10.in-addr.arpa.",
			}).Draw(t, "static"),
				Record{Type: "A", Data: "192.0.2.1"})
		case 4:
			err = z.Sync(1)
		default:
			err = z.SetService(someService(t))
		}

		if err != nil {
			t.Fatal(err)
		}
	}

	return z
}

// someQuestion draws a name that exists or nearly does.
func someQuestion(t *rapid.T) string {
	label := rapid.SampledFrom([]string{
		"a", "b", "web", "WEB", "h0", "h1", "10-0-0-1", "10-0-0-7", "fd00--1", "_http", "_sql", "_tcp", "_udp",
		"svc", "pod",
		"_zone", "pin", "prefer", "z1", "z2", "example", "dns-version", "ns", "dns", "*", "x y",
	})

	switch rapid.IntRange(0, 9).Draw(t, "kind") {
	case 0:
		name, err := mdns.ReverseAddr(someAddr(t).String())
		if err != nil {
			t.Fatal(err)
		}
		labels := mdns.SplitDomainName(name)
		return mdns.Fqdn(strings.Join(labels[rapid.SampledFrom([]int{0, 0, 0, 1, 2}).Draw(t, "cut"):], "."))
	case 1:
		return strings.Join(append(rapid.SliceOfN(label, 0, 5).Draw(t, "labels"), "Cluster.local."), ".")
	case 2:
		return rapid.SampledFrom([]string{
			".", "local.", "example.com.", "10.in-addr.arpa.", "0.10.in-addr.arpa.",
		}).Draw(t, "name")
	}

	labels := rapid.SliceOfN(label, 0, 2).Draw(t, "labels")
	return strings.Join(append(labels, someNames.Draw(t, "name"), someNames.Draw(t, "namespace"), "svc.cluster.local."),
		".")
}

func someRequest(t *rapid.T) []byte {
	types := []uint16{
		mdns.TypeA, mdns.TypeAAAA, mdns.TypeSRV, mdns.TypePTR, mdns.TypeTXT, mdns.TypeSOA, mdns.TypeNS, mdns.TypeCNAME,
		mdns.TypeANY, mdns.TypeHTTPS,
	}

	q := new(mdns.Msg).SetQuestion(someQuestion(t), rapid.SampledFrom(types).Draw(t, "type"))
	q.CheckingDisabled = rapid.Bool().Draw(t, "CD")
	if rapid.Bool().Draw(t, "EDNS") {
		q.SetEdns0(rapid.SampledFrom([]uint16{0, 512, 600, 4096}).Draw(t, "size"), rapid.Bool().Draw(t, "DO"))
		if rapid.Bool().Draw(t, "option") {
			q.IsEdns0().Option = []mdns.EDNS0{&mdns.EDNS0_LOCAL{Code: 65001, Data: []byte{1}}}
		}
	}

	text, err := q.Pack()
	if err != nil {
		t.Fatal(err)
	}

	return text
}

// The fast and the slow path agree for random zones and queries.
func TestFastPathMatchesSlowPath(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		r := newTestResponder(someZone(t))
		views := []*View{nil, {}, {Namespaces: map[string]bool{"a": true, "web": true}}}
		for range 20 {
			checkPathsAgree(t, r, someRequest(t), client{
				view: rapid.SampledFrom(views).Draw(t, "view"),
				tcp:  rapid.Bool().Draw(t, "TCP"),
			})
		}
	})
}

// someRecords draws the static records of a name: addresses, at times too many for a datagram, or an alias.
func someRecords(t *rapid.T) (records []Record) {
	if rapid.IntRange(0, 5).Draw(t, "alias") == 0 {
		return []Record{{Type: "CNAME", Data: rapid.SampledFrom([]string{"a", "example.com."}).Draw(t, "target")}}
	}

	for _, family := range [][2]string{{"A", "192.0.2.%d"}, {"AAAA", "2001:db8::%d"}, {"TXT", "%d"}} {
		ttl := rapid.SampledFrom([]time.Duration{0, ZeroTTL, time.Minute}).Draw(t, "TTL")
		for i := range rapid.SampledFrom([]int{0, 0, 1, 3, 100}).Draw(t, "records") {
			records = append(records, Record{Type: family[0], TTL: ttl, Data: fmt.Sprintf(family[1], i)})
		}
	}

	return records
}

func TestFastPathMatchesSlowPathForStaticRecords(t *testing.T) {
	owners := rapid.SampledFrom([]string{
		"cluster.local.", "a.cluster.local.", "b.A.cluster.local.", "*.a.cluster.local.", "svc.cluster.local.",
		"web.a.svc.cluster.local.", "web.b.svc.cluster.local.", "x.b.pod.cluster.local.", "ns.dns.cluster.local.",
		"9.0.0.10.in-addr.arpa.",
	})

	rapid.Check(t, func(t *rapid.T) {
		z := someZone(t)
		for range rapid.IntRange(1, 8).Draw(t, "changes") {
			if err := z.Set(owners.Draw(t, "owner"), someRecords(t)...); err != nil {
				t.Fatal(err)
			}
		}

		r := newTestResponder(z)
		r.recursion = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
		for range 20 {
			qtype := rapid.SampledFrom([]uint16{typeA, typeAAAA, mdns.TypeTXT}).Draw(t, "type")
			q := new(mdns.Msg).SetQuestion(owners.Draw(t, "name"), qtype)
			if rapid.Bool().Draw(t, "EDNS") {
				q.SetEdns0(1232, false)
			}

			request, err := q.Pack()
			if err != nil {
				t.Fatal(err)
			}

			checkPathsAgree(t, r, request, client{
				addr: someAddr(t),
				view: rapid.SampledFrom([]*View{nil, {Namespaces: map[string]bool{"a": true}}}).Draw(t, "view"),
				tcp:  rapid.Bool().Draw(t, "TCP"),
			})
		}
	})
}

// FuzzFastPath compares the two paths for arbitrary requests.
func FuzzFastPath(f *testing.F) {
	z := newZone(f, ZoneConfig{Reverse: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}})
	fits := headlessService(20) // its SRV records fit in a datagram, but their addresses do not all fit
	fits.Name = "fits"

	err := z.Apply([]clusterparts.Service{webService("10.0.0.1", "fd00::1"), headlessService(100), fits})
	if err != nil {
		f.Fatal(err)
	}

	r := newTestResponder(z)
	for _, name := range []string{
		"WEB.shop.svc.cluster.local.", "db.shop.svc.cluster.local.", "db-7.db.shop.svc.cluster.local.",
		"x.cluster.local.",
		"_peer._tcp.db.shop.svc.cluster.local.", "_peer._tcp.fits.shop.svc.cluster.local.",
		"_http._tcp.web.shop.svc.cluster.local.",
		"1.0.0.10.in-addr.arpa.", ".",
	} {
		for _, qtype := range []uint16{mdns.TypeA, mdns.TypeAAAA, mdns.TypeSRV, mdns.TypePTR} {
			text, err := new(mdns.Msg).SetQuestion(name, qtype).SetEdns0(1232, true).Pack()
			if err != nil {
				f.Fatal(err)
			}
			f.Add(bytes.Clone(text), true)
			f.Add(bytes.Clone(text), false)
			binary.BigEndian.PutUint16(text[10:], 0)
			f.Add(text[:len(text)-optLen], false)
		}
	}

	f.Fuzz(func(t *testing.T, request []byte, tcp bool) { checkPathsAgree(t, r, request, client{tcp: tcp}) })
}

func TestFastPathAllocatesNothing(t *testing.T) {
	z := newZone(t, ZoneConfig{
		Reverse: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("fd00::/8")},
	})
	if err := z.Apply([]clusterparts.Service{webService("10.0.0.1", "fd00::1"), headlessService(100)}); err != nil {
		t.Fatal(err)
	}

	mustSucceed(t, z.Set("both", Record{Type: "A", Data: "192.0.2.1"}, Record{Type: "AAAA", Data: "2001:db8::1"}))
	mustSucceed(t, z.Set("old", Record{Type: "A", Data: "192.0.2.2"}, Record{Type: "TXT", Data: "x"}))

	r, out := newTestResponder(z), make([]byte, 1232+maxRecordLen)
	for _, c := range []struct {
		name  string
		qtype uint16
	}{
		{"web.shop.svc.cluster.local.", mdns.TypeA},
		{"web.shop.svc.cluster.local.", mdns.TypeAAAA},
		{"web.shop.svc.cluster.local.", mdns.TypeTXT},
		{"db.shop.svc.cluster.local.", mdns.TypeA},
		{"db-7.db.shop.svc.cluster.local.", mdns.TypeA},
		{"10-9-9-9.db.shop.svc.cluster.local.", mdns.TypeA},
		{"_http._tcp.web.shop.svc.cluster.local.", mdns.TypeSRV},
		{"_peer._tcp.db.shop.svc.cluster.local.", mdns.TypeSRV},
		{"no.shop.svc.cluster.local.", mdns.TypeA},
		{"www.example.com.shop.svc.cluster.local.", mdns.TypeA},
		{"www.cluster.local.", mdns.TypeA},
		{"both.cluster.local.", mdns.TypeA},
		{"both.cluster.local.", mdns.TypeAAAA},
		{"old.cluster.local.", mdns.TypeA},
		{"old.cluster.local.", mdns.TypeAAAA},
		{"shop.svc.cluster.local.", mdns.TypeA},
		{"1.0.0.10.in-addr.arpa.", mdns.TypePTR},
		{"7.0.1.10.in-addr.arpa.", mdns.TypePTR},
		{"9.9.9.10.in-addr.arpa.", mdns.TypePTR},
		{"1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.d.f.ip6.arpa.", mdns.TypePTR},
	} {
		request, err := new(mdns.Msg).SetQuestion(c.name, c.qtype).SetEdns0(1232, false).Pack()
		if err != nil {
			t.Fatal(err)
		}
		if n := testing.AllocsPerRun(100, func() { r.reply(request, out, client{}) }); n > 0 {
			t.Errorf("%s %s: %v allocations", c.name, mdns.TypeToString[c.qtype], n)
		}
	}
}

func BenchmarkReply(b *testing.B) {
	z := newZone(b, ZoneConfig{})
	var all []clusterparts.Service
	for i := range 10000 {
		s := webService(fmt.Sprintf("10.96.%d.%d", i/256, i%256))
		s.Name = fmt.Sprint("s", i)
		all = append(all, s)
	}

	if err := z.Apply(all); err != nil {
		b.Fatal(err)
	}

	r, out := newTestResponder(z), make([]byte, 1232+maxRecordLen)
	for name, c := range map[string]struct {
		form  string
		qtype uint16
	}{
		"A":        {"s%d.shop.svc.cluster.local.", mdns.TypeA},
		"SRV":      {"_http._tcp.s%d.shop.svc.cluster.local.", mdns.TypeSRV},
		"NXDOMAIN": {"n%d.shop.svc.cluster.local.", mdns.TypeA},
	} {
		var requests [][]byte
		for i := range 10000 {
			text, err := new(mdns.Msg).SetQuestion(fmt.Sprintf(c.form, i), c.qtype).SetEdns0(1232, false).Pack()
			if err != nil {
				b.Fatal(err)
			}
			requests = append(requests, text)
		}

		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				r.reply(requests[i*7919%len(requests)], out, client{})
			}
		})
	}
}
