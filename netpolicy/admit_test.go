package netpolicy

import (
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/proxy"
)

func TestAdmitFuncFitsProxy(t *testing.T) {
	tr, pod := newTracker(t, TrackerConfig{}), bigPod(1)
	must(t, tr.SetPod(pod), tr.Sync(1), tr.SetPolicy(NetworkPolicy{
		Namespace:   pod.Namespace,
		Name:        "http",
		PodSelector: mustSelector(t, ""),
		Ingress:     []Rule{{Ports: []Port{{Port: 8080}}}},
	}))

	cfg := proxy.Config{Admit: AdmitFunc[proxy.Flow](tr)}
	for proto, want := range map[clusterparts.Protocol]bool{clusterparts.TCP: true, clusterparts.UDP: false} {
		err := cfg.Admit(t.Context(), proxy.Flow{Protocol: proto, Client: netip.MustParseAddrPort("192.0.2.1:1"),
			VIP: netip.MustParseAddrPort("10.96.0.1:80"), Endpoint: netip.AddrPortFrom(pod.Addrs[0], 8080)})
		if (err == nil) != want {
			t.Errorf("%s: %v", proto, err)
		}
	}
}
