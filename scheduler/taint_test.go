package scheduler

import (
	"slices"
	"testing"
	"time"
)

func TestEvictions(t *testing.T) {
	at := func(seconds int) time.Time { return start.Add(time.Duration(seconds) * time.Second) }
	seconds := func(n int64) *int64 { return &n }
	s := newTestState(t)
	must(t, s.SetNode(Node{
		Name: "n",
		Taints: []Taint{
			{Key: "a", Effect: NoExecute, Added: start},
			{Key: "b", Effect: NoExecute},
			{Key: "c", Effect: NoSchedule},
		},
	}))

	for name, ts := range map[string][]Toleration{
		"none":    nil,
		"one":     {{Key: "a", Operator: OpExists}},
		"ever":    {{Operator: OpExists}},
		"timed":   {{Key: "a", Operator: OpExists, Seconds: seconds(60)}, {Key: "b", Operator: OpExists, Seconds: seconds(30)}},
		"first":   {{Key: "a", Operator: OpExists, Seconds: seconds(50)}, {Operator: OpExists}},
		"no time": {{Operator: OpExists, Seconds: seconds(-5)}},
	} {
		must(t, s.SetPod(Pod{Namespace: "d", Name: "p-" + name[:2], Node: "n", Tolerations: ts}))
	}

	want := []Due{
		{PodRef{"d", "p-no"}, "n", start},
		{PodRef{"d", "p-on"}, "n", at(10)},
		{PodRef{"d", "p-ti"}, "n", at(40)},
		{PodRef{"d", "p-fi"}, "n", at(50)},
	}
	if got := s.Evictions(at(10)); !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}

func TestNumericTolerations(t *testing.T) {
	for value, matches := range map[string]Operator{
		"99":   OpLessThan,
		"-1":   OpLessThan,
		"1000": OpGreaterThan,
		"950":  "",
		"099":  "",
		"high": "",
		"":     "",
	} {
		for _, op := range []Operator{OpLessThan, OpGreaterThan} {
			got := (Toleration{Key: "sla", Operator: op, Value: "950"}).Tolerates(Taint{Key: "sla", Value: value})
			if got != (op == matches) {
				t.Errorf("%q %s 950: %v", value, op, got)
			}
		}
	}
}
