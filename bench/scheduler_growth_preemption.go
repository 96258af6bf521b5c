package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
)

// How the loop's CPU time grows with ten times the preemptors and nodes.
var preemptionGrowthRows = []row{
	preemptionGrowthRow("apart by host", "apart"),
	preemptionGrowthRow("spread over zones", "spread"),
	preemptionGrowthRow("apps of 10 with an affinity", "affinity"),
	preemptionGrowthRow("a volume each", "volumes"),
	preemptionGrowthRow("a budget for each 10 victims", "budgets"),
}

func preemptionGrowthRow(work, kind string) row {
	return row{
		area:   "scheduler",
		work:   "CPU of the loop, 5,000 preemptors on 5,000 nodes, 1 ms apart: " + work,
		unit:   "ms",
		peer:   "ours with 500",
		target: ratioAtMost(20),
		ours:   func(ctx context.Context) (float64, error) { return measurePreemptors(ctx, kind, 5000) },
		theirs: func(ctx context.Context) (float64, error) { return measurePreemptors(ctx, kind, 500) },
	}
}

// measurePreemptors returns the CPU time of embedded/preempt, in ms.
func measurePreemptors(ctx context.Context, kind string, nodes int) (float64, error) {
	path, err := buildProgram(ctx, "./embedded/preempt")
	if err != nil {
		return 0, err
	}

	cmd := exec.CommandContext(ctx, path, "-kind", kind, "-nodes", strconv.Itoa(nodes))
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1") // as in measureSchedule
	text, err := cmd.CombinedOutput()
	if err != nil {
		return 0, fmt.Errorf("running %d preemptors of the kind %s: %w: %s", nodes, kind, err, outputTail(text))
	}
	return strconv.ParseFloat(strings.TrimSpace(string(text)), 64)
}
