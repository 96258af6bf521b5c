package integration_test

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/prom"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/service/gateway"
)

const (
	rulesFile      = "../alerts.yml"
	scrapeInterval = 30 * time.Second
	year           = 365 * 24 * time.Hour
)

// monitored is a cluster, and perhaps a gateway, with the samples that Prometheus would have of them.
type monitored struct {
	*raftstoretest.Cluster
	t       *testing.T
	ca      *certs.Authority
	gateway *gateway.Gateway
	scrapes []map[string]string // values by series
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (m *monitored) start(voters int, configure func(*raftstore.Config)) {
	if configure == nil {
		configure = func(*raftstore.Config) {}
	}
	m.Cluster = raftstoretest.New(m.t, voters, raftstoretest.Configure(configure))
}

func (m *monitored) tlsConfig(name string, life time.Duration) *tls.Config {
	cert, key, err := m.ca.Issue(name, life)
	if err != nil {
		m.t.Fatal(err)
	}
	return &tls.Config{Certificates: []tls.Certificate{must(tls.X509KeyPair(cert, key))}, RootCAs: m.ca.Pool()}
}

func (m *monitored) startGateway(life time.Duration) {
	secure := &gateway.ServerTLS{Certificates: m.tlsConfig("shop.example", life).Certificates}
	routes := must(gateway.NewRoutes(gateway.Spec{Listeners: []gateway.Listener{{Addr: ":443", TLS: secure}}}))

	m.gateway = must(gateway.Open(gateway.Config{Routes: routes, Network: m.Network("gateway")}))
	m.t.Cleanup(func() { m.gateway.Close() })
}

func (m *monitored) put(bytes int) {
	must(m.Leader().Put(m.t.Context(), "k", make([]byte, bytes)))
}

// run scrapes for so many minutes, and calls step, which may be nil, before each scrape.
func (m *monitored) run(minutes int, step func()) {
	for range time.Duration(minutes) * time.Minute / scrapeInterval {
		next := time.Now().Add(scrapeInterval)
		if step != nil {
			step()
		}
		time.Sleep(time.Until(next))
		m.scrape()
	}
}

func (m *monitored) scrape() {
	registry := prometheus.NewPedanticRegistry()
	register := func(instance string, c prometheus.Collector) {
		prometheus.WrapRegistererWith(prometheus.Labels{"job": "app", "instance": instance}, registry).MustRegister(c)
	}

	for _, s := range m.Stores() {
		register(s.Stats().Name, prom.Collector("raftstore", s.Stats))
	}
	if m.gateway != nil {
		register("edge", prom.Collector("gateway", m.gateway.Stats))
	}

	var text strings.Builder
	for _, family := range must(registry.Gather()) {
		must(expfmt.MetricFamilyToText(&text, family))
	}

	samples := map[string]string{}
	for line := range strings.Lines(text.String()) {
		if i := strings.LastIndexByte(line, ' '); line[0] != '#' {
			samples[line[:i]] = strings.TrimSpace(line[i:])
		}
	}
	m.scrapes = append(m.scrapes, samples)
}

type object = map[string]any

// inputSeries returns the samples in promtool's notation.
func (m *monitored) inputSeries() (input []object) {
	values := map[string][]string{}
	for i, samples := range m.scrapes {
		for series, value := range samples {
			if values[series] == nil {
				values[series] = slices.Repeat([]string{"stale"}, len(m.scrapes))
			}
			values[series][i] = value
		}
	}

	for series, list := range values {
		input = append(input, object{"series": series, "values": strings.Join(list, " ")})
	}
	return input
}

// checkAlerts checks that exactly these alerts have fired at some time.
func (m *monitored) checkAlerts(t *testing.T, promtool string, alerts []string) {
	want := []object{}
	for _, name := range alerts {
		want = append(want, object{"labels": fmt.Sprintf("{alertname=%q}", name), "value": 1})
	}

	file := filepath.Join(t.TempDir(), "test.yml")
	text := must(json.Marshal(object{
		"rule_files":          []string{must(filepath.Abs(rulesFile))},
		"evaluation_interval": scrapeInterval.String(),
		"tests": []object{{
			"interval":     scrapeInterval.String(),
			"input_series": m.inputSeries(),
			"promql_expr_test": []object{{
				"expr":        `group by (alertname) (count_over_time(ALERTS{alertstate="firing"}[1d]))`,
				"eval_time":   fmt.Sprint((len(m.scrapes)-1)*int(scrapeInterval.Seconds()), "s"),
				"exp_samples": want,
			}},
		}},
	}))
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}

	if out, err := exec.CommandContext(t.Context(), promtool, "test", "rules", file).CombinedOutput(); err != nil {
		t.Errorf("promtool: %v\n%s", err, out)
	}
}

var alertCases = []struct {
	name    string
	alerts  []string
	provoke func(m *monitored)
}{
	{"rolling update", nil, func(m *monitored) {
		m.start(3, func(c *raftstore.Config) { c.TLS, c.SnapshotBytes = m.tlsConfig(c.Name, year/4), 1<<20 })
		m.startGateway(year / 4)
		for _, name := range m.Names() {
			m.Disk(name).SetCapacity(1 << 30)
		}

		write := func() { m.put(100 << 10) }
		m.run(3, write)
		for _, name := range m.Names() {
			if err := m.Node(name).GracefulStop(m.t.Context()); err != nil {
				m.t.Fatal(err)
			}
			m.Stop(name)
			m.run(2, write)
			m.Restart(name)
			m.run(1, write)
		}
		m.run(16, write)
	}},
	{"idle only voter with a secret", nil, func(m *monitored) {
		const secret = "J7QX2MZK4TBW6RVN3HDC5YGPLA"
		m.start(1, func(c *raftstore.Config) { c.TLS = must(raftstore.SecretTLS(c.Name, secret)) })
		m.run(17, nil)
	}},
	{"lost quorum", []string{"RaftstoreNoLeader"}, func(m *monitored) {
		m.start(3, nil)
		m.Kill("n0")
		m.Kill("n1")
		m.run(3, nil)
	}},
	{"failed only voter", []string{"RaftstoreNoLeader"}, func(m *monitored) {
		m.start(1, nil)
		store := m.Leader()
		m.FailDisk("n0", errors.New("broken"))
		_, _ = store.Put(m.t.Context(), "k", nil)
		m.run(3, nil)
	}},
	{"lost voter", []string{"RaftstoreNoFailureTolerance"}, func(m *monitored) {
		m.start(3, nil)
		m.Kill("n0")
		m.run(17, nil)
	}},
	{"elections", []string{"RaftstoreFrequentElections"}, func(m *monitored) {
		m.start(3, nil)
		m.run(7, func() {
			m.Partition([]string{m.Leader().Stats().Name})
			time.Sleep(5 * time.Second)
			m.Heal()
		})
	}},
	{"hanging follower", []string{"RaftstoreReplicaLagging"}, func(m *monitored) {
		m.start(1, nil)
		learner := m.Add(func(c *raftstore.Config) { c.Learner = true })
		m.Ready()

		repaired := make(chan struct{})
		defer close(repaired)
		m.Disk(learner).Intercept(func(op disk.Op) disk.Fault {
			if op.Kind.Changes() {
				<-repaired
			}
			return disk.Fault{}
		})
		m.run(14, func() { m.put(1) })
	}},
	{"slow disk", []string{"RaftstoreSlowFsync"}, func(m *monitored) {
		m.start(1, nil)
		m.SlowDisk("n0", 300*time.Millisecond)
		m.run(12, func() { m.put(1) })
	}},
	{"quota", []string{"RaftstoreQuotaNearlyFull"}, func(m *monitored) {
		m.start(1, func(c *raftstore.Config) { c.Quota = 1 << 20 })
		m.put(900 << 10)
		m.run(6, nil)
	}},
	{"filling disk", []string{"RaftstoreDiskNearlyFull"}, func(m *monitored) {
		m.start(1, nil)
		m.Disk("n0").SetCapacity(m.Disk("n0").Used() * 3 / 2)
		m.run(6, nil)
	}},
	{"snapshots", []string{"RaftstoreSnapshotsFailing"}, func(m *monitored) {
		m.start(1, func(c *raftstore.Config) { c.SnapshotBytes = 1 << 20 })
		m.Disk("n0").Intercept(func(op disk.Op) (f disk.Fault) {
			if op.Kind == disk.Write && strings.Contains(op.Name, ".snap") {
				f.Err = disk.ErrFull
			}
			return f
		})
		m.run(6, func() { m.put(300 << 10) })
	}},
	{"overload", []string{"RaftstoreOverloaded"}, func(m *monitored) {
		m.start(1, nil)
		m.ThrottleDisk("n0", 8<<20)
		m.run(18, func() {
			ctx, cancel := context.WithTimeout(m.t.Context(), 500*time.Millisecond)
			defer cancel()

			var puts sync.WaitGroup
			for range 100 {
				puts.Go(func() { _, _ = m.Any().Put(ctx, "k", make([]byte, 80<<10)) })
			}
			puts.Wait()
		})
	}},
	{"watcher behind the history", []string{"RaftstoreListsRepeated"}, func(m *monitored) {
		m.start(1, func(c *raftstore.Config) { c.HistoryBytes = 64 << 10 })
		time.Sleep(time.Second) // the limit takes effect a few log entries after the election
		m.run(18, func() {
			m.put(100 << 10)
			for _, err := range m.Any().History(m.t.Context(), raftstore.Range{}, 1) {
				if !errors.As(err, new(*raftstore.CompactedError)) {
					m.t.Fatal(err)
				}
			}
		})
	}},
	{"wrong clock", []string{"RaftstoreClockSkew"}, func(m *monitored) {
		m.start(3, nil)
		m.SkewClock("n1", -5*time.Second)
		m.run(6, nil)
	}},
	{"leaked leases", []string{"RaftstoreQuotaNearlyFull"}, func(m *monitored) {
		m.start(1, func(c *raftstore.Config) { c.Quota = 64 << 10 })
		for range 450 {
			must(m.Any().GrantLease(m.t.Context(), 0, time.Hour))
		}
		m.run(7, nil)
	}},
	{"denied client", []string{"RaftstoreCallsDenied"}, func(m *monitored) {
		m.start(1, func(c *raftstore.Config) {
			c.TLS = m.tlsConfig(c.Name, year)
			c.Permissions = raftstore.Permissions{{Name: "n0", Write: []string{""}}, {Name: "app", ClientOnly: true}}
		})

		app := must(client.Open(client.Config{
			Servers: []string{m.Addr("n0")}, Network: m.Network("app"), TLS: m.tlsConfig("app", year),
		}))
		defer app.Close()

		m.run(12, func() {
			ctx, cancel := context.WithTimeout(m.t.Context(), 10*time.Second)
			defer cancel()
			if _, err := app.Get(ctx, "k"); !errors.Is(err, raftstore.ErrDenied) {
				m.t.Fatal(err)
			}
		})
	}},
	{"certificate", []string{"RaftstoreCertificateExpiring"}, func(m *monitored) {
		m.start(1, func(c *raftstore.Config) { c.TLS = m.tlsConfig(c.Name, time.Hour) })
		m.run(58, nil)
	}},
	{"gateway's certificate", []string{"GatewayCertificateExpiring"}, func(m *monitored) {
		m.Cluster = raftstoretest.Empty(m.t)
		m.startGateway(time.Hour)
		m.run(58, nil)
	}},
}

func TestAlertsFireOnRealStores(t *testing.T) {
	scale.Gate(t)
	promtool := need.Program(t, "promtool")

	for _, c := range alertCases {
		t.Run(c.name, func(t *testing.T) {
			var m *monitored
			synctest.Test(t, func(t *testing.T) {
				t.Cleanup(func() { time.Sleep(time.Minute) }) // the timers of raft run out
				m = &monitored{t: t, ca: must(certs.NewAuthority("ca", 10*year))}
				c.provoke(m)
			})
			m.checkAlerts(t, promtool, c.alerts)
		})
	}
}

func TestEachAlertHasATestAndAnAction(t *testing.T) {
	var provoked []string
	for _, c := range alertCases {
		provoked = append(provoked, c.alerts...)
	}

	manual := string(must(os.ReadFile("../../docs/parts/raftstore.md")))
	_, section, _ := strings.Cut(manual, "\n## Monitor\n")
	section, _, _ = strings.Cut(section, "\n## ")

	link := regexp.MustCompile(`runbook_url: https://\S+/docs/parts/raftstore\.md#monitor\s`)
	for _, rule := range strings.Split(string(must(os.ReadFile(rulesFile))), "- alert: ")[1:] {
		name := strings.Fields(rule)[0]
		if !slices.Contains(provoked, name) {
			t.Errorf("no test provokes %s", name)
		}
		if !link.MatchString(rule) || !strings.Contains(section, "| `"+name+"` |") {
			t.Errorf("%s does not link to an action in the manual", name)
		}
	}
}
