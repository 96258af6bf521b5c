package main

import (
	"cmp"
	"container/heap"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/clusterparts/clusterparts/scheduler"
)

// runReplay places the pods of a trace and prints how much was allocated.
func runReplay(ctx context.Context, opt options, stdout, stderr io.Writer) (int, error) {
	if opt.nodes == "" || opt.pods == "" || !(opt.asked > 0 && opt.asked <= 100) || opt.seeds < 1 ||
		len(opt.paths) > 0 {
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
	for _, policy := range opt.policies {
		result, err := tr.replayTimeline(ctx, policy)
		if err != nil {
			return err
		}
		if len(opt.policies) > 1 && !opt.json {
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
	for _, policy := range opt.policies {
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
		err := os.WriteFile(opt.plot, plotCurves(tr.resource, lines, known), 0o644)
		if err != nil { //nolint:gosec // a picture for everybody
			return err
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
			return nil, err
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
		p := t.Pod
		p.Name += "-" + strconv.Itoa(i)

		ok, err := placeOrDiscard(state, p)
		if err = cmp.Or(ctx.Err(), err); err != nil {
			return nil, err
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

// replayTimeline creates pods at the trace's times. An unschedulable pod waits in a scheduler.Queue. Once placed, it
// runs for as long as it did in the trace.
func (tr *trace) replayTimeline(ctx context.Context, policy string) (*timelineResult, error) {
	state, err := tr.newEmptyCluster(scheduler.Objective(policy))
	if err != nil {
		return nil, err
	}

	queue, err := scheduler.NewQueue(scheduler.QueueConfig{})
	if err != nil {
		return nil, err
	}

	slices.SortStableFunc(tr.pods, func(a, b tracePod) int { return a.created.Compare(b.created) })
	byRef := make(map[scheduler.PodRef]*tracePod, len(tr.pods))
	var ends endHeap
	var waits []time.Duration
	var held, most int64

	begin, tries, next := time.Now(), 0, 0
	var last time.Time
	for ctx.Err() == nil {
		// Advance to the next event: an arrival, a completion, or the end of a backoff.
		var now time.Time
		sooner := func(t time.Time) {
			if now.IsZero() || t.Before(now) {
				now = t
			}
		}

		if next < len(tr.pods) {
			sooner(tr.pods[next].created)
		}
		if len(ends) > 0 {
			sooner(ends[0].at)
		}

		if t, ok := queue.NextWake(last); ok {
			sooner(t)
		}

		if now.IsZero() {
			break
		}

		last = now
		for len(ends) > 0 && !ends[0].at.After(now) {
			t := heap.Pop(&ends).(podEnd).task
			held -= tr.requestedMilli(&t.Pod)
			if err := state.DeletePod(t.Key()); err != nil {
				return nil, err
			}
		}

		for ; next < len(tr.pods) && !tr.pods[next].created.After(now); next++ {
			t := &tr.pods[next]
			byRef[t.Ref()] = t
			if err := state.SetPod(t.Pod); err != nil {
				return nil, err
			}
			queue.Add(t.Ref(), t.Priority, false)
		}

		queue.Event(state.Changed())
		for ref, ok := queue.Next(now); ok; ref, ok = queue.Next(now) {
			tries++
			plan := state.Plan([]scheduler.PodRef{ref}, scheduler.PlanOptions{})
			if len(plan.Bind) == 0 {
				queue.Failed(ref, plan.Unplaced[ref], now)
				continue
			}

			if _, err := state.Commit(plan); err != nil {
				return nil, err
			}

			queue.Done(ref)
			t := byRef[ref]
			held += tr.requestedMilli(&t.Pod)
			most = max(most, held)
			if wait := now.Sub(t.created); wait > 0 {
				waits = append(waits, wait)
			}

			if t.duration > 0 {
				heap.Push(&ends, podEnd{now.Add(t.duration), t})
			}
		}
	}

	slices.Sort(waits)
	r := &timelineResult{replayRun: tr.describeRun(policy, time.Since(begin)),
		PeakPercent: 100 * float64(most) / float64(tr.total), Waited: len(waits), Unplaced: queue.Len(), Tries: tries}
	if len(waits) > 0 {
		r.MedianWait, r.LongestWait = waits[len(waits)/2].Seconds(), waits[len(waits)-1].Seconds()
	}

	return r, ctx.Err()
}

type podEnd struct {
	at   time.Time
	task *tracePod
}

type endHeap []podEnd

func (h endHeap) Len() int           { return len(h) }
func (h endHeap) Less(i, j int) bool { return h[i].at.Before(h[j].at) }
func (h endHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *endHeap) Push(x any)        { *h = append(*h, x.(podEnd)) }
func (h *endHeap) Pop() any {
	last := len(*h) - 1
	e := (*h)[last]
	*h = (*h)[:last]
	return e
}
