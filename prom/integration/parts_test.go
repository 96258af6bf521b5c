package integration_test

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/netpolicy/zones"
	"github.com/clusterparts/clusterparts/prom"
	"github.com/clusterparts/clusterparts/promtext"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/service/announce"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/proxy"
)

func zero[S any]() (s S) { return s }

func forwarder() dns.ForwardStats {
	return dns.ForwardStats{
		Upstreams: map[netip.AddrPort]dns.UpstreamStats{netip.MustParseAddrPort("10.0.0.53:53"): {Asked: 7}},
	}
}

func TestLatenciesAreHistogramsAndKeepTheirSums(t *testing.T) {
	latencies := raftstore.Latencies{
		Bounds: []time.Duration{time.Second, 2 * time.Second}, Counts: []uint64{1, 2, 3}, Sum: time.Minute,
	}
	stats := raftstore.IOStats{
		LogWrites: latencies, Peers: map[string]raftstore.PeerTraffic{"a": {RoundTrips: latencies}, "b": {}},
	}

	text := string(promtext.Encode("io", stats))
	for _, want := range []string{
		"io_log_writes_sum_seconds 60", `io_log_writes_seconds_bucket{le="2"} 3`, "io_log_writes_seconds_sum 60",
		`io_peers_round_trips_seconds_count{key="a"} 6`,
	} {
		if !strings.Contains(text, want+"\n") {
			t.Errorf("%q is not in\n%s", want, text)
		}
	}

	collector := prom.Collector("io", func() raftstore.IOStats { return stats })
	err := testutil.CollectAndCompare(collector, strings.NewReader(text),
		"io_log_writes_sum_seconds", "io_log_writes_seconds", "io_peers_round_trips_seconds")
	if err != nil {
		t.Error(err)
	}
}

// The Stats of all parts can be collected together.
func TestParts(t *testing.T) {
	r := prometheus.NewPedanticRegistry()
	for name, c := range map[string]prometheus.Collector{
		"raftstore":       prom.Collector("raftstore", zero[raftstore.Stats]),
		"raftstore_table": prom.Collector("raftstore_table", zero[table.Stats]),
		"membership":      prom.Collector("membership", zero[membership.Stats]),
		"scheduler":       prom.Collector("scheduler", zero[scheduler.Stats]),
		"announce":        prom.Collector("announce", zero[announce.Stats]),
		"proxy":           prom.Collector("proxy", zero[proxy.Stats]),
		"gateway":         prom.Collector("gateway", zero[gateway.Stats]),
		"dns":             prom.Collector("dns", zero[dns.Stats]),
		"dns_zone":        prom.Collector("dns_zone", zero[dns.ZoneStats]),
		"dns_forwarder":   prom.Collector("dns_forwarder", forwarder),
		"netpolicy":       prom.Collector("netpolicy", zero[netpolicy.Stats]),
		"zones":           prom.Collector("zones", zero[zones.Stats]),
	} {
		if err := r.Register(c); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if n := testutil.CollectAndCount(c); n < 2 {
			t.Errorf("%s has %d metrics", name, n)
		}
	}

	if err := testutil.GatherAndCompare(r, strings.NewReader(`
# HELP dns_forwarder_upstreams_asked_total Field Asked of the Stats of dns_forwarder.
# TYPE dns_forwarder_upstreams_asked_total counter
dns_forwarder_upstreams_asked_total{upstream="10.0.0.53:53"} 7
`), "dns_forwarder_upstreams_asked_total"); err != nil {
		t.Error(err)
	}

	problems, err := testutil.GatherAndLint(r)
	if err != nil {
		t.Fatal(err)
	}

	for _, p := range problems {
		t.Errorf("%s: %s", p.Metric, p.Text)
	}
}
