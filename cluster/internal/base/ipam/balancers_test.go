package ipam

import (
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

func TestAFurtherPortTakesOnlyTheNodesAddressesAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := raftstoretest.New(t, 1).Leader()
		services := table.New[clusterparts.Service](store, schema.Services)
		services.Admit = AdmitService([]netip.Prefix{netip.MustParsePrefix("10.96.0.0/24")})

		s := clusterparts.Service{
			Namespace:       "default",
			Name:            "web",
			Type:            clusterparts.TypeLoadBalancer,
			Ports:           []clusterparts.ServicePort{{Name: "a", Port: 80}, {Name: "b", Port: 22}},
			LoadBalancerIPs: []netip.Addr{netip.MustParseAddr("192.0.2.1")},
		}

		for status, want := range map[string]int{
			`{"addrs": ["192.0.2.1"]}`:        1,
			`{"ports": ["80/TCP", "22/TCP"]}`: 1,
			`{"ports": ["80/TCP", "22/UDP"]}`: 0,
		} {
			if _, err := store.Put(t.Context(), Balancers+s.Key(), []byte(status)); err != nil {
				t.Fatal(err)
			}
			if _, err := services.Put(t.Context(), s.Key(), s); err != nil {
				t.Fatal(err)
			}

			if row, err := services.Get(t.Context(), s.Key()); err != nil || len(row.Value.LoadBalancerIPs) != want {
				t.Errorf("with %s it has %v: %v", status, row.Value.LoadBalancerIPs, err)
			}
		}
	})
}
