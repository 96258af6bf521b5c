package main

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

func TestMain(m *testing.M) { nstest.Main(m) }

// figures returns a measureFunc that yields fs in order.
func figures(fs ...float64) measureFunc {
	return func(context.Context) (float64, error) {
		f := fs[0]
		fs = fs[1:]
		return f, nil
	}
}

func fails(err error) measureFunc { return func(context.Context) (float64, error) { return 0, err } }

func TestVerdicts(t *testing.T) {
	broken := errors.New("broken")
	for _, tt := range []struct {
		name         string
		target       target
		ours, theirs measureFunc
		want         verdict
		ours2        float64 // median
		ratio        float64 // NaN: none
	}{
		{"at least, reached", ratioAtLeast(2), figures(4, 4, 4), figures(2, 2, 2), met, 4, 2},
		{"at least, missed", ratioAtLeast(2), figures(3.9, 3.9, 3.9), figures(2, 2, 2), missed, 3.9, 1.95},
		{"at most, reached", ratioAtMost(0.5), figures(1, 1, 1), figures(2, 2, 2), met, 1, 0.5},
		{"at most, missed", ratioAtMost(0.5), figures(1.1, 1.1, 1.1), figures(2, 2, 2), missed, 1.1, 0.55},
		{"one bad round of three", ratioAtLeast(2), figures(4, 1, 4), figures(2, 2, 2), met, 4, 2},
		{"two bad rounds of three", ratioAtLeast(2), figures(4, 1, 1), figures(2, 2, 2), missed, 1, 0.5},
		{"the median of the ratios, not the ratio of the medians", ratioAtLeast(2), figures(10, 1, 6), figures(5, 4, 1), met, 6, 2},
		{"our figure alone, reached", figureAtMost(12), figures(12, 12, 12), figures(1, 1, 1), met, 12, 12},
		{"our figure alone, missed", figureAtMost(12), figures(13, 13, 13), figures(90, 90, 90), missed, 13, 13.0 / 90},
		{"zero of something", figureAtMost(0), figures(0, 0, 0), figures(0, 0, 0), met, 0, math.NaN()},
		{"something against zero", figureAtMost(0), figures(1, 1, 1), figures(0, 0, 0), missed, 1, math.NaN()},
		{"no ratio is no success", ratioAtLeast(1), figures(0, 0, 0), figures(0, 0, 0), missed, 0, math.NaN()},
		{"no ratio is no success, lower is better", ratioAtMost(1), figures(0, 0, 0), figures(0, 0, 0), missed, 0, math.NaN()},
		{"a regression limit, kept", ratioAtLeast(2).asRegressionLimit(), figures(4, 4, 4), figures(2, 2, 2), noRegression, 4, 2},
		{"a regression limit, missed", ratioAtLeast(2).asRegressionLimit(), figures(2, 2, 2), figures(2, 2, 2), missed, 2, 1},
		{"no target", target{}, figures(3, 3, 3), figures(2, 2, 2), measured, 3, 1.5},
		{"ours fails", ratioAtLeast(1), fails(broken), figures(1), failed, 0, math.NaN()},
		{"theirs fails", ratioAtLeast(1), figures(1), fails(broken), failed, 0, math.NaN()},
		{"the peer is not built", figureAtMost(12), figures(1), fails(errNoPeer), unjudged, 0, math.NaN()},
		{"ours cannot run here", ratioAtLeast(1), fails(errUnjudged), figures(1), unjudged, 0, math.NaN()},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got := row{
				area:   "a",
				work:   "w",
				peer:   "p 1.0",
				unit:   "u",
				target: tt.target,
				ours:   tt.ours,
				theirs: tt.theirs,
			}.runRounds(t.Context(), 3)
			if got.Verdict != tt.want || got.Ours != tt.ours2 {
				t.Errorf("%s with %v, want %s with %v", got.Verdict, got.Ours, tt.want, tt.ours2)
			}

			if math.IsNaN(tt.ratio) != (got.Ratio == nil) || got.Ratio != nil && math.Abs(*got.Ratio-tt.ratio) > 1e-9 {
				t.Errorf("ratio %v, want %v", got.Ratio, tt.ratio)
			}
			if (got.Error != "") != (tt.want == failed || tt.want == unjudged) {
				t.Errorf("error %q", got.Error)
			}

			if _, err := json.Marshal(got); err != nil {
				t.Error(err)
			}

			line := formatLine(got.toRecord().cells()...)
			if strings.Count(line, "|") != len(resultColumns)+1 || strings.Count(line, "\n") != 1 {
				t.Errorf("not a line of the table: %q", line)
			}
			if !strings.Contains(line, string(tt.want)) {
				t.Errorf("no verdict in %q", line)
			}
		})
	}
}

func TestSpread(t *testing.T) {
	r := row{target: ratioAtLeast(1), ours: figures(2, 9, 4), theirs: figures(2, 3, 2)}.runRounds(t.Context(), 3)
	if !slices.Equal(r.Spread, []float64{1, 3}) {
		t.Errorf("spread of the ratio is %v", r.Spread)
	}
	r = row{target: figureAtMost(9), ours: figures(2, 9, 4), theirs: figures(2, 3, 2)}.runRounds(t.Context(), 3)
	if !slices.Equal(r.Spread, []float64{2, 9}) {
		t.Errorf("spread of the figure is %v", r.Spread)
	}
}

func TestTurns(t *testing.T) {
	var order strings.Builder
	says := func(s string) measureFunc {
		return func(context.Context) (float64, error) { order.WriteString(s); return 1, nil }
	}
	row{ours: says("o"), theirs: says("t")}.runRounds(t.Context(), 4)
	if order.String() != "ottootto" {
		t.Errorf("order of turns: %s", &order)
	}
}

func TestStatus(t *testing.T) {
	for _, tt := range []struct {
		verdicts []verdict
		want     int
	}{
		{nil, 0},
		{[]verdict{met, noRegression, measured}, 0},
		{[]verdict{met, unjudged}, 2},
		{[]verdict{unjudged, met}, 2},
		{[]verdict{unjudged, missed, met}, 1},
		{[]verdict{missed, unjudged}, 1},
		{[]verdict{met, failed}, 1},
		{[]verdict{met, "", met}, 1},
	} {
		var rs []result
		for _, v := range tt.verdicts {
			rs = append(rs, result{Verdict: v})
		}
		if got := exitStatus(rs); got != tt.want {
			t.Errorf("%v: status %d, want %d", tt.verdicts, got, tt.want)
		}
	}
}

func TestTimeLimit(t *testing.T) { synctest.Test(t, testTimeLimit) }

func testTimeLimit(t *testing.T) {
	blocks := func(ctx context.Context) (float64, error) { <-ctx.Done(); return 0, ctx.Err() }
	rs := []row{
		{area: "other", ours: fails(errors.New("must not run")), theirs: figures(1)},
		{area: "a", target: ratioAtLeast(1), ours: figures(1), theirs: figures(1)},
		{area: "a", target: ratioAtLeast(1), ours: blocks, theirs: figures(1)},
		{area: "a", target: ratioAtLeast(1), ours: figures(1), theirs: figures(1)},
	}

	var got []verdict
	for r := range runArea(t.Context(), rs, "a", 1, 50*time.Millisecond) {
		got = append(got, r.Verdict)
	}

	if !slices.Equal(got, []verdict{met, failed, failed}) {
		t.Errorf("verdicts %v", got)
	}
}

// Every area has rows, and every target can be met, can be missed, and means the same on another machine.
func TestRows(t *testing.T) {
	want := []string{
		"embed", "raftstore-embedded", "raftstore-disks",
		"raftstore", "raftstore-watch", "raftstore-client", "raftstore-etcdapi", "raftstore-state",
		"raftstore-counter",
		"raftstore-idle", "raftstore-lead", "raftstore-shards",
		"membership", "membership-serf", "membership-paused", "scheduler", "service", "service-kube", "service-tracker",
		"dns", "netpolicy", "cluster", "gateway",
		"failover-cluster", "failover-mini", "failover-gateway", "failover-kube",
		"container", "pool", "apiserver", "fleet", "fleet-admitted",
	}
	if !slices.Equal(areaNames(rows), want) {
		t.Errorf("areas %v, want %v", areaNames(rows), want)
	}

	names := map[string]bool{}
	for _, r := range rows {
		name := r.area + ": " + r.work + ": " + r.peer
		hasPeer := r.theirs != nil || r.both != nil
		if r.work == "" || r.unit == "" || hasPeer != (r.peer != "") || r.target.isRatio() && !hasPeer ||
			(r.ours == nil) == (r.both == nil) || names[name] {
			t.Errorf("%s: incomplete, or there twice", name)
		}

		names[name] = true
		best, worst := 0.0, math.MaxFloat64
		if r.target.kind == minRatio || r.target.kind == minFigure {
			best, worst = worst, best
		}
		canBeKept := r.target.judge(best, best) == r.target.verdictIfKept()
		if r.target.kind != noTarget && (!canBeKept || r.target.judge(worst, worst) != missed) {
			t.Errorf("%s: the target %s cannot be met, or cannot be missed", name, r.target.format(r.unit))
		}

		isVirtual := slices.ContainsFunc(slices.Concat(virtualRows, virtualShardRows), func(v row) bool {
			return v.area == r.area && v.work == r.work
		})
		if r.target.kind == maxFigure && slices.Contains([]string{"ns", "µs", "ms", "s"}, r.unit) && !isVirtual {
			t.Errorf("%s: the target is an absolute time; make it a ratio to something in the same run, or drop it",
				name)
		}
	}
}

func TestChooseRows(t *testing.T) {
	all := []row{
		{area: "a", work: "put", peer: "gRPC"},
		{area: "a", work: "put", peer: "in process"},
		{area: "a-b", work: "get"},
		{area: "ab", work: "put"},
	}

	for _, tt := range []struct {
		areas   []string
		pattern string
		want    int // rows; 0: an error
	}{
		{nil, "", 4},
		{[]string{"a"}, "", 3},
		{[]string{"a-b", "ab"}, "", 2},
		{nil, "put", 3},
		{[]string{"a"}, "put.*in process", 1},
		{[]string{"c"}, "", 0},
		{nil, "(", 0},
		{[]string{"ab"}, "get", 0},
		{[]string{"a", "ab"}, "get", 0},
	} {
		if got, err := chooseRows(all, tt.areas, tt.pattern); len(got) != tt.want || (err != nil) != (tt.want == 0) {
			t.Errorf("%q, %q: %d rows, %v; want %d", tt.areas, tt.pattern, len(got), err, tt.want)
		}
	}
}

func TestMedian(t *testing.T) {
	for _, tt := range []struct {
		in   []float64
		want float64
	}{{nil, 0}, {[]float64{3}, 3}, {[]float64{3, 1}, 2}, {[]float64{9, 1, 5}, 5}, {[]float64{4, 1, 3, 2}, 2.5}} {
		if got := median(tt.in); got != tt.want {
			t.Errorf("median(%v) = %v, want %v", tt.in, got, tt.want)
		}
	}
}

// A row with total is judged by its sums, and passes only if they are conclusive.
func TestTotal(t *testing.T) {
	few := errors.New("too few")
	for _, c := range []struct {
		ours, theirs measureFunc
		theirSum     string
		err          error
		want         verdict
	}{
		{figures(0, 0, 0), figures(0, 3, 0), "3", nil, met},
		{figures(0, 1, 0), figures(9, 9, 9), "27", nil, missed}, // the median would hide it
		{figures(0, 0, 0), figures(0, 3, 0), "3", few, failed},
	} {
		got := row{area: "a", work: "w", unit: "u", peer: "p", target: figureAtMost(0), ours: c.ours, theirs: c.theirs,
			total: func(_, theirs float64) (string, error) {
				return formatFigure(theirs) + " in all", c.err
			}}.runRounds(t.Context(), 3)
		want := "w: " + c.theirSum + " in all"
		if got.Verdict != c.want || got.Work != want || c.err == nil && formatFigure(*got.Theirs) != c.theirSum {
			t.Errorf("%+v, want %s and %q", got, c.want, want)
		}
	}
}

func TestAllowanceIsTakenOffOurFigure(t *testing.T) {
	const theirs = 5000

	limit := ratioAtMost(0.1).plus(2000)
	for ours, want := range map[float64]verdict{400: met, 2490: met, 2510: missed} {
		if got := limit.judge(ours, ours/theirs); got != want {
			t.Errorf("%v ms: %s, want %s", ours, got, want)
		}
	}
}
