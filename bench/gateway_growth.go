package main

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"time"

	"github.com/clusterparts/clusterparts/service/gateway"
)

// measureReloadGrowth reloads with routes, hosts, limits and backend settings that were never there before, and uses
// each version, so that it has connections, health checks, buckets and statistics to leave behind.
func measureReloadGrowth(ctx context.Context) (reloadGrowth, error) {
	const warmUp, reloads = 1000, 10_000
	backend := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer backend.Close()
	g, err := gateway.Open(gateway.Config{})
	if err != nil {
		return reloadGrowth{}, err
	}
	defer g.Close()

	var settled []reloadGrowth
	for version := 1; version <= warmUp+reloads; version++ {
		isLast := version == warmUp || version == warmUp+reloads
		if isLast {
			// The counts of a limit outlive it by a second, and how many do so would depend on the machine's speed.
			time.Sleep(1100 * time.Millisecond)
		}

		if err := reloadAndRequest(ctx, g, backend.Listener.Addr().String(), version); err != nil {
			return reloadGrowth{}, fmt.Errorf("reload %d: %w", version, err)
		}

		if isLast {
			settled = append(settled, measureSettledProcess())
		}
	}

	before, after := settled[0], settled[1]
	return reloadGrowth{heapKB: after.heapKB - before.heapKB, goroutines: after.goroutines - before.goroutines}, nil
}

func reloadAndRequest(ctx context.Context, g *gateway.Gateway, backend string, version int) error {
	var spec gateway.Spec
	host := fmt.Sprintf("v%d.example.test", version)
	for path := range 10 {
		spec.Routes = append(spec.Routes, gateway.Route{
			Name:       fmt.Sprint(host, "-", path),
			Hosts:      []string{host},
			Matches:    []gateway.Match{{Prefix: fmt.Sprint("/r", path)}},
			RateLimits: []gateway.RateLimit{{By: gateway.RequestKey{Address: true}, Requests: 1000}},
			Backends: []gateway.Backend{{
				Addrs:   []string{backend},
				Check:   &gateway.HealthCheck{Interval: time.Minute},
				Balance: &gateway.Balance{MaxInFlight: 10 + version},
			}},
		})
	}

	routes, err := gateway.NewRoutes(spec)
	if err != nil {
		return err
	}

	if err := g.SetRoutes(routes); err != nil {
		return err
	}

	response := httptest.NewRecorder()
	g.ServeHTTP(response, httptest.NewRequestWithContext(ctx, http.MethodGet,
		fmt.Sprintf("http://%s/r%d", host, version%10), nil))
	if response.Code != http.StatusOK {
		return fmt.Errorf("status %d", response.Code)
	}

	return nil
}

// measureSettledProcess returns this process's live heap and goroutines, after closed connections have had time to end.
func measureSettledProcess() reloadGrowth {
	time.Sleep(300 * time.Millisecond)
	runtime.GC()
	runtime.GC() // a sync.Pool takes two collections to empty
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return reloadGrowth{heapKB: float64(m.HeapAlloc) / 1000, goroutines: float64(runtime.NumGoroutine())}
}
