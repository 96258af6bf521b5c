package proxy

import (
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts"
)

func TestKernelOtherProxyWithinVIPs(t *testing.T) {
	l := newLab(t, 2)
	cfg := Config{
		OnClose: Keep,
		Inside:  []netip.Prefix{netip.MustParsePrefix("10.10.0.0/16")},
		VIPs:    []netip.Prefix{netip.MustParsePrefix("10.96.0.0/16"), netip.MustParsePrefix("fd96::/112")},
	}

	l.apply(l.open(Config{Table: "other"}), web(l.endpoints[0], l.endpoints6[0]))
	p, ours, theirs := l.open(cfg), web(l.endpoints[1], l.endpoints6[1]), web() // the later table's rules run first
	theirs.Labels = clusterparts.Labels{clusterparts.LabelServiceProxyName: "other"}

	setAndCheck := func(s clusterparts.Service, pod, frontends int) {
		t.Helper()
		l.set(p, s)
		for vip, want := range map[string][2]string{
			vip4: {l.endpoints[pod].Addr.String(), "10.9.0.2"},
			vip6: {l.endpoints6[pod].Addr.String(), "fd09::2"},
		} {
			if server, saw, err := askTCP(l.client, vip); [2]string{server, saw} != want {
				t.Errorf("%s: %s saw %s, %v; want %v", vip, server, saw, err, want)
			}
		}

		if drift, err := p.Verify(t.Context()); len(drift) > 0 || err != nil {
			t.Errorf("drift: %v, %v", drift, err)
		}

		counters, _ := p.Counters(t.Context())
		if len(counters) != frontends || p.Stats().Fronts != frontends || p.Stats().Repairs > 0 {
			t.Errorf("%d counters, %+v; want %d frontends", len(counters), p.Stats(), frontends)
		}
	}

	setAndCheck(theirs, 0, 0)
	setAndCheck(ours, 1, 4)
	setAndCheck(theirs, 0, 0)

	if _, err := askUDP(t, dialUDP(t, l.client, "10.96.0.1:53")); err != nil {
		t.Fatal(err)
	}

	p.Close()
	p = l.open(cfg)
	l.apply(p, theirs)
	if p.Stats().FlowsDeleted > 0 {
		t.Error("a restart deleted the other proxy's UDP flow")
	}

	l.apply(p)
	if _, _, err := askTCP(l.client, vip4); err == nil {
		t.Error("the exemption outlives its service")
	}
}
