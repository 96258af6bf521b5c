package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
)

// How the CPU time of a store, glue.Schedule and the loop grows with ten times the pods and nodes. Linear growth is
// 10 ×; the rest of the target is for larger maps, trees and heaps.
var schedulerGrowthRows = []row{
	growthRow("all are placed", "place"),
	growthRow("a quarter of the nodes is lost", "lose"),
	growthRow("a quarter of the pods is preempted, and takes 10 s to stop", "preempt"),
}

func growthRow(work, scenario string) row {
	return row{
		area:   "scheduler",
		work:   "CPU of store, glue and loop, 20,000 pods, 8 a node: " + work,
		unit:   "ms",
		peer:   "ours with 2,000",
		target: ratioAtMost(13),
		ours:   func(ctx context.Context) (float64, error) { return measureSchedule(ctx, scenario, 20_000) },
		theirs: func(ctx context.Context) (float64, error) { return measureSchedule(ctx, scenario, 2_000) },
	}
}

// measureSchedule returns the CPU time of a scenario of embedded/schedule, in ms.
func measureSchedule(ctx context.Context, scenario string, pods int) (float64, error) {
	path, err := buildProgram(ctx, "./embedded/schedule")
	if err != nil {
		return 0, err
	}

	dir, err := scratchDir()
	if err != nil {
		return 0, err
	}

	file := filepath.Join(dir, "figure")
	cmd := exec.CommandContext(ctx, path, "-pods", strconv.Itoa(pods), scenario, file)
	// With a second thread, the figure would include spinning and idle collection, which depend on the machine's load.
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1")
	if text, err := cmd.CombinedOutput(); err != nil {
		return 0, fmt.Errorf("running %s with %d pods: %w: %s", scenario, pods, err, outputTail(text))
	}

	text, err := os.ReadFile(file)
	if err != nil {
		return 0, err
	}
	return strconv.ParseFloat(string(text), 64)
}
