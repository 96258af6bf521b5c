package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
)

// How the loop's CPU time grows with ten times the members of one gang.
var gangGrowthRows = []row{
	gangGrowthRow("it is placed", false, 15),
	gangGrowthRow("each member preempts a pod", true, 20),
}

func gangGrowthRow(work string, preempt bool, ratio float64) row {
	return row{
		area:   "scheduler",
		work:   "CPU of the loop, one gang of 5,000 that arrive 1 ms apart: " + work,
		unit:   "ms",
		peer:   "ours with 500",
		target: ratioAtMost(ratio),
		ours:   func(ctx context.Context) (float64, error) { return measureGang(ctx, 5000, preempt) },
		theirs: func(ctx context.Context) (float64, error) { return measureGang(ctx, 500, preempt) },
	}
}

// measureGang returns the CPU time of embedded/gang, in ms.
func measureGang(ctx context.Context, members int, preempt bool) (float64, error) {
	path, err := buildProgram(ctx, "./embedded/gang")
	if err != nil {
		return 0, err
	}

	cmd := exec.CommandContext(ctx, path, fmt.Sprint("-members=", members), fmt.Sprint("-preempt=", preempt))
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1") // as in measureSchedule
	text, err := cmd.CombinedOutput()
	if err != nil {
		return 0, fmt.Errorf("running a gang of %d: %w: %s", members, err, outputTail(text))
	}
	return strconv.ParseFloat(strings.TrimSpace(string(text)), 64)
}
