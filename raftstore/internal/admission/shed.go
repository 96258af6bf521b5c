package admission

import "time"

// A lane serves its calls in order for as long as they can finish, so a burst that fits its deadlines loses nothing.
// Once a call has been shed, or has missed its deadline, the lane is overloaded, and that order would begin each call
// at the last moment. So it serves the newest call first, and sheds the others after half of their budget. The rest
// covers a slow commit, and the further steps of a lock or an update.

// overloadBudgets is for how many budgets of a shed call its lane counts as overloaded. Then the lane tries the order
// of arrival again. Callers that wait for each other's results would otherwise keep starving the oldest among them.
const overloadBudgets = 8

// isTooLate reports whether a waiting call should not be begun any more. The rules of overload apply only if another
// call could use its place. Otherwise each shed call would prolong an overload that has ended.
func (g *Gate) isTooLate(w *waiter, now time.Duration) bool {
	waited, isContested := now-w.arrivedAt, g.waiting > 1
	switch {
	case w.budget == unlimited:
		return false
	case waited == 0:
		return isContested && g.isHopeless(&w.Pass, now)
	case isContested && g.lanes[w.lane].isOverloaded(now):
		return waited >= w.budget/2 || w.budget-waited <= g.need(&w.Pass)
	}
	return w.budget-waited <= g.window.predict(g.inFlight+w.cost) || waited >= lastMoment(w.budget)
}

// isHopeless reports whether a call is too late as it arrives. That is judged only under overload: otherwise a wasted
// call harms nobody, and the estimate may be outdated.
func (g *Gate) isHopeless(p *Pass, now time.Duration) bool {
	isOverloaded := g.inFlight > 0 && g.shed > 0 && now-g.shedAt < 4*g.window.latency
	return isOverloaded && p.budget <= g.need(p)
}

// need returns how much time a call must have left to be begun under overload, when others can use its place.
func (g *Gate) need(p *Pass) time.Duration { return g.window.predict(g.inFlight+p.cost) * 5 / 4 }

// lastMoment returns how long a call waits at most. The rest of its time lets the error reach a remote caller.
func lastMoment(budget time.Duration) time.Duration { return budget - budget/10 }

// turnAway takes a call out of its lane. It is shed only if the pipeline has been at work for others all the while.
func (g *Gate) turnAway(w *waiter, now time.Duration) {
	g.dequeue(w)
	if !g.isBusyWithOthers(w, now) {
		w.state = stalled
		return
	}

	g.countShed(&w.Pass, now)
	w.state = shed
	close(w.decided)
}

func (g *Gate) countShed(p *Pass, now time.Duration) {
	g.lanes[p.lane].markOverloaded(now, p.budget)
	g.shedAt = now
	g.shed++
}

// swampedLength is the number of waiting calls from which their goroutines cost more CPU than the pipeline does.
const swampedLength = 4096

// isSwamped reports whether a call should not even wait, because its lane is very long and cannot serve it in time. A
// lane that has only just filled is not judged, since the window has yet to grow.
func (g *Gate) isSwamped(p *Pass, now time.Duration) bool {
	l := &g.lanes[p.lane]
	if p.budget == unlimited || l.length < swampedLength || !g.isBusyWithOthers(l.first, now) {
		return false
	}

	isOld := now-l.first.arrivedAt > p.budget/4
	return l.isOverloaded(now) || isOld && float64(l.length)*float64(p.cost) > g.window.rate*p.budget.Seconds()
}

// isBusyWithOthers reports whether the pipeline is at work, and has been since early in a call's budget. Otherwise an
// outage, such as an election, has taken the call's time.
func (g *Gate) isBusyWithOthers(w *waiter, now time.Duration) bool {
	if g.lanes[w.lane].pausedUntil > w.arrivedAt {
		return true
	}

	hasDelivered := g.silentSince > w.arrivedAt || now-g.silentSince <= 3*g.window.latency
	return hasDelivered && g.resumedAt-w.arrivedAt <= w.budget/3 && !g.isStalled(now)
}
