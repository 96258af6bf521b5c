package integration_test

import (
	"fmt"
	"maps"
	"math"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/prom"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// listSeries returns a sorted line for each series, with all that is known of it.
func listSeries(families []*dto.MetricFamily) (lines []string) {
	for _, f := range families {
		for _, m := range f.GetMetric() {
			labels := map[string]string{}
			for _, l := range m.GetLabel() {
				labels[l.GetName()] = l.GetValue()
			}
			lines = append(lines, fmt.Sprintln(f.GetName(), labels, f.GetType(),
				m.GetGauge().GetValue()+m.GetCounter().GetValue(), f.GetHelp(), listBuckets(m.GetHistogram())))
		}
	}

	slices.Sort(lines)
	return lines
}

// listBuckets leaves out the bucket without a bound, which only the text format has.
func listBuckets(h *dto.Histogram) []float64 {
	numbers := []float64{float64(h.GetSampleCount()), h.GetSampleSum()}
	for _, b := range h.GetBucket() {
		if !math.IsInf(b.GetUpperBound(), 1) {
			numbers = append(numbers, b.GetUpperBound(), float64(b.GetCumulativeCount()))
		}
	}
	return numbers
}

// compareMetrics checks that the node's own encoder and prom agree, and returns the series. Nothing else may run
// meanwhile.
func compareMetrics(t *testing.T, n *cluster.Node) string {
	t.Helper()
	synctest.Wait()
	w := httptest.NewRecorder()
	n.Handler().ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
	if expfmt.ResponseFormat(w.Header()).FormatType() != expfmt.TypeTextPlain {
		t.Errorf("Prometheus does not know the format %v", w.Header())
	}

	parser := expfmt.NewTextParser(model.LegacyValidation)
	parsed, err := parser.TextToMetricFamilies(w.Body)
	if err != nil {
		t.Fatal(err)
	}

	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(prom.Collector("cluster", n.Stats))

	gathered, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}

	served, collected := listSeries(slices.Collect(maps.Values(parsed))), listSeries(gathered)
	if !slices.Equal(served, collected) {
		t.Errorf("%s serves\n%s\nand prom collects\n%s", n.Name(), served, collected)
	}

	return strings.Join(served, "")
}

func TestHandlerServesWhatPromCollects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, err := cluster.Local(t.Context(), cluster.LocalConfig{
			Nodes:    4,
			InMemory: true,
			Configure: func(c *cluster.Config) {
				if c.Name == "n4" {
					c.Tune = func(p *cluster.Parts) { p.Store = nil }
				} else { // without listeners it needs no network
					c.Tune = func(p *cluster.Parts) {
						p.Proxy = &proxy.Config{Mode: proxy.Userspace, Network: c.Network}
					}
				}
			},
		})

		if err != nil {
			t.Fatal(err)
		}
		defer time.Sleep(time.Minute) // the timers of raft and memberlist run out
		defer c.Close()

		time.Sleep(time.Second)

		leader := c.Node(c.Node("n1").Leader())
		series := compareMetrics(t, leader)
		for _, part := range []string{
			"store", "members", "scheduler", "endpoints", "dialer", "proxy", "zone", "dns", "policy",
		} {
			if !strings.Contains(series, "\ncluster_"+part+"_") {
				t.Errorf("no series of %s in\n%s", part, series)
			}
		}

		if series := compareMetrics(t, c.Node("n4")); strings.Contains(series, "cluster_store_") {
			t.Errorf("a node without a store has\n%s", series)
		}

		c.Partition(leader.Name())
		time.Sleep(time.Minute)
		compareMetrics(t, leader)
		leader.Close()
		compareMetrics(t, leader)
	})
}

// The Enforcer needs a kernel, so this test sets its Stats itself.
func TestClusterMetricsFollowConventions(t *testing.T) {
	stats := cluster.Stats{
		Waiting:  "free text",
		Nodes:    map[state.NodeState]int{cluster.Up: 1},
		Enforcer: &netpolicy.Stats{HostWarnings: "free text"},
	}
	for field, value := range reflect.ValueOf(&stats).Elem().Fields() {
		if field.Type.Kind() == reflect.Pointer && value.IsNil() {
			value.Set(reflect.New(field.Type.Elem()))
		}
	}

	stats.Store.Waiting, stats.Proxy.HostWarnings = "free text", "free text"
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(prom.Collector("cluster", func() cluster.Stats { return stats }))
	if problems, err := testutil.GatherAndLint(registry); err != nil || len(problems) > 0 {
		t.Errorf("%v: %v", err, problems)
	}

	families, _ := registry.Gather()
	series := strings.Join(listSeries(families), "")
	if strings.Contains(series, "free text") || !strings.Contains(series, "cluster_enforcer_commits_total") {
		t.Errorf("the series are\n%s", series)
	}
}
