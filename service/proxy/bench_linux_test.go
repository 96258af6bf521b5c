package proxy

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

// numberedService is service i of many, with some endpoints.
func numberedService(i, endpoints int) clusterparts.Service {
	s := clusterparts.Service{
		Namespace: "default",
		Name:      fmt.Sprint("svc-", i),
		VIPs:      []netip.Addr{netip.AddrFrom4([4]byte{10, 100 + byte(i>>16), byte(i >> 8), byte(i)})},
		Ports:     []clusterparts.ServicePort{{Port: 80, TargetPort: port}},
	}

	sl := &clusterparts.EndpointSlice{
		Namespace: "default",
		Name:      s.Name,
		Service:   s.Name,
		Ports:     []clusterparts.EndpointPort{{Port: port}},
	}

	for j := range endpoints {
		n := i*endpoints + j
		sl.Endpoints = append(sl.Endpoints, clusterparts.Endpoint{
			Addr:    netip.AddrFrom4([4]byte{11, byte(n >> 16), byte(n >> 8), byte(n)}),
			Ready:   true,
			Serving: true,
			Node:    fmt.Sprint("node-", n%100),
		})
	}

	s.Slices = []*clusterparts.EndpointSlice{sl}
	return s
}

// BenchmarkKernel measures the time from Set to the kernel commit, for one of many services and for all at once.
func BenchmarkKernel(b *testing.B) {
	for _, n := range []int{1_000, 10_000, 30_000} {
		all := make([]clusterparts.Service, n)
		for i := range all {
			all[i] = numberedService(i, 3)
		}

		open := func(b *testing.B) *Proxy {
			p, err := Open(Config{Mode: NFTables, NetNS: nstest.New(b).Host("node").Path(), Node: "node-1"})
			if err != nil {
				b.Fatal(err)
			}
			b.Cleanup(func() { p.Close() })
			return p
		}

		b.Run(fmt.Sprint("full/", n), func(b *testing.B) {
			p := open(b)
			for b.Loop() {
				begin := time.Now()
				if err := p.Apply(b.Context(), all); err != nil {
					b.Fatal(err)
				}

				b.ReportMetric(float64(time.Since(begin).Milliseconds()), "ms/full")
				b.StopTimer()
				if err := p.Apply(b.Context(), nil); err != nil {
					b.Fatal(err)
				}

				b.StartTimer()
			}
		})

		for _, c := range []struct {
			name string
			do   func(i int) clusterparts.Service
		}{
			{"replace", func(i int) clusterparts.Service {
				s := numberedService(i*7919%n, 3)
				s.Slices[0].Endpoints[1].Addr = netip.AddrFrom4([4]byte{12, byte(i >> 16), byte(i >> 8), byte(i)})
				return s
			}},
			{"add-remove", func(i int) clusterparts.Service { return numberedService(i/2*7919%n, 3+i%2) }},
			{"service", func(i int) clusterparts.Service { return numberedService(n+i, 3) }},
		} {
			b.Run(fmt.Sprint(c.name, "/", n), func(b *testing.B) {
				p := open(b)
				if err := p.Apply(b.Context(), all); err != nil {
					b.Fatal(err)
				}

				i := 0
				for b.Loop() {
					if err := p.Set(b.Context(), c.do(i)); err != nil {
						b.Fatal(err)
					}
					i++
				}
			})
		}

		b.Run(fmt.Sprint("thousand/", n), func(b *testing.B) { // an endpoint each of 1,000 services, in one Set
			p := open(b)
			if err := p.Apply(b.Context(), all); err != nil {
				b.Fatal(err)
			}

			var many [2][]clusterparts.Service
			for i := range 1_000 {
				for g := range many {
					s := numberedService(i, 3)
					s.Slices[0].Endpoints[1].Addr = netip.AddrFrom4([4]byte{byte(12 + g), 0, byte(i >> 8), byte(i)})
					many[g] = append(many[g], s)
				}
			}

			b.ReportAllocs()
			i := 0
			for b.Loop() {
				if err := p.Set(b.Context(), many[i%2]...); err != nil {
					b.Fatal(err)
				}
				i++
			}
		})
	}
}
