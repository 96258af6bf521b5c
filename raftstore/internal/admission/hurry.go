package admission

import "time"

// hurryMemory is for how long bulk calls make way for a small call's deadline. The first such call comes too late for
// that, so the next ones must find the way clear.
const hurryMemory = 30 * time.Second

// hurry knows when bulk calls must leave the pipeline emptier, so that small calls behind them meet their deadlines.
type hurry struct {
	budget time.Duration // the shortest of recent small calls
	until  time.Duration

	bulkSince, bulkAt time.Duration // when the current run of bulk calls began, and when one last came or went
}

func (h *hurry) noteArrival(p *Pass, w *window) {
	now := p.arrivedAt
	if !isSmall(p.lane) {
		if now-h.bulkAt > w.target() {
			h.bulkSince = now
		}
		h.bulkAt = now
		return
	}

	// Making way would not save a call with less time, such as the last try of a loop that retries.
	isFeasible := p.budget >= max(4*w.base(), leastTarget) && p.budget != unlimited
	if isFeasible && (p.budget <= h.budget || now >= h.until) {
		h.budget, h.until = p.budget, now+hurryMemory
	}
}

func (h *hurry) noteDeparture(p *Pass, now time.Duration) {
	if !isSmall(p.lane) {
		h.bulkAt = now
	}
}

// limitsBulk spares a single burst, whose calls have deadlines too.
func (h *hurry) limitsBulk(now time.Duration, w *window) bool {
	return now < h.until && now-h.bulkSince > w.target()
}
