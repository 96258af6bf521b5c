package proxy

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts"
)

// BenchmarkPorts measures the per-port cost of a service update, excluding the kernel.
func BenchmarkPorts(b *testing.B) {
	for _, ports := range []int{1, 30, 1_000} {
		cfg := Config{
			Mode:      NFTables,
			Node:      "node-1",
			NodeAddrs: []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")},
		}

		s := clusterparts.Service{
			Namespace: "default",
			Name:      "web",
			VIPs:      []netip.Addr{netip.MustParseAddr("10.96.0.1")},
		}

		sl := &clusterparts.EndpointSlice{Namespace: "default", Name: "web", Service: "web"}
		for i := range 3 {
			sl.Endpoints = append(sl.Endpoints, clusterparts.Endpoint{
				Addr:    netip.AddrFrom4([4]byte{11, 0, 0, byte(i)}),
				Ready:   true,
				Serving: true,
				Node:    "node-1",
			})
		}

		for i := range ports {
			name, number := fmt.Sprint("port-", i), uint16(1+i)
			s.Ports = append(s.Ports, clusterparts.ServicePort{Name: name, Port: number, NodePort: 30_000 + number})
			sl.Ports = append(sl.Ports, clusterparts.EndpointPort{Name: name, Port: number})
		}

		s.Slices = []*clusterparts.EndpointSlice{sl}
		b.Run(fmt.Sprint(ports), func(b *testing.B) {
			t := newServiceTable()
			for i := 0; b.Loop(); i++ {
				sl.Endpoints[0].Addr = netip.AddrFrom4([4]byte{12, 0, 0, byte(i)})
				fs, faults := buildFrontends(&s, &cfg)
				t.putService(s.Key(), fs, false)
				if c := t.pendingChange(); len(faults) > 0 || len(c.set) != 3*ports {
					b.Fatal(faults, len(c.set))
				}
				t.markApplied()
			}

			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*ports), "ns/port")
		})
	}
}
