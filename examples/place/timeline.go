package main

import (
	"container/heap"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/scheduler"
)

// timeline is the state of a replay in the trace's own time.
type timeline struct {
	trace *trace
	state *scheduler.State
	queue *scheduler.Queue

	now      time.Time
	arrivals []tracePod // the pods that are still to come, in order
	arrived  map[scheduler.PodRef]*tracePod
	ends     endHeap // of the running pods

	held, peak int64           // thousandths of the trace's resource
	waits      []time.Duration // of the pods that had to wait
	tries      int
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
	t := &timeline{
		trace:    tr,
		state:    state,
		queue:    queue,
		arrivals: tr.pods,
		arrived:  make(map[scheduler.PodRef]*tracePod, len(tr.pods)),
	}

	begin := time.Now()
	for ctx.Err() == nil {
		t.now = t.nextEvent()
		if t.now.IsZero() {
			break
		}

		if err := t.removeEndedPods(); err != nil {
			return nil, err
		}
		if err := t.addArrivedPods(); err != nil {
			return nil, err
		}
		if err := t.placeQueuedPods(); err != nil {
			return nil, err
		}
	}

	return t.result(tr.describeRun(policy, time.Since(begin))), ctx.Err()
}

// nextEvent returns the time of the next arrival, completion or end of a backoff, or the zero time if none is left.
func (t *timeline) nextEvent() (next time.Time) {
	consider := func(at time.Time) {
		if next.IsZero() || at.Before(next) {
			next = at
		}
	}

	if len(t.arrivals) > 0 {
		consider(t.arrivals[0].created)
	}
	if len(t.ends) > 0 {
		consider(t.ends[0].at)
	}
	if at, ok := t.queue.NextWake(t.now); ok {
		consider(at)
	}

	return next
}

func (t *timeline) removeEndedPods() error {
	for len(t.ends) > 0 && !t.ends[0].at.After(t.now) {
		pod := heap.Pop(&t.ends).(podEnd).pod
		t.held -= t.trace.requestedMilli(&pod.Pod)
		if err := t.state.DeletePod(pod.Key()); err != nil {
			return fmt.Errorf("removing pod %s: %w", pod.Key(), err)
		}
	}

	return nil
}

func (t *timeline) addArrivedPods() error {
	for len(t.arrivals) > 0 && !t.arrivals[0].created.After(t.now) {
		pod := &t.arrivals[0]
		t.arrivals = t.arrivals[1:]
		t.arrived[pod.Ref()] = pod

		if err := t.state.SetPod(pod.Pod); err != nil {
			return fmt.Errorf("adding pod %s: %w", pod.Key(), err)
		}
		t.queue.Add(pod.Ref(), pod.Priority, false)
	}

	return nil
}

// placeQueuedPods wakes the waiting pods that the latest changes may help, and tries each pod that is due.
func (t *timeline) placeQueuedPods() error {
	t.queue.Event(t.state.Changed())

	for {
		ref, ok := t.queue.Next(t.now)
		if !ok {
			return nil
		}

		t.tries++
		plan := t.state.Plan([]scheduler.PodRef{ref}, scheduler.PlanOptions{})
		if len(plan.Bind) == 0 {
			t.queue.Failed(ref, plan.Unplaced[ref], t.now)
			continue
		}

		pod := t.arrived[ref]
		if _, err := t.state.Commit(plan); err != nil {
			return fmt.Errorf("placing pod %s: %w", pod.Key(), err)
		}
		t.queue.Done(ref)
		t.recordStart(pod)
	}
}

func (t *timeline) recordStart(pod *tracePod) {
	t.held += t.trace.requestedMilli(&pod.Pod)
	t.peak = max(t.peak, t.held)

	if wait := t.now.Sub(pod.created); wait > 0 {
		t.waits = append(t.waits, wait)
	}
	if pod.duration > 0 {
		heap.Push(&t.ends, podEnd{t.now.Add(pod.duration), pod})
	}
}

func (t *timeline) result(run replayRun) *timelineResult {
	r := &timelineResult{
		replayRun:   run,
		PeakPercent: 100 * float64(t.peak) / float64(t.trace.total),
		Waited:      len(t.waits),
		Unplaced:    t.queue.Len(),
		Tries:       t.tries,
	}

	if len(t.waits) > 0 {
		slices.Sort(t.waits)
		r.MedianWait = t.waits[len(t.waits)/2].Seconds()
		r.LongestWait = t.waits[len(t.waits)-1].Seconds()
	}

	return r
}

type podEnd struct {
	at  time.Time
	pod *tracePod
}

// endHeap has the earliest end first.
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
