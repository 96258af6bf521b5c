package leak

import (
	"runtime"
	"runtime/metrics"
)

// HeapBytes returns the size of the objects that are still in use. It does not depend on how busy the machine is, and
// works in a bubble of testing/synctest.
func HeapBytes() int {
	// Pools let go in two steps. So do cleanups and finalizers, such as those of crypto's caches, which hold their
	// arguments until a goroutine of the runtime has had its turn.
	for range 2 {
		runtime.GC()
		for hasPendingCleanups() {
			runtime.Gosched()
		}
	}
	runtime.GC()

	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

func hasPendingCleanups() bool {
	counts := []metrics.Sample{
		{Name: "/gc/cleanups/queued:cleanups"}, {Name: "/gc/cleanups/executed:cleanups"},
		{Name: "/gc/finalizers/queued:finalizers"}, {Name: "/gc/finalizers/executed:finalizers"},
	}
	metrics.Read(counts)
	return counts[0].Value.Uint64() > counts[1].Value.Uint64() || counts[2].Value.Uint64() > counts[3].Value.Uint64()
}
