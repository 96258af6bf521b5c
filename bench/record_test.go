package main

import (
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestRecordResults(t *testing.T) {
	dir := t.TempDir()
	file := rawTablePath(dir, "dns")
	all := []row{
		{area: "dns", work: "first", unit: "ms", peer: "p 1.0", target: ratioAtLeast(2)},
		{area: "dns-cache", work: "second", unit: "ms"},
		{area: "dns", work: "third", unit: "ms", peer: "p 1.0", target: figureAtMost(1), total: func(_, _ float64) (string, error) { return "counted", nil }},
	}

	measure := func(i int, ours float64) result {
		r := all[i]
		r.ours = figures(ours)
		if r.peer != "" {
			r.theirs = figures(1)
		}
		res := r.runRounds(t.Context(), 1)
		res.Load = "0.50"
		return res
	}

	write := func(run string, results ...result) string {
		t.Helper()
		if err := recordResults(dir, all, results, run); err != nil {
			t.Fatal(err)
		}
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}

	expect := func(text string, parts ...string) {
		t.Helper()
		for _, want := range parts {
			if strings.Count(text, want) != 1 {
				t.Errorf("not once %q in:\n%s", want, text)
			}
		}
	}

	const second = "| dns-cache | second | 31.6 s |  |  |  |  | measured | 31.6–31.6 s | 0.50 | 1 |\n\n1. Monday\n"
	const third = "| dns | third: counted | 2 ms | 1 ms | p 1.0 | 2 × | ≤ 1 ms | missed | 2–2 ms | 0.50 | "

	text := write("Monday", measure(2, 2), measure(1, 31_600), measure(0, 3))
	expect(text, "# Benchmarks: dns\n", "## dns\n", "## dns-cache\n", second,
		"| dns | first | 3 ms | 1 ms | p 1.0 | 3 × | ≥ 2 × | met | 3–3 × | 0.50 | 1 |\n"+third+"1 |\n\n1. Monday\n<!--")

	// One row is replaced. The others stay with their run, also one that could not run, and so does text between the
	// tables.
	err := os.WriteFile(file, []byte(strings.Replace(text, "<!-- dns-cache -->", "A remark.\n\n<!-- dns-cache -->", 1)),
		0o600)
	if err != nil {
		t.Fatal(err)
	}

	text = write("Tuesday", measure(0, 1), all[2].summarize(nil, nil, nil, errNoPeer))
	expect(text, "## dns\n", "A remark.", second, "| first |",
		"| dns | first | 1 ms | 1 ms | p 1.0 | 1 × | ≥ 2 × | missed | 1–1 × | 0.50 | 1 |\n"+third+
			"2 |\n\n1. Tuesday\n2. Monday\n<!--")
	if again := write("Tuesday", measure(0, 1)); again != text {
		t.Errorf("writing the same again changed the file:\n%s", again)
	}

	all = all[:2]
	text = write("Tuesday", measure(0, 1))
	if strings.Contains(text, "third") || strings.Contains(text, "2. Monday") {
		t.Errorf("a deleted row or its run is still there:\n%s", text)
	}

	if err := os.WriteFile(file, []byte(strings.Replace(text, "1. Tuesday\n", "", 1)), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := recordResults(dir, all, []result{measure(0, 1)}, "Friday"); err == nil {
		t.Error("a table whose row has no run is accepted")
	}
}

func TestDescribeRun(t *testing.T) {
	got := describeRun(3, []string{"-write", "-run", "it's a|b", "dns"})
	for _, want := range []string{
		time.Now().Format(time.DateOnly),
		"3 rounds",
		runtime.Version(),
		"`cd bench && go run . -write -run 'it'\\''s a|b' dns`",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in %q", want, got)
		}
	}
}

// Otherwise the published verdicts would be wrong.
func TestRecordsHaveTheTargetsOfTheirRows(t *testing.T) {
	records, err := readAllRecords(resultsDir)
	if err != nil {
		t.Fatal(err)
	}

	for _, r := range records {
		if i := slices.IndexFunc(rows, r.isOf); i < 0 {
			t.Errorf("%s: %q against %q is recorded, but is no row", r.area, r.work, r.peer)
		} else if want := rows[i].target.format(rows[i].unit); r.target != want {
			t.Errorf("%s: %q is recorded with the target %q, want %q: run it with -write",
				r.area, r.work, r.target, want)
		} else if v := verdict(r.verdict); (v == met || v == noRegression) && v != rows[i].target.verdictIfKept() {
			t.Errorf("%s: %q is recorded as %q, want %q", r.area, r.work, v, rows[i].target.verdictIfKept())
		}
	}
}
