package exposition

import (
	"runtime"
	"runtime/metrics"
	"strings"
	"time"
)

// started is a few milliseconds after the start of the process.
var started = time.Now()

// runtimeMetrics have the names that Prometheus' client gives them.
var runtimeMetrics = [...]struct {
	name, source string
	kind         Kind
	help         string
}{
	{"go_goroutines", "/sched/goroutines:goroutines", Gauge, "Goroutines that exist."},
	{"go_threads", "/sched/threads/total:threads", Gauge, "Threads of the Go runtime."},
	{"go_sched_gomaxprocs_threads", "/sched/gomaxprocs:threads", Gauge, "Threads that may run Go code at once."},
	{"go_gc_cycles_total_gc_cycles_total", "/gc/cycles/total:gc-cycles", Counter, "Garbage collections."},
	{"go_memstats_alloc_bytes", "/memory/classes/heap/objects:bytes", Gauge, "Bytes of objects on the heap."},
	{"go_memstats_heap_alloc_bytes", "/memory/classes/heap/objects:bytes", Gauge, "Bytes of objects on the heap."},
	{"go_memstats_alloc_bytes_total", "/gc/heap/allocs:bytes", Counter, "Bytes allocated on the heap."},
	{"go_memstats_heap_objects", "/gc/heap/objects:objects", Gauge, "Objects on the heap."},
	{"go_memstats_next_gc_bytes", "/gc/heap/goal:bytes", Gauge, "Size of the heap at the next collection."},
	{"go_memstats_stack_inuse_bytes", "/memory/classes/heap/stacks:bytes", Gauge, "Bytes of stacks."},
	{"go_memstats_sys_bytes", "/memory/classes/total:bytes", Gauge, "Bytes that the Go runtime has mapped."},
}

// AddProcess writes the usual series of a Go program: go_… and process_….
func (t *Text) AddProcess() {
	var samples [len(runtimeMetrics)]metrics.Sample
	for i, m := range runtimeMetrics {
		samples[i].Name = m.source
	}
	metrics.Read(samples[:])

	for i, m := range runtimeMetrics {
		if value := samples[i].Value; value.Kind() == metrics.KindUint64 {
			t.Single(m.name, m.kind, m.help, "", float64(value.Uint64()))
		}
	}

	t.Single("go_info", Gauge, "The version of Go.", NewLabels("version", runtime.Version()), 1)
	t.Single("process_start_time_seconds", Gauge, "Start of the process, in seconds since 1970.", "",
		float64(started.Unix()))
	t.addProcessUse()
}

// AddKubernetesBuild writes kubernetes_build_info for a release such as "v1.37.0".
func (t *Text) AddKubernetesBuild(release string) {
	major, rest, _ := strings.Cut(strings.TrimPrefix(release, "v"), ".")
	minor, _, _ := strings.Cut(rest, ".")

	labels := NewLabels("compiler", runtime.Compiler, "git_version", release, "go_version", runtime.Version(),
		"major", major, "minor", minor, "platform", runtime.GOOS+"/"+runtime.GOARCH)
	t.Single("kubernetes_build_info", Gauge, "The release of Kubernetes that the program follows.", labels, 1)
}
