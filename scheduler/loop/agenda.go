package loop

import (
	"cmp"
	"container/heap"
	"slices"
	"time"
)

// agenda holds what is to be done later, so that a cycle costs nothing for what only waits. It implements
// [heap.Interface], and the loop's mu guards it.
type agenda struct {
	tasks []task
	seq   uint64
}

type task struct {
	at  time.Time
	seq uint64 // keeps tasks of the same time in order
	run func()
}

func (a *agenda) add(at time.Time, run func()) {
	a.seq++
	heap.Push(a, task{at, a.seq, run})
}

func (a *agenda) Len() int      { return len(a.tasks) }
func (a *agenda) Swap(i, j int) { a.tasks[i], a.tasks[j] = a.tasks[j], a.tasks[i] }

func (a *agenda) Less(i, j int) bool {
	return cmp.Or(a.tasks[i].at.Compare(a.tasks[j].at), cmp.Compare(a.tasks[i].seq, a.tasks[j].seq)) < 0
}

func (a *agenda) Push(x any) {
	a.tasks = append(a.tasks, x.(task)) //nolint:errcheck // nothing else is pushed
}

func (a *agenda) Pop() any {
	last := a.tasks[len(a.tasks)-1]
	a.tasks = slices.Delete(a.tasks, len(a.tasks)-1, len(a.tasks))
	return last
}

// runDueTasks stops once Batch calls are under way, since a task may start more. The caller holds mu.
func (l *loop) runDueTasks(a *agenda, now time.Time) {
	for l.calls < l.cfg.Batch && len(a.tasks) > 0 && !a.tasks[0].at.After(now) {
		heap.Pop(a).(task).run() //nolint:errcheck // nothing else is pushed
	}
}

// followUp has f run under mu after a delay. The caller holds mu.
func (l *loop) followUp(delay time.Duration, f func()) { l.followUps.add(time.Now().Add(delay), f) }
