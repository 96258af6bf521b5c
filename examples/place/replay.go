package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/scheduler"
)

// runReplay places the pods of a trace and prints how much was allocated.
func runReplay(ctx context.Context, opt options, stdout, stderr io.Writer) (int, error) {
	isAskedValid := opt.asked > 0 && opt.asked <= 100
	if opt.nodes == "" || opt.pods == "" || !isAskedValid || opt.seeds < 1 || len(opt.paths) > 0 {
		return exitUsage, errors.New(
			"needs -nodes and -pods, -asked above 0 up to 100, -seeds above 0, and no arguments",
		)
	}
	if opt.clock && opt.plot != "" {
		return exitUsage, errors.New("-plot does not work with -clock")
	}

	tr, err := readTrace(opt)
	if err != nil {
		return exitFailed, err
	}

	for _, note := range tr.notes {
		fmt.Fprintln(stderr, "place replay:", note)
	}

	if !opt.json {
		fmt.Fprintf(stdout, "%d nodes with %s %s, %d pods\n",
			len(tr.nodes), scheduler.FormatQuantity("cpu", tr.total), tr.resource, len(tr.pods))
	}

	report := tr.reportCurves
	if opt.clock {
		report = tr.reportTimelines
	}

	if err := report(ctx, opt, stdout); err != nil {
		return exitFailed, err
	}

	return exitOK, nil
}

func (tr *trace) reportTimelines(ctx context.Context, opt options, stdout io.Writer) error {
	for policy := range strings.SplitSeq(opt.policies, ",") {
		result, err := tr.replayTimeline(ctx, policy)
		if err != nil {
			return fmt.Errorf("%s: %w", policy, err)
		}
		if strings.Contains(opt.policies, ",") && !opt.json {
			fmt.Fprint(stdout, policy, ": ")
		}

		if err := printResult(stdout, result, opt.json); err != nil {
			return err
		}
	}

	return nil
}

func (tr *trace) reportCurves(ctx context.Context, opt options, stdout io.Writer) error {
	var results []curveResult
	var lines []allocationCurve
	for policy := range strings.SplitSeq(opt.policies, ",") {
		l := allocationCurve{name: policy, allocated: make([]float64, int(100*opt.asked)+1)}
		for seed := range opt.seeds {
			begin := time.Now()
			allocated, err := tr.fillCluster(ctx, scheduler.Objective(policy), opt.seed+uint64(seed), opt.asked)
			if err != nil {
				return fmt.Errorf("%s: %w", policy, err)
			}
			l.took += time.Since(begin) / time.Duration(opt.seeds)
			for i, g := range allocated {
				l.allocated[i] += 100 * float64(g) / float64(tr.total) / float64(opt.seeds)
			}
		}

		lines, results = append(lines, l), append(results, curveResult{tr.describeRun(policy, l.took), l.allocated})
	}

	known := publishedCurves(opt.pods)
	if opt.plot != "" {
		plot := plotCurves(tr.resource, lines, known)
		if err := os.WriteFile(opt.plot, plot, 0o644); err != nil { //nolint:gosec // a picture for everybody
			return fmt.Errorf("-plot: %w", err)
		}
	}

	if opt.json {
		return printJSONLines(stdout, results)
	}

	return printCurves(stdout, lines, known)
}

// newEmptyCluster returns a State with the trace's nodes and no pods.
func (tr *trace) newEmptyCluster(objective scheduler.Objective) (*scheduler.State, error) {
	state, err := scheduler.New(scheduler.Config{Objective: objective, Device: gpu})
	if err != nil {
		return nil, err
	}

	for _, n := range tr.nodes {
		if err := state.SetNode(n); err != nil {
			return nil, fmt.Errorf("adding node %s: %w", n.Name, err)
		}
	}

	return state, nil
}

// arrivalOrder shuffles the trace's pods, and drops or repeats some until they request asked times the cluster's
// capacity. Seed 0 keeps the order of the file.
func (tr *trace) arrivalOrder(seed uint64, asked float64) ([]*tracePod, error) {
	random := rand.New(rand.NewPCG(seed, 0))
	var all []*tracePod
	sum, enough := int64(0), int64(asked*float64(tr.total))
	for i := range tr.pods {
		all = append(all, &tr.pods[i])
		sum += tr.requestedMilli(&tr.pods[i].Pod)
	}

	if sum == 0 {
		return nil, fmt.Errorf("no pod asks for %s", tr.resource)
	}
	if seed != 0 {
		random.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	}

	for sum > enough {
		i := len(all) - 1
		if seed != 0 {
			i = random.IntN(len(all))
		}
		sum -= tr.requestedMilli(&all[i].Pod)
		all = slices.Delete(all, i, i+1)
	}

	for i := 0; ; i++ {
		t := &tr.pods[i%len(tr.pods)]
		if seed != 0 {
			t = &tr.pods[random.IntN(len(tr.pods))]
		}
		sum += tr.requestedMilli(&t.Pod)
		if sum > enough {
			return all, nil
		}
		all = append(all, t)
	}
}

// fillCluster places the arriving pods and discards those that do not fit. Element i of the result is the amount
// allocated when i percent of the capacity had been requested.
func (tr *trace) fillCluster(
	ctx context.Context, objective scheduler.Objective, seed uint64, part float64,
) ([]int64, error) {
	state, err := tr.newEmptyCluster(objective)
	if err != nil {
		return nil, err
	}

	pods, err := tr.arrivalOrder(seed, part)
	if err != nil {
		return nil, err
	}

	allocated := make([]int64, int(100*part)+1)
	asked, sum, mark := int64(0), int64(0), 0
	for i, t := range pods {
		if err := ctx.Err(); err != nil {
			return nil, err
		}

		p := t.Pod
		p.Name += "-" + strconv.Itoa(i)

		ok, err := placeOrDiscard(state, p)
		if err != nil {
			return nil, fmt.Errorf("placing pod %s: %w", t.Key(), err)
		}

		asked += tr.requestedMilli(&p)
		for ; mark < len(allocated) && asked*100 > int64(mark)*tr.total; mark++ {
			allocated[mark] = sum
		}

		if ok {
			sum += tr.requestedMilli(&p)
		}
	}

	for ; mark < len(allocated); mark++ {
		allocated[mark] = sum
	}

	return allocated, nil
}

// placeOrDiscard binds a pod, or deletes it if it does not fit.
func placeOrDiscard(state *scheduler.State, p scheduler.Pod) (bool, error) {
	if err := state.SetPod(p); err != nil {
		return false, err
	}
	plan := state.Plan([]scheduler.PodRef{p.Ref()}, scheduler.PlanOptions{})
	if len(plan.Bind) == 0 {
		return false, state.DeletePod(p.Key())
	}
	_, err := state.Commit(plan)
	return err == nil, err
}
