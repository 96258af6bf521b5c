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

	constrainedRow("5,000 apps with an anti-affinity by host are placed", "place-apart", 5000, 15),
	constrainedRow("5,000 apps with a preferred anti-affinity are placed", "place-prefer-apart", 5000, 15),
	constrainedRow("20,000 pods are loaded, then their volumes", "load-volumes", 20_000, 15),
	constrainedRow("100 pods come and go while 5,000 with an anti-affinity wait", "wait-apart", 5000, 15),
	constrainedRow("100 pods come and go while 5,000 with a spread wait", "wait-spread", 5000, 15),
	constrainedRow("100 pods come and go while 5,000 with a spread find no victims", "wait-preempting", 5000, 15),
	constrainedRow("Provision for 2,000 pods with spreads", "provision", 2000, 20),
	constrainedRow("Rebalance of 5,000 nodes with spreads", "rebalance-spread", 5000, 20),
	constrainedRow("Rebalance of 5,000 nodes with anti-affinities", "rebalance-apart", 5000, 20),
	constrainedRow("Consolidate of 2,000 nodes with spreads", "consolidate", 2000, 20),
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

func constrainedRow(work, scenario string, size int, most float64) row {
	return row{
		area:   "scheduler",
		work:   "CPU: " + work,
		unit:   "ms",
		peer:   "ours with a tenth",
		target: ratioAtMost(most),
		ours:   func(ctx context.Context) (float64, error) { return measureConstrained(ctx, scenario, size) },
		theirs: func(ctx context.Context) (float64, error) { return measureConstrained(ctx, scenario, size/10) },
	}
}

// measureConstrained returns the CPU time of a scenario of embedded/constrained, in ms.
func measureConstrained(ctx context.Context, scenario string, size int) (float64, error) {
	path, err := buildProgram(ctx, "./embedded/constrained")
	if err != nil {
		return 0, err
	}

	cmd := exec.CommandContext(ctx, path, "-size", strconv.Itoa(size), scenario)
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1") // as in measureSchedule
	text, err := cmd.CombinedOutput()
	if err != nil {
		return 0, fmt.Errorf("running %s with size %d: %w: %s", scenario, size, err, outputTail(text))
	}
	return strconv.ParseFloat(string(text), 64)
}
