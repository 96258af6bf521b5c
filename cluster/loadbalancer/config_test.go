package loadbalancer

import (
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/testing/aliastest"
	"github.com/clusterparts/clusterparts/service"
)

func TestPoolsOfRanges(t *testing.T) {
	single := func(text string) []service.AddrRange {
		return []service.AddrRange{{First: netip.MustParseAddr(text), Last: netip.MustParseAddr(text)}}
	}

	cfg := Config{
		PoolRanges:      single("192.0.2.100"),
		NamedPoolRanges: map[string][]service.AddrRange{"a": single("192.0.2.7")},
	}
	if err := cfg.validate(cluster.PodNetwork{}, false); err != nil {
		t.Fatal(err)
	}

	for pool, want := range map[string]string{"": "192.0.2.100", "a": "192.0.2.7"} {
		s, err := cfg.newPools().Assign(clusterparts.Service{
			Namespace: "n", Name: "web", Type: clusterparts.TypeLoadBalancer,
			Annotations: map[string]string{service.AnnotationAddressPool: pool},
		})
		if err != nil || s.LoadBalancerIPs[0].String() != want {
			t.Errorf("pool %q gives %v, %v", pool, s.LoadBalancerIPs, err)
		}
	}

	pods := cluster.PodNetwork{Pods: []netip.Prefix{netip.MustParsePrefix("192.0.2.96/28")}}
	if cfg.validate(pods, false) == nil {
		t.Error("a range may overlap the pods")
	}

	cfg.Pool = []netip.Prefix{netip.MustParsePrefix("192.0.2.96/28")}
	if cfg.validate(cluster.PodNetwork{}, false) == nil {
		t.Error("a range may overlap Pool")
	}
}

func TestConfigIsCopied(t *testing.T) {
	cfg := aliastest.Generate[Config](1)
	if paths := aliastest.Shared(cfg.clone(), cfg); len(paths) > 0 {
		t.Errorf("the copy shares %v", paths)
	}
}
