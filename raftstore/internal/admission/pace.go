package admission

import (
	"math/rand/v2"
	"time"
)

// If many gates share a narrow link, one large call of each can be more than it carries before their deadline. So a
// lane can have less than one call in flight, by a pause after each. The gates do not know of each other. Each
// lengthens its pause quickly while its single call is late, and shortens it slowly otherwise, so few calls are late.
//
// Example. A link carries 32 calls a second, and 100 gates have a deadline of 1 s. One call of each takes 3 s, so each
// then pauses for 3 s on average. The link now has about 16 calls at a time, which take half a second.

// longestPause bounds a lane's average pause, in budgets.
const longestPause = 8

// pace adapts a lane's pause to a call that has ended, and begins it.
func (g *Gate) pace(l *lane, latency, budget, now time.Duration) {
	switch {
	case latency > budget/3*2 && now < l.hurriedUntil:
		l.pacedBudget = min(budget, time.Minute)
		l.pause = min(l.pause+latency, longestPause*l.pacedBudget)
	case l.pause <= latency/2:
		l.pause = 0
		return
	case latency < budget/4: // the link has room for many more
		l.pause /= 2
	default:
		l.pause -= l.pause / 20
	}

	// Calls that share a link end together. With less jitter, the next ones would begin together too.
	wait := rand.N(2*l.pause + 1)
	l.pausedUntil = now + wait
	g.pausedUntil.Store(max(g.pausedUntil.Load(), int64(l.pausedUntil)))
	time.AfterFunc(wait, func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.admitWaiting(g.now())
	})
}

// MayPause reports whether a lane may be in a pause, which only ReportBase can cut short.
func (g *Gate) MayPause() bool {
	until := time.Duration(g.pausedUntil.Load())
	return until != 0 && g.now() < until
}

// endNeedlessPause keeps a pause from outlasting the overload. queue is the delay that a report has met. Reports must
// have met none worth speaking of for two budgets, since one empty moment would release all gates at once.
func (l *lane) endNeedlessPause(queue, now time.Duration) {
	switch {
	case queue > l.pacedBudget/32:
		l.sawQueueAt = now
	case now-l.sawQueueAt >= 2*l.pacedBudget:
		l.pause, l.pausedUntil = 0, 0
	}
}
