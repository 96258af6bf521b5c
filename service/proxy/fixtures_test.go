package proxy

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
)

const port = 8080

func endpoint(a string) clusterparts.Endpoint {
	return clusterparts.Endpoint{Addr: netip.MustParseAddr(a), Ready: true, Serving: true}
}

// web is a service on 10.96.0.1 and fd96::1, TCP 80 and UDP 53.
func web(endpoints ...clusterparts.Endpoint) clusterparts.Service {
	s := clusterparts.Service{
		Namespace: "default", Name: "web",
		VIPs: []netip.Addr{netip.MustParseAddr("10.96.0.1"), netip.MustParseAddr("fd96::1")},
		Ports: []clusterparts.ServicePort{
			{Name: "http", Port: 80, TargetPort: port},
			{Name: "dns", Port: 53, TargetPort: port, Protocol: clusterparts.UDP},
		},
	}

	for _, v6 := range []bool{false, true} {
		sl := &clusterparts.EndpointSlice{
			Namespace: "default",
			Name:      fmt.Sprint("web-", v6),
			Service:   "web",
			IPv6:      v6,
			Ports: []clusterparts.EndpointPort{
				{Name: "http", Port: port}, {Name: "dns", Port: port, Protocol: clusterparts.UDP},
			},
		}

		for _, e := range endpoints {
			if e.Addr.Is6() == v6 {
				sl.Endpoints = append(sl.Endpoints, e)
			}
		}

		s.Slices = append(s.Slices, sl)
	}

	return s
}

const vip4, vip6 = "10.96.0.1:80", "[fd96::1]:80"

// podNetworks are the pod CIDRs. Clients in them count as internal.
var podNetworks = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("fd00::/8")}

// nodeConfig is the configuration of a node of that name.
func nodeConfig(node, zone string) Config {
	return Config{
		Mode:      NFTables,
		Node:      node,
		Zone:      zone,
		Inside:    podNetworks,
		External:  []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")},
		NodeAddrs: []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")},
	}
}

func mustFrontends(t testing.TB, node, zone string, all ...clusterparts.Service) (out []frontend) {
	t.Helper()
	cfg := nodeConfig(node, zone)
	for i := range all {
		fs, faults := buildFrontends(&all[i], &cfg)
		if len(faults) > 0 {
			t.Fatal(faults)
		}
		out = append(out, fs...)
	}

	return sortFrontends(out)
}

// randomService returns a service with a few random VIPs, ports and endpoints.
func randomService(r *rand.Rand, i int) clusterparts.Service {
	s := clusterparts.Service{Namespace: "default", Name: fmt.Sprint("svc-", i)}
	protos := []clusterparts.Protocol{"", clusterparts.TCP, clusterparts.UDP, clusterparts.SCTP}

	s.VIPs = append(s.VIPs, netip.AddrFrom4([4]byte{10, 96, 0, byte(i)}))
	if r.IntN(2) == 0 {
		s.VIPs = append(s.VIPs, netip.MustParseAddr(fmt.Sprintf("fd96::%d", i)))
	}

	s.InternalPolicy = []clusterparts.TrafficPolicy{"", clusterparts.PolicyLocal, clusterparts.PolicyCluster}[r.IntN(3)]
	for j := range 1 + r.IntN(3) {
		s.Ports = append(s.Ports, clusterparts.ServicePort{
			Name:     fmt.Sprint("p", j),
			Port:     uint16(80 + j),
			Protocol: protos[r.IntN(4)],
		})
		if r.IntN(3) == 0 {
			s.Ports[j].NodePort = uint16(30000 + 10*i + j)
		}
	}

	s.ExternalPolicy = []clusterparts.TrafficPolicy{"", clusterparts.PolicyLocal}[r.IntN(2)]
	if r.IntN(3) == 0 {
		s.ExternalIPs = []netip.Addr{netip.AddrFrom4([4]byte{198, 51, 100, byte(i)}), netip.MustParseAddr("8.8.8.8")}
	}

	if r.IntN(3) == 0 {
		s.LoadBalancerIPs = []netip.Addr{
			netip.AddrFrom4([4]byte{203, 0, 113, byte(i)}),
			netip.MustParseAddr(fmt.Sprintf("2001:db8:1::%d", i)),
		}
		for range r.IntN(4) {
			s.SourceRanges = append(s.SourceRanges,
				netip.MustParsePrefix(
					[]string{"192.0.2.128/25", "192.0.2.200/32", "172.16.0.0/12", "2001:db8:2::/48"}[r.IntN(4)],
				))
		}
	}

	if r.IntN(3) == 0 {
		s.Affinity = []time.Duration{time.Minute, time.Hour}[r.IntN(2)]
	}

	for k := range r.IntN(5) {
		sl := &clusterparts.EndpointSlice{
			Namespace: "default",
			Service:   s.Name,
			Name:      fmt.Sprint(s.Name, "-", k),
			IPv6:      r.IntN(2) == 0,
		}

		for _, p := range s.Ports {
			if r.IntN(5) > 0 {
				sl.Ports = append(sl.Ports, clusterparts.EndpointPort{
					Name:     p.Name,
					Protocol: p.Protocol,
					Port:     8000 + p.Port + uint16(k%2)*100,
				})
			}
		}

		for range r.IntN(6) {
			e := clusterparts.Endpoint{
				Addr:   netip.AddrFrom4([4]byte{10, 0, byte(k), byte(r.IntN(9))}),
				Weight: []uint8{0, 0, 1, 2, 6, 100}[r.IntN(6)],
				Node:   fmt.Sprint("node-", r.IntN(3)),
				Zone:   fmt.Sprint("zone-", r.IntN(2)),
			}
			if sl.IPv6 {
				e.Addr = netip.MustParseAddr(fmt.Sprintf("fd00:%d::%d", k, r.IntN(9)))
			}

			e.Serving = r.IntN(4) > 0
			e.Terminating = r.IntN(4) == 0

			e.Ready = e.Serving && !e.Terminating
			if slices.ContainsFunc(sl.Endpoints, func(o clusterparts.Endpoint) bool { return o.Addr == e.Addr }) {
				continue
			}

			sl.Endpoints = append(sl.Endpoints, e)
		}

		s.Slices = append(s.Slices, sl)
	}

	return s
}
