package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
)

// How CPU time grows with ten times the endpoints of a service, or ten times the services.
var serviceGrowthRows = []row{
	endpointGrowthRow("service-tracker", "with topology-mode Auto", "topology", ratioAtMost(3)),
	endpointGrowthRow("service-tracker", "with topology-mode Auto, while two zones lend", "lending", ratioAtMost(3)),
	endpointGrowthRow("service-tracker", "beside a suspected node", "suspect", ratioAtMost(3)),
	{
		area:   "service-tracker",
		work:   "CPU of a restart that adopts the slices of 10,000 services in one namespace",
		unit:   "ms",
		peer:   "ours with 1,000",
		target: ratioAtMost(20),
		ours:   measureNetGrowth("adopt", 10_000),
		theirs: measureNetGrowth("adopt", 1_000),
	},
}

var gatewayGrowthRows = []row{
	// The target was 3. SetService copies all endpoints, and Service.For chooses among all.
	endpointGrowthRow("gateway", "in the gateway", "gateway", ratioAtMost(20).asRegressionLimit()),
}

func endpointGrowthRow(area, work, scenario string, limit target) row {
	return row{
		area:   area,
		work:   "CPU of one change among 50,000 endpoints, " + work,
		unit:   "ms",
		peer:   "ours with 5,000",
		target: limit,
		ours:   measureNetGrowth(scenario, 50_000),
		theirs: measureNetGrowth(scenario, 5_000),
	}
}

// measureNetGrowth measures the CPU time of a scenario of embedded/netgrowth, in ms.
func measureNetGrowth(scenario string, size int) measureFunc {
	return func(ctx context.Context) (float64, error) {
		path, err := buildProgram(ctx, "./embedded/netgrowth")
		if err != nil {
			return 0, err
		}

		cmd := exec.CommandContext(ctx, path, scenario, strconv.Itoa(size))
		// With a second thread, the figure would include idle collection, which depends on the machine's load.
		cmd.Env = append(os.Environ(), "GOMAXPROCS=1")
		text, err := cmd.CombinedOutput()
		if err != nil {
			return 0, fmt.Errorf("running %s at size %d: %w: %s", scenario, size, err, outputTail(text))
		}

		return strconv.ParseFloat(string(text), 64)
	}
}
