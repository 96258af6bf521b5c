package etcdapi

import (
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/clusterparts/clusterparts/internal/exposition"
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
	labels      exposition.Labels
	started     atomic.Uint64
	handled     [codes.Unauthenticated + 1]atomic.Uint64
	latencies   [len(latencyBounds) + 1]atomic.Uint64
	nanoseconds atomic.Int64
}

func (m *serverMetrics) addService(service *grpc.ServiceDesc) {
	add := func(method, kind string) {
		labels := exposition.NewLabels("grpc_method", method, "grpc_service", service.ServiceName, "grpc_type", kind)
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

// metricsPage is the answer to one scrape.
type metricsPage struct{ exposition.Text }

func (p *metricsPage) addGauge(name string, value float64, help string) {
	p.Single(name, exposition.Gauge, help, "", value)
}

func (p *metricsPage) addCounter(name string, value float64, help string) {
	p.Single(name, exposition.Counter, help, "", value)
}

// addInfo adds a metric that only carries a label.
func (p *metricsPage) addInfo(name, label, value, help string) {
	p.Single(name, exposition.Gauge, help, exposition.NewLabels(label, value), 1)
}

func oneIf(isTrue bool) float64 {
	if isTrue {
		return 1
	}
	return 0
}

// formatMemberID returns the ID that a node has in the member list.
func formatMemberID(name string) string { return strconv.FormatUint(numericID(name), 16) }

// serveMetrics leaves out those of etcd's metrics that have no meaning here, so that their panels stay empty.
func (s *Server) serveMetrics(w http.ResponseWriter, _ *http.Request) {
	var p metricsPage
	node, own, m := s.store.Stats(), s.Stats(), &s.metrics

	p.addInfo("etcd_server_version", "server_version", Version, "The version of etcd whose API is served.")
	p.addInfo("etcd_cluster_version", "cluster_version", strings.TrimSuffix(clusterVersion, ".0"),
		"Its major and minor version.")
	p.addInfo("etcd_server_id", "server_id", formatMemberID(node.Name), "The member's ID.")

	p.addGauge("etcd_server_has_leader", oneIf(node.Leader != ""), "1 if a leader is known.")
	p.addGauge("etcd_server_is_leader", oneIf(node.Leading), "1 if this node leads.")
	p.addGauge("etcd_server_is_learner", oneIf(s.isLearner()), "1 if this node does not vote.")
	p.addCounter("etcd_server_leader_changes_seen_total", float64(m.leaderChanges.Load()),
		"Terms with a leader, sampled four times a second.")

	p.addGauge("etcd_server_proposals_committed_total", float64(max(node.Commit, node.Applied)),
		"Index of the last committed log entry, which may hold many writes.")
	p.addGauge("etcd_server_proposals_applied_total", float64(node.Applied), "Index of the last applied log entry.")
	p.addGauge("etcd_server_proposals_pending", float64(node.QueuedOps),
		"Writes that wait to be sent to the leader.")
	p.addCounter("etcd_server_proposals_failed_total", float64(node.Unknown),
		"Writes that ended with an unknown outcome.")
	p.addCounter("etcd_server_health_success", float64(m.healthy.Load()), "Good answers of /health.")
	p.addCounter("etcd_server_health_failures", float64(m.unhealthy.Load()), "Bad answers of /health.")
	if node.Quota > 0 { // alerts divide by it
		p.addGauge("etcd_server_quota_backend_bytes", float64(node.Quota), "The size above which puts are refused.")
	}

	p.addGauge("etcd_mvcc_db_total_size_in_bytes", float64(node.Size),
		"Keys, values and history, as they count against the quota.")
	p.addGauge("etcd_mvcc_db_total_size_in_use_in_bytes", float64(node.Size),
		"The same: there is nothing to defragment.")
	p.addGauge("etcd_debugging_mvcc_keys_total", float64(node.Keys), "Keys in the store.")
	p.addGauge("etcd_debugging_mvcc_current_revision", float64(node.Revision), "The revision of the local replica.")
	p.addGauge("etcd_debugging_mvcc_compact_revision", float64(node.Oldest),
		"The oldest revision that can be read.")
	p.addGauge("etcd_debugging_mvcc_watcher_total", float64(own.Watches), "Watches on this server.")
	p.addCounter("etcd_debugging_mvcc_events_total", float64(own.Events), "Events queued for them.")
	p.addCounter("etcd_network_client_grpc_received_bytes_total", float64(m.receivedBytes.Load()),
		"Bytes from gRPC's clients, with HTTP/2's framing.")
	p.addCounter("etcd_network_client_grpc_sent_bytes_total", float64(m.sentBytes.Load()),
		"Bytes to gRPC's clients, with HTTP/2's framing.")

	p.addDiskAndPeers(s.store.IOStats())
	p.addMethods(m.methods)
	p.AddProcess()
	page := slices.Concat(p.Bytes, promtext.Encode("raftstore", node), promtext.Encode("etcdapi", own))

	w.Header().Set("Content-Type", exposition.ContentType)
	_, _ = w.Write(page) // there is nobody left to tell
}

func (p *metricsPage) addMethods(byName map[string]*methodMetrics) {
	var methods []*methodMetrics
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		methods = append(methods, byName[name])
	}

	p.Declare("grpc_server_started_total", exposition.Counter, "Calls that have begun, in gRPC or JSON.")
	for _, m := range methods {
		p.Add(m.labels, float64(m.started.Load()))
	}

	p.Declare("grpc_server_handled_total", exposition.Counter, "Calls that have ended.")
	for _, m := range methods {
		for code := range m.handled {
			// Zeros too, or a rate would miss the first failures, and a difference would be empty.
			if n := m.handled[code].Load(); code == 0 || m.started.Load() > 0 {
				p.Add(exposition.NewLabels("grpc_code", codes.Code(code).String())+","+m.labels, float64(n))
			}
		}
	}

	p.Declare("grpc_server_handling_seconds", exposition.Histogram, "The time that they took.")
	for _, m := range methods {
		if m.started.Load() == 0 {
			continue
		}
		l := raftstore.Latencies{Bounds: latencyBounds[:], Sum: time.Duration(m.nanoseconds.Load())}
		for i := range m.latencies {
			l.Counts = append(l.Counts, m.latencies[i].Load())
		}
		p.addLatencies(m.labels, l)
	}
}

func (p *metricsPage) addLatencies(labels exposition.Labels, l raftstore.Latencies) {
	var bounds []float64
	for _, bound := range l.Bounds {
		bounds = append(bounds, float64(bound)/float64(time.Second)) // Seconds rounds twice, which a label would show
	}

	p.AddHistogram(labels, bounds, l.Counts, l.Sum.Seconds())
}

func (p *metricsPage) addDiskAndPeers(stats raftstore.IOStats) {
	p.Declare("etcd_disk_wal_fsync_duration_seconds", exposition.Histogram,
		"The time to write entries to the log and make them durable.")
	p.addLatencies("", stats.LogWrites)

	names := slices.Sorted(maps.Keys(stats.Peers))
	addForPeers := func(family, label, help string, value func(raftstore.PeerTraffic) uint64) {
		p.Declare(family, exposition.Counter, help)
		for _, name := range names {
			p.Add(exposition.NewLabels(label, formatMemberID(name)), float64(value(stats.Peers[name])))
		}
	}

	addForPeers("etcd_network_peer_sent_bytes_total", "To", "Bytes to a peer.",
		func(t raftstore.PeerTraffic) uint64 { return t.SentBytes })
	addForPeers("etcd_network_peer_received_bytes_total", "From", "Bytes from a peer.",
		func(t raftstore.PeerTraffic) uint64 { return t.ReceivedBytes })
	addForPeers("etcd_network_peer_sent_failures_total", "To",
		"Heartbeats and appends that this node, as leader, could not deliver.",
		func(t raftstore.PeerTraffic) uint64 { return t.Failures })

	p.Declare("etcd_network_peer_round_trip_time_seconds", exposition.Histogram,
		"Round trips between the leader and a follower.")
	for _, name := range names {
		p.addLatencies(exposition.NewLabels("To", formatMemberID(name)), stats.Peers[name].RoundTrips)
	}
}
