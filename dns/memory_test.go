package dns

import (
	"fmt"
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// manyEndpoints returns headless services with 100 endpoints each, including hostnames, zones and ports.
func manyEndpoints(services int) []clusterparts.Service {
	var all []clusterparts.Service
	for i := range services {
		s := headlessService(100)
		s.Name = fmt.Sprint("s", i)
		for j := range s.Slices[0].Endpoints {
			e := &s.Slices[0].Endpoints[j]
			e.Addr, e.Zone = netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i), byte(j)}), "z"
		}
		all = append(all, s)
	}

	return all
}

func heapInUse() uint64 { return uint64(leak.HeapBytes()) }

// A zone needs at most 64 bytes per endpoint, and applying the same services again allocates little.
func TestMemory(t *testing.T) {
	services := scale.N(2000)
	all := manyEndpoints(services)
	z := newZone(t, ZoneConfig{Reverse: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}})
	before := heapInUse()
	if err := z.Apply(all); err != nil {
		t.Fatal(err)
	}

	used := heapInUse() - before
	if most := uint64(services) * 100 * 64; used > most {
		t.Errorf("%d services with 100 endpoints each: %d bytes, at most %d", services, used, most)
	}

	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	total := m.TotalAlloc
	if err := z.Apply(all); err != nil {
		t.Fatal(err)
	}

	runtime.ReadMemStats(&m)
	if again := m.TotalAlloc - total; again > used*3/10 {
		t.Errorf("the same again: %d bytes allocated, %d in use", again, used)
	}

	runtime.KeepAlive(all)
}

// BenchmarkChange adds or removes one endpoint in a service that has 100.
func BenchmarkChange(b *testing.B) {
	z := newZone(b, ZoneConfig{Reverse: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}})
	all := manyEndpoints(1000)
	if err := z.Apply(all); err != nil {
		b.Fatal(err)
	}

	less := all[500]
	less.Slices = []*clusterparts.EndpointSlice{{Ports: less.Slices[0].Ports, Endpoints: less.Slices[0].Endpoints[1:]}}
	var took []time.Duration
	for i := 0; b.Loop(); i++ {
		from := time.Now()
		if err := z.SetService([]clusterparts.Service{less, all[500]}[i%2]); err != nil {
			b.Fatal(err)
		}
		took = append(took, time.Since(from))
	}

	slices.Sort(took)
	b.ReportMetric(float64(took[len(took)/2].Nanoseconds())/1000, "µs/median")
}
