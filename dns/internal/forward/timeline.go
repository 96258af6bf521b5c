package forward

import (
	"container/heap"
	"time"
)

// timeline is a heap of flights ordered by dueAt, with one timer for all of them.
type timeline struct {
	flights []*flight
	timer   *time.Timer
	armed   time.Duration // when the timer fires; 0: not armed
	now     func() time.Duration
}

func (t *timeline) Len() int { return len(t.flights) }

func (t *timeline) Less(i, j int) bool { return t.flights[i].dueAt < t.flights[j].dueAt }

func (t *timeline) Swap(i, j int) {
	t.flights[i], t.flights[j] = t.flights[j], t.flights[i]
	t.flights[i].index, t.flights[j].index = i, j
}

func (t *timeline) Push(x any) {
	fl := x.(*flight)
	fl.index = len(t.flights)
	t.flights = append(t.flights, fl)
}

func (t *timeline) Pop() any {
	last := len(t.flights) - 1
	fl := t.flights[last]
	t.flights[last] = nil
	t.flights, fl.index = t.flights[:last], -1
	return fl
}

func (t *timeline) scheduleFlight(fl *flight, at time.Duration) {
	fl.dueAt = at
	if fl.index < 0 {
		heap.Push(t, fl)
	} else {
		heap.Fix(t, fl.index)
	}
	t.armTimer()
}

func (t *timeline) removeFlight(fl *flight) {
	if fl.index >= 0 {
		heap.Remove(t, fl.index)
	}
}

// armTimer makes the timer fire no later than the first flight is due.
func (t *timeline) armTimer() {
	if len(t.flights) == 0 || t.armed > 0 && t.armed <= t.flights[0].dueAt {
		return
	}
	t.armed = t.flights[0].dueAt
	t.timer.Reset(t.armed - t.now())
}

// runTimeline advances flights when they are due.
func (f *Forwarder) runTimeline() {
	for {
		select {
		case <-f.ctx.Done():
			return
		case <-f.timeline.timer.C:
		}

		for more := true; more; {
			var e effects
			f.mu.Lock()
			e, more = f.advanceNextDue()
			if !more {
				f.timeline.armed = 0
				f.timeline.armTimer()
			}
			f.mu.Unlock()
			f.runEffects(e)
		}
	}
}

// advanceNextDue advances the first flight that is due. It returns false if there is none.
func (f *Forwarder) advanceNextDue() (effects, bool) {
	now := f.sinceStart()
	if f.timeline.Len() == 0 || f.timeline.flights[0].dueAt > now {
		return effects{}, false
	}
	return f.advanceDueFlight(f.timeline.flights[0], now), true
}
