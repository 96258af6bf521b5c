package etcdapi

import (
	"bytes"
	"fmt"
	"maps"
	"net/http"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/clusterparts/clusterparts/promtext"
	"github.com/clusterparts/clusterparts/raftstore"
)

// serverMetrics has the counters that only /metrics shows.
type serverMetrics struct {
	methods map[string]*methodMetrics // by full name; fixed after Open

	healthy, unhealthy, leaderChanges atomic.Uint64
	receivedBytes, sentBytes          atomic.Uint64 // of connections that speak gRPC
}

// latencyBounds are the buckets of etcd's grpc_server_handling_seconds.
var latencyBounds = [...]time.Duration{
	5 * time.Millisecond, 10 * time.Millisecond, 25 * time.Millisecond, 50 * time.Millisecond, 100 * time.Millisecond,
	250 * time.Millisecond, 500 * time.Millisecond, time.Second, 2500 * time.Millisecond, 5 * time.Second,
	10 * time.Second,
}

type methodMetrics struct {
	labels      string
	started     atomic.Uint64
	handled     [codes.Unauthenticated + 1]atomic.Uint64
	latencies   [len(latencyBounds) + 1]atomic.Uint64
	nanoseconds atomic.Int64
}

func (m *serverMetrics) addService(service *grpc.ServiceDesc) {
	add := func(method, kind string) {
		labels := fmt.Sprintf("grpc_method=%q,grpc_service=%q,grpc_type=%q", method, service.ServiceName, kind)
		m.methods["/"+service.ServiceName+"/"+method] = &methodMetrics{labels: labels}
	}

	for _, method := range service.Methods {
		add(method.MethodName, "unary")
	}

	for _, method := range service.Streams {
		if method.ClientStreams {
			add(method.StreamName, "bidi_stream")
		} else {
			add(method.StreamName, "server_stream")
		}
	}
}

func (m *methodMetrics) countStart() time.Time {
	m.started.Add(1)
	return time.Now()
}

func (m *methodMetrics) countEnd(began time.Time, err error) {
	took := time.Since(began)
	bucket, _ := slices.BinarySearch(latencyBounds[:], took)
	m.latencies[bucket].Add(1)
	m.nanoseconds.Add(int64(took))
	m.handled[min(status.Code(err), codes.Unauthenticated)].Add(1)
}

// exposition is a page in Prometheus' text format.
type exposition struct{ bytes.Buffer }

func (e *exposition) beginFamily(name, kind, help string) {
	fmt.Fprintf(e, "# HELP %s %s\n# TYPE %[1]s %[3]s\n", name, help, kind)
}

// addMetric takes a number or a bool, and a name that may have labels.
func (e *exposition) addMetric(series, kind string, value any, help string) {
	name, _, _ := strings.Cut(series, "{")
	e.beginFamily(name, kind, help)
	if isTrue, isBool := value.(bool); isTrue {
		value = 1
	} else if isBool {
		value = 0
	}
	fmt.Fprintln(e, series, value)
}

// serveMetrics leaves out those of etcd's metrics that have no meaning here, so that their panels stay empty.
func (s *Server) serveMetrics(w http.ResponseWriter, _ *http.Request) {
	var e exposition
	node, own, m := s.store.Stats(), s.Stats(), &s.metrics
	const gauge, counter = "gauge", "counter"
	e.addMetric(fmt.Sprintf("etcd_server_version{server_version=%q}", Version), gauge, 1,
		"The version of etcd whose API is served.")
	e.addMetric(fmt.Sprintf("etcd_cluster_version{cluster_version=%q}", strings.TrimSuffix(clusterVersion, ".0")),
		gauge, 1, "Its major and minor version.")
	e.addMetric(fmt.Sprintf(`etcd_server_id{server_id="%x"}`, numericID(node.Name)), gauge, 1, "The member's ID.")
	e.addMetric("etcd_server_has_leader", gauge, node.Leader != "", "1 if a leader is known.")
	e.addMetric("etcd_server_is_leader", gauge, node.Leading, "1 if this node leads.")
	e.addMetric("etcd_server_is_learner", gauge, s.isLearner(), "1 if this node does not vote.")
	e.addMetric("etcd_server_leader_changes_seen_total", counter, m.leaderChanges.Load(),
		"Terms with a leader, sampled four times a second.")
	e.addMetric("etcd_server_proposals_committed_total", gauge, max(node.Commit, node.Applied),
		"Index of the last committed log entry, which may hold many writes.")
	e.addMetric("etcd_server_proposals_applied_total", gauge, node.Applied, "Index of the last applied log entry.")
	e.addMetric("etcd_server_proposals_pending", gauge, node.QueuedOps, "Writes that wait to be sent to the leader.")
	e.addMetric("etcd_server_proposals_failed_total", counter, node.Unknown,
		"Writes that ended with an unknown outcome.")
	e.addMetric("etcd_server_health_success", counter, m.healthy.Load(), "Good answers of /health.")
	e.addMetric("etcd_server_health_failures", counter, m.unhealthy.Load(), "Bad answers of /health.")
	if node.Quota > 0 { // alerts divide by it
		e.addMetric("etcd_server_quota_backend_bytes", gauge, node.Quota, "The size above which puts are refused.")
	}

	e.addMetric("etcd_mvcc_db_total_size_in_bytes", gauge, node.Size,
		"Keys, values and history, as they count against the quota.")
	e.addMetric("etcd_mvcc_db_total_size_in_use_in_bytes", gauge, node.Size,
		"The same: there is nothing to defragment.")
	e.addMetric("etcd_debugging_mvcc_keys_total", gauge, node.Keys, "Keys in the store.")
	e.addMetric("etcd_debugging_mvcc_current_revision", gauge, node.Revision, "The revision of the local replica.")
	e.addMetric("etcd_debugging_mvcc_compact_revision", gauge, node.Oldest, "The oldest revision that can be read.")
	e.addMetric("etcd_debugging_mvcc_watcher_total", gauge, own.Watches, "Watches on this server.")
	e.addMetric("etcd_debugging_mvcc_events_total", counter, own.Events, "Events queued for them.")
	e.addMetric("etcd_network_client_grpc_received_bytes_total", counter, m.receivedBytes.Load(),
		"Bytes from gRPC's clients, with HTTP/2's framing.")
	e.addMetric("etcd_network_client_grpc_sent_bytes_total", counter, m.sentBytes.Load(),
		"Bytes to gRPC's clients, with HTTP/2's framing.")
	e.addDiskAndPeers(s.store.IOStats())
	e.addMethods(m.methods)
	e.addProcess()
	e.Write(promtext.Encode("raftstore", node))
	e.Write(promtext.Encode("etcdapi", own))
	w.Header().Set("Content-Type", promtext.ContentType)
	_, _ = e.WriteTo(w) // there is nobody left to tell
}

func (e *exposition) addMethods(byName map[string]*methodMetrics) {
	var methods []*methodMetrics
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		methods = append(methods, byName[name])
	}

	e.beginFamily("grpc_server_started_total", "counter", "Calls that have begun, in gRPC or JSON.")
	for _, m := range methods {
		fmt.Fprintf(e, "grpc_server_started_total{%s} %d\n", m.labels, m.started.Load())
	}

	e.beginFamily("grpc_server_handled_total", "counter", "Calls that have ended.")
	for _, m := range methods {
		for code := range m.handled {
			// Zeros too, or a rate would miss the first failures, and a difference would be empty.
			if n := m.handled[code].Load(); code == 0 || m.started.Load() > 0 {
				fmt.Fprintf(e, "grpc_server_handled_total{grpc_code=%q,%s} %d\n", codes.Code(code), m.labels, n)
			}
		}
	}

	e.beginFamily("grpc_server_handling_seconds", "histogram", "The time that they took.")
	for _, m := range methods {
		if m.started.Load() == 0 {
			continue
		}
		l := raftstore.Latencies{Bounds: latencyBounds[:], Sum: time.Duration(m.nanoseconds.Load())}
		for i := range m.latencies {
			l.Counts = append(l.Counts, m.latencies[i].Load())
		}
		e.addHistogram("grpc_server_handling_seconds", m.labels, l)
	}
}

// addHistogram takes labels without braces, or "".
func (e *exposition) addHistogram(name, labels string, l raftstore.Latencies) {
	var count uint64
	for i, n := range l.Counts {
		bound := "+Inf"
		count += n
		if i < len(l.Bounds) {
			bound = fmt.Sprint(float64(l.Bounds[i]) / float64(time.Second))
		}
		fmt.Fprintf(e, "%s_bucket{%s} %d\n", name, strings.TrimPrefix(labels+`,le="`+bound+`"`, ","), count)
	}

	if labels != "" {
		labels = "{" + labels + "}"
	}

	fmt.Fprintf(e, "%s_sum%s %g\n%[1]s_count%[2]s %[4]d\n", name, labels, l.Sum.Seconds(), count)
}

// addDiskAndPeers names a peer by its ID in the member list.
func (e *exposition) addDiskAndPeers(stats raftstore.IOStats) {
	const fsync = "etcd_disk_wal_fsync_duration_seconds"
	e.beginFamily(fsync, "histogram", "The time to write entries to the log and make them durable.")
	e.addHistogram(fsync, "", stats.LogWrites)

	names := slices.Sorted(maps.Keys(stats.Peers))
	addCounter := func(family, label, help string, value func(raftstore.PeerTraffic) uint64) {
		e.beginFamily(family, "counter", help)
		for _, name := range names {
			fmt.Fprintf(e, "%s{%s=\"%x\"} %d\n", family, label, numericID(name), value(stats.Peers[name]))
		}
	}

	addCounter("etcd_network_peer_sent_bytes_total", "To", "Bytes to a peer.", func(p raftstore.PeerTraffic) uint64 {
		return p.SentBytes
	})

	addCounter("etcd_network_peer_received_bytes_total", "From", "Bytes from a peer.",
		func(p raftstore.PeerTraffic) uint64 { return p.ReceivedBytes })
	addCounter("etcd_network_peer_sent_failures_total", "To",
		"Heartbeats and appends that this node, as leader, could not deliver.",
		func(p raftstore.PeerTraffic) uint64 { return p.Failures })
	const roundTrip = "etcd_network_peer_round_trip_time_seconds"
	e.beginFamily(roundTrip, "histogram", "Round trips between the leader and a follower.")

	for _, name := range names {
		e.addHistogram(roundTrip, fmt.Sprintf(`To="%x"`, numericID(name)), stats.Peers[name].RoundTrips)
	}
}

// addProcess has more than the goroutines only where there is Linux's /proc.
func (e *exposition) addProcess() {
	e.addMetric("go_goroutines", "gauge", runtime.NumGoroutine(), "Goroutines of the process.")
	numberAfter := func(file, label string, skipped int) (float64, bool) {
		text, _ := os.ReadFile(file)
		at := bytes.LastIndex(text, []byte(label))
		if at < 0 {
			return 0, false
		}
		fields := append(strings.Fields(string(text[at+len(label):])), make([]string, skipped+1)...)
		n, err := strconv.ParseFloat(fields[skipped], 64)
		return n, err == nil
	}

	const ticksPerSecond = 100 // USER_HZ, on every architecture that Go supports
	if user, ok := numberAfter("/proc/self/stat", ")", 11); ok {
		system, _ := numberAfter("/proc/self/stat", ")", 12)
		started, _ := numberAfter("/proc/self/stat", ")", 19)
		e.addMetric("process_cpu_seconds_total", "counter", (user+system)/ticksPerSecond, "User and system time.")
		if booted, ok := numberAfter("/proc/stat", "\nbtime", 0); ok {
			e.addMetric("process_start_time_seconds", "gauge", booted+started/ticksPerSecond,
				"When the process began, since 1970.")
		}
	}

	if kibibytes, ok := numberAfter("/proc/self/status", "\nVmRSS:", 0); ok {
		e.addMetric("process_resident_memory_bytes", "gauge", kibibytes*1024, "Resident memory.")
	}
	if limit, ok := numberAfter("/proc/self/limits", "Max open files", 0); ok {
		e.addMetric("process_max_fds", "gauge", limit, "The limit of open files.")
	}
	if open, err := os.ReadDir("/proc/self/fd"); err == nil {
		e.addMetric("process_open_fds", "gauge", len(open), "Open files.")
	}
}
