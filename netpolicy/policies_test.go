package netpolicy

import (
	"errors"
	"net/netip"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

func TestMain(m *testing.M) { nstest.Main(m) }

func mustSelector(t testing.TB, s string) *clusterparts.Selector {
	t.Helper()
	v, err := clusterparts.ParseSelector(s)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func newPolicies(t testing.TB, w World, o Objects) *Policies {
	t.Helper()
	p, err := New(w, o)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func mustNew(t testing.TB, w World, policies ...NetworkPolicy) *Policies {
	t.Helper()
	return newPolicies(t, w, Objects{Policies: policies})
}

func addrPort(s string) netip.AddrPort { return netip.MustParseAddrPort(s) }

// A flow with a missing address is denied even if no pod is isolated, and Explain reports why.
func TestNoAddress(t *testing.T) {
	good, none := addrPort("10.0.0.1:1"), netip.AddrPort{}
	for _, p := range []*Policies{mustNew(t, World{}), mustNew(t, tableWorld())} {
		for _, f := range []Flow{{}, {Src: good}, {Dst: good}, {Src: good, Dst: none, Proto: "nonsense"}} {
			d := p.Allowed(f)
			if d.Allow || d.Egress.Allows() || d.Ingress.Allows() || d.Egress.Why != NoAddress ||
				d.Ingress.Why != NoAddress {
				t.Errorf("%s: %+v", f, d)
			}

			var denied *DeniedError
			err := p.Admit(t.Context(), f.Src, f.Dst, f.Proto)
			if !errors.As(err, &denied) || !strings.Contains(err.Error(), "no address") {
				t.Errorf("%s: Admit: %v", f, err)
			}

			if s := p.Explain(f); !strings.Contains(s, "denied: the flow needs an address") ||
				strings.Contains(s, "allowed") {
				t.Error(s)
			}
		}

		if !p.Allowed(Flow{Src: good, Dst: addrPort("10.0.0.2:80")}).Allow {
			t.Error("two addresses are denied")
		}
	}
}

// TCP, UDP and SCTP are case-insensitive in flows and pods; other names match none of them.
func TestSpellingOfProtocols(t *testing.T) {
	w := World{
		Namespaces: []clusterparts.Namespace{{Name: "a"}},
		Pods: []clusterparts.Pod{{Namespace: "a", Name: "x", Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.1")},
			Ports: []clusterparts.PodPort{{Name: "dns", Protocol: "udp", Port: 53}}}},
	}

	p := mustNew(t, w, NetworkPolicy{
		Namespace:   "a",
		Name:        "p",
		PodSelector: mustSelector(t, ""),
		Ingress: []Rule{{Ports: []Port{
			{Port: 80}, {Protocol: clusterparts.UDP, Name: "dns"}, {Protocol: clusterparts.SCTP, Port: 9}}}},
	})

	for _, c := range []struct {
		proto clusterparts.Protocol
		port  string
		want  bool
	}{
		{"", "80", true}, {"TCP", "80", true}, {"tcp", "80", true}, {"Tcp", "80", true}, {"udp", "53", true},
		{"UDP", "53", true}, {"sctp", "9", true},
		{"tcp", "53", false}, {"udp", "80", false}, {"tcp4", "80", false}, {"6", "80", false},
		{"nonsense", "80", false}, {"ICMP", "0", false},
	} {
		f := Flow{Src: addrPort("8.8.8.8:1"), Dst: addrPort("10.0.0.1:" + c.port), Proto: c.proto}
		if d := p.Allowed(f); d.Allow != c.want {
			t.Error(p.Explain(f))
		}
	}

	n := testing.AllocsPerRun(100, func() {
		p.Allowed(Flow{Src: addrPort("8.8.8.8:1"), Dst: addrPort("10.0.0.1:9"), Proto: "sctp"})
	})

	if n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func TestAllowedDoesNotAllocate(t *testing.T) {
	w := World{
		Namespaces: []clusterparts.Namespace{{Name: "a"}, {Name: "b"}},
		Pods: []clusterparts.Pod{
			{Namespace: "a", Name: "x", Labels: clusterparts.Labels{"app": "x"}, Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.1")}},
			{Namespace: "a", Name: "y", Labels: clusterparts.Labels{"app": "y"}, Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.2")}},
			{Namespace: "b", Name: "x", Labels: clusterparts.Labels{"app": "x"}, Addrs: []netip.Addr{netip.MustParseAddr("10.0.1.1")}},
		},
	}

	p, err := New(w, Objects{
		Policies: []NetworkPolicy{{Namespace: "a", Name: "only-x", PodSelector: mustSelector(t, "app=y"),
			Ingress: []Rule{{Peers: []Peer{{Pods: mustSelector(t, "app=x")}}, Ports: []Port{{Port: 80}}}}}},
	})
	if err != nil {
		t.Fatal(err)
	}

	f := Flow{Src: addrPort("10.0.0.1:1"), Dst: addrPort("10.0.0.2:80")}
	if !p.Allowed(f).Allow || p.Allowed(Flow{Src: addrPort("10.0.1.1:1"), Dst: addrPort("10.0.0.2:80")}).Allow ||
		p.Allowed(Flow{Src: addrPort("10.0.0.1:1"), Dst: addrPort("10.0.0.2:81")}).Allow {
		t.Fatal(p.Explain(f))
	}

	t.Log(p.Explain(f))
	t.Log(p.Explain(Flow{Src: addrPort("10.0.1.1:1"), Dst: addrPort("10.0.0.2:80")}))
	if n := testing.AllocsPerRun(100, func() { p.Allowed(f) }); n != 0 {
		t.Fatalf("%v allocations", n)
	}
}
