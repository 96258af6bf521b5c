package prom_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/clusterparts/clusterparts/prom"
)

type mode int

func (m mode) String() string { return [...]string{"user space", "nftables"}[m] }

type revision uint64

type base struct {
	Uptime time.Duration
}

type peer struct {
	Alive   bool
	Packets uint64
	Name    string // within a map there is no info metric
}

type stats struct {
	base // unexported, so its fields produce no metrics
	Base

	Leader   string
	Mode     mode
	Revision revision
	Keys     int
	Applied  uint64
	Entries  uint64
	UDP, TCP uint64
	TCPConns int
	NXDomain uint64
	Synced   bool
	Load     float64
	Lag      time.Duration
	Started  time.Time
	Never    time.Time
	Log      struct {
		Bytes   int64
		Batches uint64
	}
	Queue   uint64          `prom:"gauge"`
	Steps   int             `prom:"counter"`
	Secret  int             `prom:"-"`
	Peers   map[string]peer `prom:"label=peer"`
	Answers map[int]uint64  `prom:"label=code"`
	Delays  map[string]*time.Duration
	Extra   *struct{ N int }
	Missing *struct{ N, M int }
	Nobody  *string
	List    []int
	Any     any
	hidden  int
}

type Base struct{ Uptime time.Duration }

func sample() stats {
	d := 1500 * time.Millisecond
	s := stats{
		Base:     Base{time.Minute},
		Leader:   "n1\xff",
		Mode:     1,
		Revision: 7,
		Keys:     -3,
		Applied:  5,
		Entries:  1 << 40,
		UDP:      1,
		TCP:      2,
		TCPConns: 3,
		NXDomain: 4,
		Synced:   true,
		Load:     0.25,
		Lag:      d,
		Started:  time.Unix(1000, 5e8),
		Queue:    9,
		Steps:    11,
		Secret:   1,
		Peers:    map[string]peer{"a": {Alive: true, Packets: 1}, "b": {}},
		Answers:  map[int]uint64{200: 4, 404: 1},
		Delays:   map[string]*time.Duration{"x": &d, "y": nil},
		Extra:    &struct{ N int }{6},
		hidden:   1,
	}

	s.Log.Bytes, s.Log.Batches = 12, 13
	s.base.Uptime = time.Hour
	return s
}

const want = `
part_uptime_seconds gauge 60
part_info{leader="n1�",mode="nftables",nobody=""} gauge 1
part_revision gauge 7
part_keys gauge -3
part_applied gauge 5
part_entries_total counter 1.099511627776e+12
part_udp_total counter 1
part_tcp_total counter 2
part_tcp_conns gauge 3
part_nx_domain_total counter 4
part_synced gauge 1
part_load gauge 0.25
part_lag_seconds gauge 1.5
part_started_timestamp_seconds gauge 1000.5
part_never_timestamp_seconds gauge 0
part_log_bytes gauge 12
part_log_batches_total counter 13
part_queue gauge 9
part_steps_total counter 11
part_peers_alive{peer="a"} gauge 1
part_peers_alive{peer="b"} gauge 0
part_peers_packets_total{peer="a"} counter 1
part_peers_packets_total{peer="b"} counter 0
part_answers_total{code="200"} counter 4
part_answers_total{code="404"} counter 1
part_delays_seconds{key="x"} gauge 1.5
part_extra_n gauge 6
`

// lines returns the metrics of r in the format of want.
func lines(t *testing.T, r prometheus.Gatherer) []string {
	t.Helper()
	families, err := r.Gather()
	if err != nil {
		t.Fatal(err)
	}

	var out []string
	for _, f := range families {
		if f.GetHelp() == "" {
			t.Errorf("%s has no help", f.GetName())
		}

		for _, m := range f.GetMetric() {
			var labels []string
			for _, l := range m.GetLabel() {
				labels = append(labels, fmt.Sprintf("%s=%q", l.GetName(), l.GetValue()))
			}

			series := f.GetName()
			if len(labels) > 0 {
				series += "{" + strings.Join(labels, ",") + "}"
			}

			out = append(out, fmt.Sprintf("%s %s %v",
				series, strings.ToLower(f.GetType().String()), m.GetGauge().GetValue()+m.GetCounter().GetValue()))
		}
	}

	slices.Sort(out)
	return out
}

func TestCollector(t *testing.T) {
	r := prometheus.NewPedanticRegistry()
	if err := r.Register(prom.Collector("part", sample)); err != nil {
		t.Fatal(err)
	}

	got, wanted := lines(t, r), strings.Split(strings.TrimSpace(want), "\n")
	slices.Sort(wanted)
	if !slices.Equal(got, wanted) {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(wanted, "\n"))
	}

	problems, err := testutil.GatherAndLint(r)
	if err != nil {
		t.Fatal(err)
	}

	for _, p := range problems {
		t.Errorf("%s: %s", p.Metric, p.Text)
	}
}

// A struct of another package cannot be tagged, so the field that holds it says what to leave out.
func TestOmit(t *testing.T) {
	type outer struct {
		Self  *peer           `prom:"omit=Name,omit=Alive"`
		Other peer            `prom:"omit=Packets"`
		Peers map[string]peer `prom:"label=peer,omit=Packets"`
	}

	p := peer{Alive: true, Packets: 3, Name: "a"}
	r := prometheus.NewPedanticRegistry()
	r.MustRegister(prom.Collector("part", func() outer { return outer{&p, p, map[string]peer{"a": p}} }))

	wanted := []string{
		`part_info{other_name="a"} gauge 1`, "part_other_alive gauge 1", `part_peers_alive{peer="a"} gauge 1`,
		"part_self_packets_total counter 3",
	}
	if got := lines(t, r); !slices.Equal(got, wanted) {
		t.Errorf("got %q, want %q", got, wanted)
	}
}

// Pointers to Stats are accepted. A nil pointer produces only the info metric.
func TestPointer(t *testing.T) {
	s := sample()
	p := &s
	c := prom.Collector("part", func() *stats { return p })

	full := testutil.CollectAndCount(c)
	if full != strings.Count(strings.TrimSpace(want), "\n")+1 {
		t.Errorf("%d metrics", full)
	}

	p = nil
	if n := testutil.CollectAndCount(c); n != 1 {
		t.Errorf("%d metrics of nil", n)
	}
}

func TestSeveralParts(t *testing.T) {
	r := prometheus.NewPedanticRegistry()
	for _, n := range []string{"a", "b"} {
		err := prometheus.WrapRegistererWith(prometheus.Labels{"node": n}, r).Register(prom.Collector("part", sample))
		if err != nil {
			t.Fatal(err)
		}
	}

	if err := r.Register(prom.Collector("other", sample)); err != nil {
		t.Fatal(err)
	}
	if _, err := r.Gather(); err != nil {
		t.Error(err)
	}
}

func TestUnusable(t *testing.T) {
	for _, c := range []struct {
		name string
		c    prometheus.Collector
		want string
	}{
		{"name", prom.Collector("a b", sample), `"a b" is not a valid metric prefix`},
		{"empty name", prom.Collector("", sample), `"" is not a valid`},
		{"type", prom.Collector("x", func() int { return 1 }), "stats returns int, which is no struct"},
		{"nil", prom.Collector[stats]("x", nil), "stats is nil"},
		{"twice", prom.Collector("x", func() (s struct {
			LogBytes int
			Log      struct{ Bytes int }
		}) {
			return s
		}), "two fields are called x_log_bytes"},
	} {
		err := prometheus.NewRegistry().Register(c.c)
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v", c.name, err)
		}
		if _, err := testutil.CollectAndLint(c.c); err == nil {
			t.Errorf("%s: collects all the same", c.name)
		}
	}
}

type chain struct {
	N    int
	Next *chain
}

// A recursive type does not cause infinite recursion.
func TestRecursiveType(t *testing.T) {
	end := &chain{N: 1}
	c := &chain{N: 2, Next: end}
	end.Next = c
	if err := prometheus.NewRegistry().Register(prom.Collector("x", func() *chain { return c })); err != nil {
		t.Error(err)
	}
}

func TestConcurrent(t *testing.T) {
	r := prometheus.NewPedanticRegistry()
	if err := r.Register(prom.Collector("part", sample)); err != nil {
		t.Fatal(err)
	}

	var wg sync.WaitGroup
	errs := make([]error, 8)
	for i := range errs {
		wg.Go(func() { _, errs[i] = r.Gather() })
	}

	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		t.Error(err)
	}
}

func Example() {
	type Stats struct {
		Keys     int
		Revision uint64
		Writes   uint64
		Lag      time.Duration
		Leader   string
	}

	c := prom.Collector("store", func() Stats {
		return Stats{Keys: 3, Revision: 8, Writes: 5, Lag: 250 * time.Millisecond, Leader: "n2"}
	})

	r := prometheus.NewRegistry()
	r.MustRegister(c)

	families, err := r.Gather()
	if err != nil {
		fmt.Println(err)
		return
	}

	for _, f := range families {
		m := f.GetMetric()[0]
		fmt.Println(f.GetName(), f.GetType(), m.GetGauge().GetValue()+m.GetCounter().GetValue())
	}
	// Output:
	// store_info GAUGE 1
	// store_keys GAUGE 3
	// store_lag_seconds GAUGE 0.25
	// store_revision GAUGE 8
	// store_writes_total COUNTER 5
}
