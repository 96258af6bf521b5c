package admission

import (
	"math"
	"math/bits"
	"time"
)

// Calls wait in lanes, each in the order of arrival. A lane has calls of like size and like budget, so a small call is
// never behind a large one, nor a hurried call behind a patient one. The lanes share the pipeline equally, by bytes
// (self-clocked fair queueing). A lane that asks for less than its part therefore goes first, and a lane that asks for
// more starves nobody.

const (
	// smallBytes bounds the first class of sizes. Each further class is 16 times as large.
	smallBytes  = 1 << 10
	sizeClasses = 4
	// Vital calls are a further class of sizes.
	vitalClass = sizeClasses
	// vitalBytes bounds a vital call, so that no bulk passes for one.
	vitalBytes = 4 << 10

	// shortBudget bounds the first class of budgets. Each further class is 4 times as long, and the last one is for
	// calls without a deadline.
	shortBudget   = 150 * time.Millisecond
	budgetClasses = 6

	laneCount = (sizeClasses + 1) * budgetClasses

	// unlimited is the budget of a call without a deadline.
	unlimited = time.Duration(math.MaxInt64 / 2)
)

func laneOf(cost int, isVital bool, budget time.Duration) int {
	size := min((bits.Len(uint(cost/smallBytes))+3)/4, sizeClasses-1)
	if isVital && cost < vitalBytes {
		size = vitalClass
	}

	hurry := budgetClasses - 1
	if budget != unlimited {
		hurry = min((bits.Len64(uint64(max(budget, 0)/shortBudget))+1)/2, budgetClasses-2)
	}
	return size*budgetClasses + hurry
}

// isSmall reports whether a lane is for small or vital calls.
func isSmall(lane int) bool { return lane < budgetClasses || lane >= vitalClass*budgetClasses }

// lane is a list of waiting calls.
type lane struct {
	first, last *waiter
	length      int
	served      int64 // the position in the fair order up to which the lane has been served
	inFlight    int   // bytes

	punctualAt time.Duration // when a call was last delivered within the target

	overloadedAt, overloadedUntil time.Duration
	hurriedUntil                  time.Duration // the window follows its budgets, also in the order of arrival
	patience                      time.Duration // see noteCancellation
	pause, pausedUntil            time.Duration // see Gate.pace
	pacedBudget, sawQueueAt       time.Duration // see endNeedlessPause
}

func (l *lane) isOverloaded(now time.Duration) bool { return now < l.overloadedUntil }

func (l *lane) markOverloaded(now, budget time.Duration) {
	l.markHurried(now, budget)
	if !l.isOverloaded(now) {
		l.overloadedAt, l.overloadedUntil = now, l.hurriedUntil
	}
}

func (l *lane) markHurried(now, budget time.Duration) {
	l.hurriedUntil = now + overloadBudgets*min(budget, time.Minute)
}

// noteCancellation is for calls without a deadline. Their callers may have a timeout all the same, as the client of an
// HTTP handler does, and the order of arrival would begin each call just before it is canceled. So for a while the
// newest call goes first. A call that has waited twice as long has shown its patience, and goes before that.
func (l *lane) noteCancellation(now, waited time.Duration) {
	if !l.isOverloaded(now) || waited > l.patience {
		l.patience = waited
	}
	l.markOverloaded(now, waited)
}

// turn returns the position in the fair order of the lane's first call.
func (l *lane) turn() int64 { return l.served + int64(l.first.cost) }

func (l *lane) push(w *waiter) {
	l.length++
	w.previous = l.last
	if l.last == nil {
		l.first = w
	} else {
		l.last.next = w
	}
	l.last = w
}

func (l *lane) remove(w *waiter) {
	l.length--
	if w.previous == nil {
		l.first = w.next
	} else {
		w.previous.next = w.next
	}

	if w.next == nil {
		l.last = w.previous
	} else {
		w.next.previous = w.previous
	}
	w.previous, w.next = nil, nil
}
