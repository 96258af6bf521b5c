package gateway_test

import (
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestUsageTellsServedFromFailedAndRefused(t *testing.T) {
	inLab(t, func(l *lab) {
		web, auth := l.startPatient("web", 200), &gateway.Auth{APIKeyHeader: "Key", Consumers: []string{"ann"}}
		l.open(gateway.Config{}, gateway.Spec{Consumers: withKeys("ann", "bob"), Routes: []gateway.Route{
			{
				Name:       "api",
				Backends:   to(web.addr),
				Auth:       auth,
				RateLimits: hourly(3, gateway.RequestKey{Consumer: true}),
			},
		}})

		for _, status := range []int64{200, 404, 500, 200} {
			web.status.Store(status)
			l.send("POST", "/", "12345", "Key: ann")
		}

		l.get("/", "Key: bob")
		l.get("/", "Key: nobody")
		l.setSpec(gateway.Spec{})
		l.gateway.Close()
		want := fmt.Sprint([]gateway.Usage{
			{Consumer: "ann", Route: "api", Served: 2, Failed: 1, Refused: 1, BytesReceived: 15, BytesSent: uint64(len("webwebwebToo Many Requests\n"))},
			{Consumer: "bob", Route: "api", Refused: 1, BytesSent: uint64(len("Forbidden\n"))},
		})
		expect(l, "Usage", fmt.Sprint(l.gateway.Usage()), want)
		expect(l, "TakeUsage", fmt.Sprint(l.gateway.TakeUsage()), want)
		expect(l, "afterwards", len(l.gateway.Usage()), 0)
	})
}

func TestEachRequestIsBilledOnceAcrossReloads(t *testing.T) {
	versions := [2]*gateway.Routes{}
	for i := range versions {
		route := guardedBy(&gateway.Auth{APIKeyHeader: "Key"}, strings.Repeat("v", i+1))
		versions[i] = must(gateway.NewRoutes(gateway.Spec{Consumers: withKeys("ann"), Routes: []gateway.Route{route}}))
	}

	g := must(gateway.Open(gateway.Config{Routes: versions[0]}))
	var billed, passed int64
	bill := func() {
		for _, u := range g.TakeUsage() {
			billed += int64(u.Served)
		}
	}

	var clients sync.WaitGroup
	for i := range 100 {
		clients.Go(func() { passed += countPassed(20, "Key: ann", g) })
		for range 3 {
			runtime.Gosched()
			expect(t, "error", g.SetRoutes(versions[i%2]), nil)
			bill()
		}
		clients.Wait()
	}

	g.Close()
	bill()
	expect(t, "passed and billed", [2]int64{passed, billed}, [2]int64{2000, 2000})
}
