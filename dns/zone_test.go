package dns

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	mdns "github.com/miekg/dns"
	"pgregory.net/rapid"
)

// queryZone asks a zone and returns the rcode and the data of the answers, sorted.
func queryZone(t interface{ Fatal(...any) }, z *Zone, name, qtype string) string {
	text, err := new(mdns.Msg).SetQuestion(name, mdns.StringToType[qtype]).Pack()
	if err != nil {
		t.Fatal(err)
	}
	var m mdns.Msg
	if err := m.Unpack(newTestResponder(z).reply(text, nil, client{tcp: true})); err != nil {
		t.Fatal(err)
	}
	return strings.Join(append([]string{mdns.RcodeToString[m.Rcode]}, answerData(&m)...), " ")
}

// The options that correspond to CoreDNS' kubernetes plugin.
func TestOptions(t *testing.T) {
	endpoint := func(addr, host, pod, zone string) clusterparts.Endpoint {
		return clusterparts.Endpoint{Addr: netip.MustParseAddr(addr), Hostname: host, Pod: pod, Zone: zone, Ready: true}
	}

	ports := []clusterparts.EndpointPort{{Name: "sql", Port: 5432}}
	db := clusterparts.Service{
		Namespace:    "shop",
		Name:         "db",
		Headless:     true,
		Distribution: clusterparts.PreferSameZone,
		Slices: []*clusterparts.EndpointSlice{{
			Ports: ports,
			Endpoints: []clusterparts.Endpoint{
				endpoint("10.1.0.1", "", "db-x1", "west-a"),
				endpoint("10.1.0.2", "two", "db-x2", "West-b"),
				endpoint("10.1.0.3", "", "", ""),
			},
		}},
	}

	served := webService("10.0.0.1")
	served.Name = "served"
	served.Slices = []*clusterparts.EndpointSlice{
		{Endpoints: []clusterparts.Endpoint{endpoint("10.1.0.1", "", "", "")}},
	}
	bank := webService("10.0.0.9")
	bank.Namespace = "bank"
	pod := clusterparts.Pod{
		Namespace: "shop",
		Name:      "db-x1",
		Addrs:     []netip.Addr{netip.MustParseAddr("10.1.0.1"), netip.MustParseAddr("fd00::1")},
	}

	gone := clusterparts.Pod{
		Namespace:   "shop",
		Name:        "old",
		Addrs:       []netip.Addr{netip.MustParseAddr("10.1.0.7")},
		Terminating: true,
	}

	const all = "NOERROR 10.1.0.1 10.1.0.2 10.1.0.3"
	for name, c := range map[string]struct {
		cfg  ZoneConfig
		want map[string]string // by name and type
	}{
		"defaults": {ZoneConfig{}, map[string]string{
			"web.shop.svc A":                    "NOERROR 10.0.0.1",
			"served.shop.svc A":                 "NOERROR 10.0.0.1",
			"web.bank.svc A":                    "NOERROR 10.0.0.9",
			"db.shop.svc A":                     all,
			"10-1-0-1.shop.pod A":               "NXDOMAIN",
			"empty.svc A":                       "NOERROR",
			"10-1-0-1.db.shop.svc A":            "NOERROR 10.1.0.1",
			"two.db.shop.svc A":                 "NOERROR 10.1.0.2",
			"10-1-0-2.db.shop.svc A":            "NXDOMAIN",
			"db-x1.db.shop.svc A":               "NXDOMAIN",
			"10-1-0-1.served.shop.svc A":        "NOERROR 10.1.0.1",
			"west-a.pin._zone.db.shop.svc A":    "NOERROR 10.1.0.1",
			"west-b.pin._zone.db.shop.svc A":    "NOERROR 10.1.0.2",
			"east.pin._zone.db.shop.svc A":      "NOERROR",
			"west-a.prefer._zone.db.shop.svc A": "NOERROR 10.1.0.1",
			"east.prefer._zone.db.shop.svc A":   all,
			"east.other._zone.db.shop.svc A":    "NXDOMAIN",
			"west-b.pin._zone.db.shop.svc SRV":  "NOERROR 0 100 5432 two.db.shop.svc.cluster.local.",
			"west-a.pin._zone.db.shop.svc TXT":  "NOERROR",
			"web.shop.svc SRV":                  "NOERROR 0 100 80 web.shop.svc.cluster.local.",
			"db.shop.svc SRV": "NOERROR 0 33 5432 10-1-0-1.db.shop.svc.cluster.local. " +
				"0 33 5432 10-1-0-3.db.shop.svc.cluster.local. 0 33 5432 two.db.shop.svc.cluster.local.",
			"pod A":                           "NOERROR",
			"shop.pod A":                      "NXDOMAIN",
			"pin._zone.db.shop.svc A":         "NOERROR",
			"_zone.db.shop.svc A":             "NOERROR",
			"west-a.pin._zone.web.shop.svc A": "NXDOMAIN",
		}},
		"verified pods": {ZoneConfig{Pods: PodsVerified}, map[string]string{
			"10-1-0-1.shop.pod A":    "NOERROR 10.1.0.1",
			"fd00--1.shop.pod AAAA":  "NOERROR fd00::1",
			"10-1-0-1.shop.pod AAAA": "NOERROR",
			"10-1-0-1.bank.pod A":    "NXDOMAIN",
			"10-1-0-2.shop.pod A":    "NXDOMAIN",
			"10-1-0-7.shop.pod A":    "NXDOMAIN",
			"shop.pod A":             "NOERROR",
			"pod A":                  "NOERROR",
			"none.pod A":             "NXDOMAIN",
		}},
		"insecure pods": {ZoneConfig{Pods: PodsInsecure}, map[string]string{
			"192-0-2-1.shop.pod A":      "NOERROR 192.0.2.1",
			"192-0-2-1.empty.pod A":     "NOERROR 192.0.2.1",
			"192-0-2-1.none.pod A":      "NXDOMAIN",
			"web.shop.pod A":            "NXDOMAIN",
			"2001-db8--1.shop.pod AAAA": "NOERROR 2001:db8::1",
			"1.192-0-2-1.shop.pod A":    "NXDOMAIN",
		}},
		"namespaces": {ZoneConfig{Namespaces: []string{"shop"}, Pods: PodsInsecure}, map[string]string{
			"web.shop.svc A":       "NOERROR 10.0.0.1",
			"web.bank.svc A":       "NXDOMAIN",
			"bank.svc A":           "NXDOMAIN",
			"empty.svc A":          "NXDOMAIN",
			"192-0-2-1.bank.pod A": "NXDOMAIN",
		}},
		"ignore empty": {ZoneConfig{IgnoreEmpty: true}, map[string]string{
			"web.shop.svc A":              "NXDOMAIN",
			"served.shop.svc A":           "NOERROR 10.0.0.1",
			"_http._tcp.web.shop.svc SRV": "NXDOMAIN",
			"db.shop.svc A":               all,
			"out.shop.svc CNAME":          "NOERROR www.example.com.",
		}},
		"pod names": {ZoneConfig{EndpointPodNames: true}, map[string]string{
			"db-x1.db.shop.svc A":    "NOERROR 10.1.0.1",
			"two.db.shop.svc A":      "NOERROR 10.1.0.2",
			"db-x2.db.shop.svc A":    "NXDOMAIN",
			"10-1-0-3.db.shop.svc A": "NOERROR 10.1.0.3",
		}},
		"node zone": {ZoneConfig{NodeZone: "west-a"}, map[string]string{
			"db.shop.svc A":                  "NOERROR 10.1.0.1",
			"two.db.shop.svc A":              "NOERROR 10.1.0.2",
			"west-b.pin._zone.db.shop.svc A": "NOERROR 10.1.0.2",
		}},
		"node zone without endpoints": {ZoneConfig{NodeZone: "east"}, map[string]string{"db.shop.svc A": all}},
	} {
		z := newZone(t, c.cfg)
		out := clusterparts.Service{Namespace: "shop", Name: "out", ExternalName: "www.example.com"}
		if err := z.Apply([]clusterparts.Service{webService("10.0.0.1"), served, bank, db, out}); err != nil {
			t.Fatal(err)
		}

		for _, p := range []clusterparts.Pod{pod, gone} {
			if err := z.SetPod(p); err != nil {
				t.Fatal(err)
			}
		}

		if err := z.SetNamespace(clusterparts.Namespace{Name: "empty"}); err != nil {
			t.Fatal(err)
		}

		for question, want := range c.want {
			q, qtype, _ := strings.Cut(question, " ")
			if got := queryZone(t, z, q+".cluster.local.", qtype); got != want {
				t.Errorf("%s: %s: %s, want %s", name, question, got, want)
			}
		}
	}
}

// The prefix of kubeadm's default service CIDR does not end on a label boundary.
func TestReverseOfAnyLength(t *testing.T) {
	z := newZone(t, ZoneConfig{
		Reverse: []netip.Prefix{netip.MustParsePrefix("10.96.0.0/12"), netip.MustParsePrefix("fd00::/18")},
	})

	err := z.Apply([]clusterparts.Service{webService("10.96.0.1", "10.111.255.255", "10.112.0.1", "fd00:3fff::1")})
	if err != nil {
		t.Fatal(err)
	}

	if got := z.Origins(); len(got) != 1+16+4 || !slices.Contains(got, "111.10.in-addr.arpa.") ||
		!slices.Contains(got, "3.0.0.d.f.ip6.arpa.") {
		t.Errorf("%q", got)
	}

	srv := serveZones(t, z)
	for addr, want := range map[string]string{
		"10.96.0.1":      webName,
		"10.111.255.255": webName,
		"10.112.0.1":     "",
		"10.97.0.1":      "",
		"fd00:3fff::1":   webName,
	} {
		name, err := mdns.ReverseAddr(addr)
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(answerData(queryUDP(t, srv, name, "PTR")), " "); got != want {
			t.Errorf("%s: %q", addr, got)
		}
	}
}

// A query for a large service visits no more endpoints than fit in the reply, and different queries return different
// endpoints.
func TestLargeServices(t *testing.T) {
	const n = 2000
	sl := &clusterparts.EndpointSlice{Ports: []clusterparts.EndpointPort{{Name: "sql", Port: 5432}}}
	for i := range n {
		sl.Endpoints = append(sl.Endpoints, clusterparts.Endpoint{
			Addr:     netip.AddrFrom4([4]byte{10, 1, byte(i >> 8), byte(i)}),
			Hostname: fmt.Sprintf("db-%d", i),
			Zone:     "a",
			Ready:    true,
		})
	}

	z := newZone(t, ZoneConfig{})
	err := z.Apply([]clusterparts.Service{
		{Namespace: "shop", Name: "db", Headless: true, Slices: []*clusterparts.EndpointSlice{sl}},
	})
	if err != nil {
		t.Fatal(err)
	}

	r := newTestResponder(z)
	for question, fits := range map[string]int{
		"db.shop.svc SRV":              10,
		"a.pin._zone.db.shop.svc SRV":  10,
		"a.prefer._zone.db.shop.svc A": 50,
	} {
		name, qtype, _ := strings.Cut(question, " ")
		q := new(mdns.Msg).SetQuestion(name+".cluster.local.", mdns.StringToType[qtype]).SetEdns0(1232, false)
		seen := map[string]bool{}
		ask := func() {
			text, err := q.Pack()
			if err != nil {
				t.Fatal(err)
			}

			var m mdns.Msg
			if err := m.Unpack(r.reply(text, nil, client{})); err != nil || !m.Truncated || len(m.Answer) < fits {
				t.Fatalf("%s: %v %v", question, err, &m)
			}

			for _, d := range answerData(&m) {
				seen[d] = true
			}
		}

		if allocs := testing.AllocsPerRun(3, ask); allocs > n {
			t.Errorf("%s: %.0f allocations", question, allocs)
		}

		for q.Id = 0; q.Id < n; q.Id += 10 {
			ask()
		}

		if len(seen) < n*9/10 {
			t.Errorf("%s: only %d of %d have a turn", question, len(seen), n)
		}
	}
}

// Pods are added and deleted, and some share an address.
func TestPodsComeAndGo(t *testing.T) {
	z := newZone(t, ZoneConfig{Pods: PodsVerified})
	pod := func(name string, addrs ...string) clusterparts.Pod {
		p := clusterparts.Pod{Namespace: "shop", Name: name}
		for _, a := range addrs {
			p.Addrs = append(p.Addrs, netip.MustParseAddr(a))
		}
		return p
	}

	check := func(want ...string) {
		t.Helper()
		for i, addr := range []string{"10-0-0-1", "10-0-0-2"} {
			if got := queryZone(t, z, addr+".shop.pod.cluster.local.", "A"); got != want[i] {
				t.Errorf("%s: %s, want %s", addr, got, want[i])
			}
		}
	}

	set := func(p clusterparts.Pod) {
		t.Helper()
		if err := z.SetPod(p); err != nil {
			t.Fatal(err)
		}
	}

	z.Sync(0)
	set(pod("a", "10.0.0.1"))
	set(pod("b", "10.0.0.1"))
	check("NOERROR 10.0.0.1", "NXDOMAIN")
	set(pod("a", "10.0.0.2"))
	check("NOERROR 10.0.0.1", "NOERROR 10.0.0.2")
	z.DeletePod("shop/b")
	z.DeletePod("shop/b")
	check("NXDOMAIN", "NOERROR 10.0.0.2")
	finished := pod("a", "10.0.0.2")
	finished.Finished = true
	set(finished)
	check("NXDOMAIN", "NXDOMAIN")
	if z.pods.Len() != 0 || z.namespaces.Len() != 0 || z.Stats().Pods != 0 {
		t.Errorf("left: %d %d", z.pods.Len(), z.namespaces.Len())
	}
}

// zoneModel derives the records from the services by the specification.
type zoneModel map[string]clusterparts.Service

// endpoints returns a service's ready addresses, with their names relative to the service.
func (m zoneModel) endpoints(s clusterparts.Service) map[netip.Addr]string {
	all := map[netip.Addr]string{}
	for _, sl := range s.Slices {
		for _, e := range sl.Endpoints {
			if !e.Ready || all[e.Addr] != "" {
				continue
			}

			all[e.Addr] = strings.ToLower(e.Hostname)
			_, err := netip.ParseAddr(strings.ReplaceAll(e.Hostname, "-", "."))
			if e.Hostname == "" || err == nil || e.Hostname == "fd00--1" || e.Hostname == "no_label" {
				all[e.Addr] = strings.NewReplacer(".", "-", ":", "-").Replace(e.Addr.String())
				if strings.HasSuffix(all[e.Addr], "-") {
					all[e.Addr] += "0"
				}
			}
		}
	}

	return all
}

// names returns the RDATA of all services by name and type. No service may be an alias.
func (m zoneModel) names() map[string][]string {
	all := map[string][]string{}
	add := func(name, qtype, data string) {
		if k := name + " " + qtype; !slices.Contains(all[k], data) {
			all[k] = append(all[k], data)
		}
	}

	addr := func(name string, a netip.Addr, owner string) {
		qtype := "A"
		if a.Is6() {
			qtype = "AAAA"
		}
		add(name, qtype, a.String())
		if reverse, err := mdns.ReverseAddr(a.String()); err == nil && owner != "" {
			add(reverse, "PTR", owner)
		}
	}

	for _, s := range m {
		self := s.Name + "." + s.Namespace + ".svc.cluster.local."
		endpoints := m.endpoints(s)
		if s.Headless && len(endpoints) == 0 {
			continue
		}

		for a, host := range endpoints {
			owner := host + "." + self
			if slices.Contains(s.VIPs, a) {
				owner = "" // the PTR record belongs to the service
			}
			addr(host+"."+self, a, owner)
			if s.Headless {
				addr(self, a, owner)
			}
		}

		for _, a := range s.VIPs {
			addr(self, a, self)
		}
	}

	return all
}

// copyOf builds a zone from all records of z, as a secondary server would.
func copyOf(t interface{ Fatal(...any) }, z *Zone) *Zone {
	second, err := NewZone(ZoneConfig{Origin: z.origin, Reverse: z.prefixes})
	seen := map[string]bool{}
	for name, records := range z.All() {
		records = slices.DeleteFunc(records, func(r Record) bool { return r.Type == "SOA" || r.Type == "NS" })
		if seen[name] {
			t.Fatal(name, " comes twice")
		}
		seen[name] = true
		err = errors.Join(err, second.Set(name, records...))
	}

	if err = errors.Join(err, second.Sync(0)); err != nil {
		t.Fatal(err)
	}

	return second
}

// All yields every kind of name.
func TestAll(t *testing.T) {
	z := newZone(t, ZoneConfig{Pods: PodsVerified, Reverse: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}})
	gone := headlessService(0)

	gone.Name = "gone"
	if err := errors.Join(
		z.Apply([]clusterparts.Service{
			webService("10.0.0.1", "fd00::1"),
			headlessService(3),
			gone,
			{Namespace: "shop", Name: "away", ExternalName: "www.example.com"},
		}),
		z.SetPod(clusterparts.Pod{Namespace: "shop", Name: "a", Addrs: []netip.Addr{netip.MustParseAddr("10.2.0.1")}}),
		z.Set("@", Record{Type: "MX", Data: "10 mail"}), z.Set("*", Record{
			Type: "TXT",
			TTL:  time.Minute,
			Data: `"a b"`,
		}), z.Set("web.shop.svc", Record{Type: "A", Data: "10.0.0.9"}),
	); err != nil {
		t.Fatal(err)
	}

	second := copyOf(t, z)
	for _, question := range []string{
		"web.shop.svc A", "web.shop.svc AAAA", "_http._tcp.web.shop.svc SRV", "db.shop.svc A", "db-1.db.shop.svc A",
		"_peer._tcp.db.shop.svc SRV", "gone.shop.svc TXT",
		"away.shop.svc CNAME", "away.shop.svc A", "10-2-0-1.shop.pod A", "dns-version TXT", "any TXT",
	} {
		name, qtype, _ := strings.Cut(question, " ")
		a, b := queryZone(t, z, name+".cluster.local.", qtype), queryZone(t, second, name+".cluster.local.", qtype)
		if a != b {
			t.Errorf("%s: %s, from another zone %s", question, a, b)
		}
	}

	for _, question := range []string{"cluster.local. MX", "1.0.0.10.in-addr.arpa. PTR", "2.0.1.10.in-addr.arpa. PTR"} {
		name, qtype, _ := strings.Cut(question, " ")
		if a, b := queryZone(t, z, name, qtype), queryZone(t, second, name, qtype); a != b {
			t.Errorf("%s: %s, from another zone %s", question, a, b)
		}
	}

	for name, records := range z.All() {
		if name == "cluster.local." && (len(records) != 3 || records[1].Type != "SOA" && records[0].Type != "SOA") {
			t.Errorf("%s: %v", name, records)
		}
		break
	}
}

// Ports with the same number, such as DNS over UDP and TCP, produce one SRV record at the service's name.
func TestPortsOfOneNumber(t *testing.T) {
	s := webService("10.0.0.1")
	s.Ports = []clusterparts.ServicePort{
		{Name: "dns", Protocol: clusterparts.UDP, Port: 53},
		{Name: "dns-tcp", Port: 53},
		{Name: "metrics", Port: 9153},
	}

	z := newZone(t, ZoneConfig{})
	if err := z.SetService(s); err != nil {
		t.Fatal(err)
	}
	if got := queryZone(t, z, webName, "SRV"); got != "NOERROR 0 50 53 "+webName+" 0 50 9153 "+webName {
		t.Error(got)
	}
}

// After any sequence of changes, the address and PTR records match the current services.
func TestZoneAgainstModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		z, err := NewZone(ZoneConfig{
			Origin:  "cluster.local",
			Reverse: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("fd00::/8")},
		})
		if err != nil {
			t.Fatal(err)
		}

		m, names := zoneModel{}, map[string]bool{}
		for range rapid.IntRange(1, 10).Draw(t, "changes") {
			s := someService(t)
			s.ExternalName = ""
			if rapid.IntRange(0, 3).Draw(t, "delete") == 0 {
				delete(m, s.Key())
				err = z.DeleteService(s.Key())
			} else {
				m[s.Key()] = s
				err = z.SetService(s)
			}

			if err != nil {
				t.Fatal(err)
			}

			for name := range m.names() {
				names[name] = true
			}
		}

		if rapid.Bool().Draw(t, "apply") {
			err = z.Apply(slices.Collect(maps.Values(m)))
		} else {
			err = z.Sync(0)
		}

		if err != nil {
			t.Fatal(err)
		}

		copied := copyOf(t, z)
		want := m.names()
		for question := range names {
			name, qtype, _ := strings.Cut(question, " ")
			slices.Sort(want[question])
			got := strings.Fields(queryZone(t, z, name, qtype))[1:]
			if !slices.Equal(got, want[question]) {
				t.Fatalf("%s: %v, want %v", question, got, want[question])
			}
			if second := strings.Fields(queryZone(t, copied, name, qtype))[1:]; !slices.Equal(second, got) {
				t.Fatalf("%s: %v, from another zone that has all its records %v", question, got, second)
			}
		}
	})
}

// An endpoint whose hostname spells another address is named after its own address.
func TestHostnameThatLooksLikeAnAddress(t *testing.T) {
	s := headlessService(2)
	s.Name = "10-0-0-1"
	s.Slices[0].Endpoints[1].Hostname = "10-0-0-1"

	z := newZone(t, ZoneConfig{})
	if err := errors.Join(z.SetService(s), z.Apply([]clusterparts.Service{s})); err != nil {
		t.Fatal(err)
	}

	for host, want := range map[string]string{"10-1-0-1": "NOERROR 10.1.0.1", "10-0-0-1": "NXDOMAIN"} {
		got := queryZone(t, z, host+".10-0-0-1.shop.svc.cluster.local.", "A")
		if got != want {
			t.Errorf("%s: %s, want %s", host, got, want)
		}
	}
}

// If a service has an address twice, for example as VIP and as endpoint, removing one use keeps the PTR record.
func TestSharedAddressKeepsItsName(t *testing.T) {
	z := newZone(t, ZoneConfig{Reverse: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}})
	both := webService("10.0.0.1")
	both.Slices = []*clusterparts.EndpointSlice{
		{Endpoints: []clusterparts.Endpoint{{Addr: netip.MustParseAddr("10.0.0.1"), Ready: true}}},
	}

	endpoint := both
	endpoint.VIPs = nil
	for _, c := range []struct {
		s    clusterparts.Service
		want string
	}{{both, "web.shop"}, {webService("10.0.0.1"), "web.shop"}, {both, "web.shop"}, {endpoint, "10-0-0-1.web.shop"},
		{webService("10.0.0.1", "::ffff:10.0.0.1"), "web.shop"}, {webService("10.0.0.1"), "web.shop"}} {
		if err := z.SetService(c.s); err != nil {
			t.Fatal(err)
		}
		if got := queryZone(t, z, "1.0.0.10.in-addr.arpa.", "PTR"); got != "NOERROR "+c.want+".svc.cluster.local." {
			t.Errorf("%s, want %s", got, c.want)
		}
	}
}

// Apply and Load hold the lock for only one name at a time.
func TestAnswersDuringApplyAndLoad(t *testing.T) {
	z := newZone(t, ZoneConfig{Reverse: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}})
	var services []clusterparts.Service
	var lines []string
	for i := range 3000 {
		s := headlessService(10)
		s.Name = fmt.Sprint("s", i)
		services = append(services, s)
		lines = append(lines, fmt.Sprintf("w%d 60 IN A 10.0.0.1\n", i))
	}

	for what, change := range map[string]func(n int) error{
		"Apply": func(n int) error { return z.Apply(services[:n]) },
		"Load":  func(n int) error { return z.Load(strings.NewReader(strings.Join(lines[:n], ""))) },
	} {
		between := false
		for try := 0; try < 100 && !between; try++ {
			if err := change(len(lines)); err != nil {
				t.Fatal(err)
			}

			ended := make(chan error)
			go func() { ended <- change(0) }()
			for left := -1; left != 0; {
				st := z.Stats()
				left = st.Services + st.Static
				between = between || left > 0 && left < len(lines)
			}

			if err := <-ended; err != nil {
				t.Fatal(err)
			}
		}

		if !between {
			t.Errorf("%s: nothing can be asked before all is gone", what)
		}
	}
}

func TestRefusedServiceKeepsTheLast(t *testing.T) {
	var logged bytes.Buffer
	z := newZone(t, ZoneConfig{Logger: slog.New(slog.NewTextHandler(&logged, nil))})
	if err := z.Apply([]clusterparts.Service{webService("10.0.0.1")}); err != nil {
		t.Fatal(err)
	}

	bad := webService("10.0.0.2")
	bad.VIPs = append(bad.VIPs, netip.Addr{})
	for range 3 {
		var fe *clusterparts.FieldError
		err := z.SetService(bad)
		if !errors.As(err, &fe) || fe.Path != "spec.clusterIPs[1]" || fe.Object != "Service shop/web" {
			t.Fatalf("%v", err)
		}
	}

	srv := serveZones(t, z)
	got := answerData(queryUDP(t, srv, "web.shop.svc.cluster.local.", "A"))
	if !slices.Equal(got, []string{"10.0.0.1"}) {
		t.Errorf("after a refused value: %v", got)
	}

	if err := z.Apply(nil); err != nil || z.rejections.Len() != 0 {
		t.Errorf("refused values are remembered: %v %v", z.rejections.Len(), err)
	}
	if st := z.Stats(); st.Refused != 3 || strings.Count(logged.String(), "\n") != 1 {
		t.Errorf("refused %d, logged %q", st.Refused, logged.String())
	}
}

// A query that begins after SetService has returned sees what it set, or something newer.
func TestNeverStale(t *testing.T) {
	z := newZone(t, ZoneConfig{})
	if err := z.Apply([]clusterparts.Service{webService("10.0.0.0")}); err != nil {
		t.Fatal(err)
	}

	request, err := new(mdns.Msg).SetQuestion("web.shop.svc.cluster.local.", mdns.TypeA).Pack()
	if err != nil {
		t.Fatal(err)
	}

	var set atomic.Uint32
	var wg sync.WaitGroup
	n := uint32(scale.N(20000))
	wg.Go(func() {
		for i := uint32(1); i <= n; i++ {
			s := webService()
			s.VIPs = []netip.Addr{netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)})}
			if err := z.SetService(s); err != nil {
				t.Error(err)
			}
			set.Store(i)
		}
	})

	for range 2 {
		wg.Go(func() {
			r := newTestResponder(z)
			for done := uint32(0); done < n; {
				done = set.Load()
				var m mdns.Msg
				if err := m.Unpack(r.reply(request, nil, client{})); err != nil || len(m.Answer) != 1 {
					t.Errorf("%v %v", err, &m)
					return
				}

				a := m.Answer[0].(*mdns.A).A.To4()
				if got := uint32(a[1])<<16 | uint32(a[2])<<8 | uint32(a[3]); got < done {
					t.Errorf("answered %d after %d was set", got, done)
					return
				}
			}
		})
	}

	wg.Wait()
}
