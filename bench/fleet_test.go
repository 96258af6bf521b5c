package main

import (
	"encoding/xml"
	"errors"
	"slices"
	"strings"
	"testing"
)

func TestFleetTakesOnlyTheStepsOfTheChosenRows(t *testing.T) {
	a := newFleetArea(quickFleet)
	chosen, err := chooseRows(a.rows(), nil, "the leader is killed|stalls")
	if err != nil {
		t.Fatal(err)
	}

	for _, r := range chosen {
		r.prepare()
	}

	if !slices.Equal(a.large.steps, []string{"stall", "kill-leader"}) || a.small.steps != nil {
		t.Fatalf("steps %v and %v", a.large.steps, a.small.steps)
	}

	a.large.results = map[string]stepResult{
		"stall":       {Error: "broken", Figures: fleetFigures{"delayed": 0}},
		"kill-leader": {Figures: fleetFigures{"harmed": 2}},
	}
	if got := chosen[0].runRounds(t.Context(), 7); got.Verdict != failed || !got.toRecord().isOf(chosen[0]) {
		t.Errorf("a step with an error: %+v", got)
	}

	got := chosen[1].runRounds(t.Context(), 7)
	if got.Verdict != missed || got.Ours != 2 || !strings.Contains(got.Work, "1,000 workers, 30,000 pods") {
		t.Errorf("the step after it: %+v", got)
	}
}

func TestFleetJudgesNoInvalidStep(t *testing.T) {
	run := fleetRun{results: map[string]stepResult{
		"deaths": {Error: "not settled", Invalid: "timers were late", Figures: fleetFigures{"seconds": 400}},
	}}

	if _, err := run.figure(t.Context(), "deaths", "seconds"); !errors.Is(err, errUnjudged) {
		t.Errorf("got %v, want %v", err, errUnjudged)
	}
}

func TestFleetPlotKeepsEarlierSizes(t *testing.T) {
	dir := t.TempDir()
	if err := writeRawTable(dir, "fleet", ""); err != nil {
		t.Fatal(err)
	}

	for _, point := range [][2]int{{10_000, 7}, {100, 2000}, {10_000, 1000}} {
		a := newFleetArea(fleetSettings{workers: point[0]})
		a.large.results = map[string]stepResult{"fill": {Figures: fleetFigures{"podsPerSecond": float64(point[1])}}}
		if err := a.recordPoints(dir); err != nil {
			t.Fatal(err)
		}
	}

	points, err := readFleetPoints(dir)
	svg := drawFleetPlot(points)
	if err != nil || xml.Unmarshal([]byte(svg), new(struct{})) != nil ||
		!strings.Contains(svg, `points="560,62 760,122"`) {
		t.Errorf("%v\n%s", err, svg)
	}
}
