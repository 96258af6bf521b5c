package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/dns"
)

// zoneRows measure a zone of 10,000 headless services with 100 endpoints each, including reverse records.
func zoneRows() []row {
	r := sharedRounds[zoneCost]{measure: measureZone}
	const of = "zone of 10,000 services × 100 endpoints: "
	return []row{
		{area: "dns", work: of + "live heap", unit: "MB", peer: "the services themselves", target: figureAtMost(64),
			both: r.both(func(c zoneCost) (float64, float64) { return c.live, c.services })},
		{
			area:   "dns",
			work:   of + "most heap while all is told again",
			unit:   "MB",
			peer:   "before",
			target: ratioAtMost(1.3),
			both:   r.both(func(c zoneCost) (float64, float64) { return c.peak, c.live }),
		},
		{
			area:   "dns",
			work:   of + "one endpoint changed",
			unit:   "µs",
			peer:   "all told again, a service",
			target: ratioAtMost(1.4),
			both:   r.both(func(c zoneCost) (float64, float64) { return c.change, c.again }),
		},
	}
}

// zoneCost is in megabytes, and in microseconds per service.
type zoneCost struct{ services, live, peak, change, again float64 }

func measureZone(ctx context.Context) (c zoneCost, err error) {
	z, err := dns.NewZone(dns.ZoneConfig{
		Origin:  "cluster.local.",
		Reverse: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")},
	})
	if err != nil {
		return c, err
	}

	empty := contender.HeapMB()
	var all []clusterparts.Service
	for i := range dnsServices {
		all = append(all, headlessService(i, 100))
	}

	told := contender.HeapMB()
	if err := z.Apply(all); err != nil {
		return c, err
	}

	full := contender.HeapMB()
	c.services, c.live = told-empty, full-told

	most, stop := make(chan float64), make(chan struct{})
	go func() {
		peak := 0.0
		for tick := time.NewTicker(time.Millisecond); ; {
			select {
			case <-tick.C:
				peak = max(peak, contender.AllocatedMB())
			case <-stop:
				tick.Stop()
				most <- max(peak, contender.AllocatedMB())
				return
			}
		}
	}()

	from := time.Now()
	err = z.Apply(all)
	c.again = float64(time.Since(from).Microseconds()) / dnsServices
	close(stop)

	c.peak = <-most - told
	if err != nil {
		return c, err
	}

	var less []clusterparts.Service
	for i := range changes {
		less = append(less, headlessService(i, 99))
	}

	c.change, err = medianCallMicros(changes, func(i int) error { return z.SetService(less[i]) })
	runtime.KeepAlive(all)
	return c, errors.Join(err, ctx.Err())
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
