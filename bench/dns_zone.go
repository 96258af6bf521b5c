package main

import (
	"context"
	"fmt"
	"net/netip"
	"runtime"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/dns"
)

// zoneHeapRow holds the limit that package dns states: 64 bytes an endpoint, reverse records included.
var zoneHeapRow = row{
	area:   "dns",
	work:   "zone of 10,000 services × 100 endpoints: live heap",
	unit:   "MB",
	peer:   "the services themselves",
	target: figureAtMost(64),
	both:   measureZoneHeap,
}

// measureZoneHeap returns the live heap of a zone, and that of the services that it was made from, in megabytes.
func measureZoneHeap(context.Context) (zoneMB, servicesMB float64, err error) {
	zone, err := dns.NewZone(dns.ZoneConfig{
		Origin:  "cluster.local.",
		Reverse: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")},
	})
	if err != nil {
		return 0, 0, err
	}
	empty := contender.HeapMB()

	var all []clusterparts.Service
	for i := range dnsServices {
		all = append(all, headlessService(i, 100))
	}
	withServices := contender.HeapMB()

	if err := zone.Apply(all); err != nil {
		return 0, 0, err
	}
	withZone := contender.HeapMB()

	runtime.KeepAlive(all)
	runtime.KeepAlive(zone)
	return withZone - withServices, withServices - empty, nil
}

func headlessService(i, endpoints int) clusterparts.Service {
	sl := &clusterparts.EndpointSlice{Ports: []clusterparts.EndpointPort{{Name: "http", Port: 80}}}
	for j := range endpoints {
		sl.Endpoints = append(sl.Endpoints, clusterparts.Endpoint{
			Addr:     netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i), byte(j)}),
			Hostname: fmt.Sprint("pod-", j),
			Zone:     "a",
			Ready:    true,
		})
	}

	return clusterparts.Service{
		Namespace: fmt.Sprint("ns", i%100),
		Name:      fmt.Sprint("s", i),
		Headless:  true,
		Slices:    []*clusterparts.EndpointSlice{sl},
	}
}
