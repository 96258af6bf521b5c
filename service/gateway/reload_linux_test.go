package gateway_test

import (
	"net/http/httptest"
	"runtime"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/netpoll"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func processCPUTime() time.Duration {
	var now unix.Timespec
	unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &now)
	return time.Duration(now.Nano())
}

// waitsDuring returns how much processor time work takes between the turns of a goroutine that waits for the network.
func waitsDuring(work func()) (waits []time.Duration) {
	var isDone atomic.Bool
	go func() {
		work()
		isDone.Store(true)
	}()

	yielder := netpoll.NewYielder()
	defer yielder.Close()

	for !isDone.Load() {
		before := processCPUTime()
		yielder.Yield()
		waits = append(waits, processCPUTime()-before)
	}

	return waits
}

// BenchmarkWaitDuringReload says how long a request waits for the only core while 100,000 routes, all in use, are
// compiled and set. It counts processor time, so the load of the machine hardly matters, and leaves the garbage
// collector out, except where a collection begins with the reload.
func BenchmarkWaitDuringReload(b *testing.B) {
	for _, c := range []struct {
		name     string
		renamed  int
		collects bool
	}{{"1 renamed", 1, false}, {"all renamed", 100_000, false}, {"all renamed in a collection", 100_000, true}} {
		b.Run(c.name, func(b *testing.B) {
			defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
			defer debug.SetGCPercent(debug.SetGCPercent(-1))

			spec := tenantsSpec(10_000)
			g := must(gateway.Open(gateway.Config{Routes: must(gateway.NewRoutes(spec))}))
			defer g.Close()

			var waits []time.Duration
			var compiling, setting time.Duration
			for b.Loop() {
				r, w := httptest.NewRequest("GET", "/", nil), httptest.NewRecorder()
				for i := range spec.Routes {
					r.Host, r.URL.Path = spec.Routes[i].Hosts[0], spec.Routes[i].Matches[0].Prefix
					g.ServeHTTP(w, r)
					if i < c.renamed {
						spec.Routes[i].Name += "+"
					}
				}

				runtime.GC()
				waits = append(waits, waitsDuring(func() {
					if c.collects {
						go runtime.GC()
					}
					start := processCPUTime()
					routes := must(gateway.NewRoutes(spec))
					compiled := processCPUTime()
					expect(b, "error", g.SetRoutes(routes), nil)
					compiling, setting = compiling+compiled-start, setting+processCPUTime()-compiled
				})...)
			}

			// A request comes at any moment, and waits for the rest of the stretch in which that falls.
			slices.Sort(waits)
			p99, _ := slices.BinarySearchFunc(waits, 0, func(limit time.Duration, _ int) int {
				var beyond time.Duration
				for _, wait := range waits {
					beyond += max(0, wait-limit)
				}
				return int((compiling+setting)/100 - beyond)
			})

			b.ReportMetric(0, "ns/op")
			b.ReportMetric(compiling.Seconds()*1e3/float64(b.N), "cpu-ms/NewRoutes")
			b.ReportMetric(setting.Seconds()*1e3/float64(b.N), "cpu-ms/SetRoutes")
			b.ReportMetric(float64(waits[min(p99, len(waits)-1)].Microseconds()), "p99-wait-µs")
			b.ReportMetric(float64(waits[len(waits)-1].Microseconds()), "longest-wait-µs")
		})
	}
}
