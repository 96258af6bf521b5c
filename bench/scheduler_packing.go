package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"
)

// A load is the amount of GPUs that pods have requested so far, in percent of the cluster's.
const firstLoad, lastLoad, loadStep = 50, 130, 10

// packingOrders is the number of random orders in which each pod list arrives.
const packingOrders = 3

var (
	packingLists    = []string{"default", "gpushare40", "multigpu20"}
	packingPolicies = [...]string{"Packing", "Fragmentation", "BestFit"}
)

const traceCredit = "Traces: Weng et al., Beware of Fragmentation, USENIX ATC 2023; hkust-adsl/kubernetes-scheduler-simulator, Apache-2.0."

// allocationCurves are percentages of GPUs allocated, by policy and load.
type allocationCurves [len(packingPolicies)][lastLoad + 1]float64

// packingResult has the curves of one pod list, for each order of arrival.
type packingResult struct {
	list      string
	orders    []allocationCurves // random ones
	fileOrder allocationCurves   // kept out of the means, because a file may be sorted
}

// runPacking replays the traces in a directory under each policy, and writes table and plot. It fails if Packing is
// behind another policy at any load in any order.
func runPacking(ctx context.Context, dir, traces string) error {
	traces, err := filepath.Abs(traces)
	if err != nil {
		return err
	}

	results, errs := make([]packingResult, len(packingLists)), make([]error, len(packingLists))
	var replays sync.WaitGroup // nothing is timed, so they may share the machine
	for i, list := range packingLists {
		replays.Go(func() { results[i], errs[i] = replayOrders(ctx, traces, list) })
	}

	replays.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}

	var missed error
	for _, r := range results {
		lead := min(leastLead(firstLoad, lastLoad, r.orders...), leastLead(firstLoad, lastLoad, r.fileOrder))
		if lead < 0 {
			missed = errors.Join(missed, fmt.Errorf("%s: Packing is up to %.3g points behind", r.list, -lead))
		}
	}

	table := formatPackingTable(results)
	fmt.Print(table)
	return errors.Join(missed, writeRawTable(dir, "scheduler-packing", table),
		os.WriteFile(filepath.Join(dir, "packing.svg"), []byte(drawPackingPlot(results)), 0o644))
}

func replayOrders(ctx context.Context, traces, list string) (packingResult, error) {
	var all []allocationCurves
	for seed := range 1 + packingOrders { // seed 0 keeps the order of the file
		curves, err := replayTrace(ctx, traces, list, seed)
		if err != nil {
			return packingResult{}, fmt.Errorf("replaying %s: %w", list, err)
		}
		all = append(all, curves)
	}
	return packingResult{list, all[1:], all[0]}, nil
}

// replayTrace runs examples/place on one order of a pod list.
func replayTrace(ctx context.Context, traces, list string, seed int) (curves allocationCurves, err error) {
	var printed bytes.Buffer
	cmd := exec.CommandContext(ctx, "go", "run", "./examples/place", "replay", "-o", "json", "-seeds", "1",
		"-seed", strconv.Itoa(seed),
		"-policy", strings.Join(packingPolicies[:], ","),
		"-nodes", filepath.Join(traces, "openb_node_list_gpu_node.csv.gz"),
		"-pods", filepath.Join(traces, "openb_pod_list_"+list+".csv.gz"))

	cmd.Dir, cmd.Stderr = "..", &printed
	out, err := cmd.Output()
	if err != nil {
		return curves, fmt.Errorf("%w: %s", err, outputTail(printed.Bytes()))
	}

	lines := json.NewDecoder(bytes.NewReader(out))
	for p, policy := range packingPolicies {
		var line struct {
			Policy    string
			Allocated []float64
		}
		if err := lines.Decode(&line); err != nil {
			return curves, err
		}

		if line.Policy != policy || copy(curves[p][:], line.Allocated) <= lastLoad {
			return curves, fmt.Errorf("got %d loads of %q, want %d of %q",
				len(line.Allocated), line.Policy, lastLoad+1, policy)
		}
	}

	return curves, nil
}

func (r packingResult) meanAllocation(policy, load int) (mean float64) {
	for i := range r.orders {
		mean += r.orders[i][policy][load] / float64(len(r.orders))
	}
	return mean
}

// leastLead returns Packing's smallest lead over another policy, in any order and at any load of a closed range.
func leastLead(from, to int, orders ...allocationCurves) float64 {
	least := math.Inf(1)
	for i := range orders {
		for p := 1; p < len(packingPolicies); p++ {
			for load := from; load <= to; load++ {
				least = min(least, orders[i][0][load]-orders[i][p][load])
			}
		}
	}
	return least
}

func formatPackingTable(results []packingResult) string {
	var b strings.Builder
	addRow := func(list, title, format string, figure func(load int) float64) {
		fmt.Fprintf(&b, "| %s | %s |", list, title)
		for load := firstLoad; load <= lastLoad; load += loadStep {
			fmt.Fprintf(&b, " "+format+" |", figure(load))
		}
		b.WriteString("\n")
	}

	addLeadRow := func(list, title string, orders ...allocationCurves) {
		addRow(list, title, "%+.2f", func(load int) float64 {
			return leastLead(max(firstLoad, load-loadStep+1), load, orders...)
		})
	}

	fmt.Fprintf(&b, "## GPU packing\n\n%s, %d random orders of arrival, `cd bench && go run . -packing DIR`\n\n",
		time.Now().Format(time.DateOnly), len(results[0].orders))
	b.WriteString("![The table below, as lines over the load](packing.svg)\n\n" +
		"Mean percentage of GPUs allocated, by the percentage requested. \"Least lead\" is that of Packing over the better of the\n" +
		"other two, in the worst order and at the worst whole percent since the previous column. Its target is 0.\n\n")
	addRow("pod list", "policy", "%.0f %%", func(load int) float64 { return float64(load) })
	b.WriteString(strings.Repeat("|---", 3+(lastLoad-firstLoad)/loadStep) + "|\n")

	for _, r := range results {
		for p, policy := range packingPolicies {
			addRow(r.list, policy, "%.2f", func(load int) float64 { return r.meanAllocation(p, load) })
		}
		addLeadRow(r.list, "least lead", r.orders...)
		addLeadRow(r.list, "least lead in file order", r.fileOrder)
	}

	return b.String() + "\n" + traceCredit + "\n"
}

// drawPackingPlot draws one panel for each pod list. It shows the GPUs that were requested and stayed idle, because the
// curves of the allocation itself differ by less than their width.
func drawPackingPlot(results []packingResult) string {
	var b strings.Builder
	most := 2.0 // one scale for all panels; even, so that its half is whole
	for _, r := range results {
		for p := range packingPolicies {
			most = max(most, 2*math.Ceil(r.meanIdle(p, 100)/2)) // where each curve peaks
		}
	}

	for i, r := range results {
		r.drawIdlePanel(&b, plotLeft+i*panelWidth, plotTop, most)
	}

	for p, policy := range packingPolicies {
		drawLegendEntry(&b, p, policy)
	}

	const bottom = plotTop + axisHeight
	fmt.Fprintf(&b,
		`<text x="%d" y="%d">GPUs requested, %% of the cluster. Lower lines are better.</text><text x="%[1]d" y="%[3]d">%s</text>`+"\n",
		plotLeft, bottom+34, bottom+50, traceCredit)
	return wrapSVG("GPUs that stay idle although requested, by load and policy",
		len(results)*panelWidth, bottom+60, b.String())
}

func (r packingResult) meanIdle(policy, load int) float64 {
	return float64(min(load, 100)) - r.meanAllocation(policy, load)
}

func (r packingResult) drawIdlePanel(b *strings.Builder, x, y int, most float64) {
	along := func(load int) float64 { return float64(x) + axisWidth*float64(load-firstLoad)/(lastLoad-firstLoad) }
	drawGrid(b, x, y, r.list+": requested but idle, %", most)
	for load := firstLoad; load <= lastLoad; load += 2 * loadStep {
		drawTick(b, along(load), y, load)
	}

	for p := len(packingPolicies) - 1; p >= 0; p-- { // Packing on top
		var points []string
		for load := firstLoad; load <= lastLoad; load++ {
			points = append(points, fmt.Sprintf("%.1f,%.1f", along(load),
				float64(y)+axisHeight*(1-r.meanIdle(p, load)/most)))
		}
		fmt.Fprintf(b, `<polyline class="c%d" points="%s"/>`+"\n", p, strings.Join(points, " "))
	}
}
