package main

import (
	"bytes"
	"os"
	"strings"
	"testing"
)

func TestSummariesMatchRawTables(t *testing.T) {
	files, err := renderSummaries()
	if err != nil {
		t.Fatal(err)
	}
	for path, want := range files {
		if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s is stale: run `go run . -headlines` (read error: %v)", path, err)
		}
	}
}

func TestDescribeAdvantage(t *testing.T) {
	for want, r := range map[string]record{
		"14,200 × better": {ratio: "14,200 ×", target: "≥ 1 ×"},
		"4 × better":      {ratio: "0.25 ×", target: "≤ 1 MB"},
		"2 × worse":       {ratio: "2 ×", target: "≤ 3 ×"},
		"level":           {ratio: "1.05 ×", target: "≥ 1 ×"},
	} {
		advantage, err := r.advantage()
		if got, _ := (headline{peer: "etcd", advantage: advantage}).describeAdvantage(); err != nil || got != want {
			t.Errorf("got %q, %v; want %q", got, err, want)
		}
	}

	for _, ratio := range []string{"", "0 ×"} {
		if _, err := (record{ratio: ratio}).advantage(); err == nil {
			t.Errorf("no error for the ratio %q", ratio)
		}
	}
}

func TestAdvantageWithoutATarget(t *testing.T) {
	for ours, want := range map[string]float64{"69.3 ms": 4, "3157 takes/s": 0.25} {
		got, err := record{ours: ours, ratio: "0.25 ×"}.advantage()
		if err != nil || got != want {
			t.Errorf("%s: got %v, %v; want %v", ours, got, err, want)
		}
	}
}

func TestClaimQuotesExactlyOneRow(t *testing.T) {
	claims := []claim{
		{"dns", "queries", "%s CoreDNS", []quote{timesBetter("dns", "^A ", "CoreDNS")}},
	}
	a := record{
		area:   "dns",
		work:   "A query",
		ours:   "4.89 µs",
		peer:   "CoreDNS 1.15",
		ratio:  "0.12 ×",
		spread: "0.11–0.137 ×",
		target: "≤ 0.2 ×",
		run:    "2027-01-03, 3 rounds",
	}

	other, broken := a, a
	other.work, broken.ours = "AAAA query", ""

	got, err := formatClaims(claims, []record{other, a})
	if err != nil || !strings.HasSuffix(got, "| dns | queries | 7.2 × CoreDNS | 2027-01-03 |\n") {
		t.Errorf("got %q, %v", got, err)
	}

	for _, records := range [][]record{{other}, {a, a}, {broken}} {
		if _, err := formatClaims(claims, records); err == nil {
			t.Errorf("no error for %v", records)
		}
	}
}

func TestClaimsRoundAgainstUs(t *testing.T) {
	for _, tt := range []struct {
		quote          func(area, work, peer string) quote
		target, spread string
		want           string
	}{
		{timesBetter, "≥ 1 ×", "320–374 ×", "300 ×"},
		{timesBetter, "≥ 1 ×", "1,600–2,080 ×", "1,000 ×"},
		{timesBetter, "≥ 1 ×", "1.2–2.77 ×", "1.2 ×"},
		{timesBetter, "≥ 0.3 ×", "0.339–0.384 ×", "0.33 ×"},
		{timesBetter, "≤ 1.2 ×", "0.834–1.2 ×", "0.83 ×"},
		{timesCostlier, "≤ 2 ×", "1.81–1.83 ×", "1.9 ×"},
		{timesBetter, "≤ 6000 ms", "5090–6000 ms", ""}, // it does not tell the peer's rounds
	} {
		got, _, err := tt.quote("a", "", "")([]record{{area: "a", ours: "1 s", target: tt.target, spread: tt.spread}})
		if (err != nil) != (tt.want == "") || err == nil && got != tt.want {
			t.Errorf("%s: got %q, %v; want %q", tt.spread, got, err, tt.want)
		}
	}
}

func TestClaimNamesTheStrongestPeer(t *testing.T) {
	records := []record{
		{area: "a", work: "put", peer: "slow 1.0", spread: "9–10 ×", target: "≥ 2 ×"},
		{area: "a", work: "put", peer: "fast 2.0", spread: "2.19–20 ×", target: "≥ 2 ×"},
		{area: "a", work: "get", peer: "slow 1.0", spread: "1–1 ×", target: "≥ 2 ×"},
	}
	if got, _, err := timesStrongest("a", "put")(records); err != nil || got != "2.1 × fast" {
		t.Errorf("got %q, %v", got, err)
	}
	if _, _, err := timesStrongest("a", "delete")(records); err == nil {
		t.Error("no error for a workload without rows")
	}
}
