package admission

import (
	"cmp"
	"math"
	"time"
)

// A window says how many bytes may be in flight in a pipeline, from what the pipeline has delivered.
//
// Terms. A call's budget is the time from its arrival to its deadline, and its latency runs from its admission to its
// end. The rate is the bytes that the pipeline delivers in a second while it is busy. The base is the latency of an
// empty pipeline: syncs and round trips. The target is the latency that the window aims at: some bases, so that the
// pipeline spends most of its time on bytes, and a slack that is longer the lower the rate is.
//
// Invariant. The window is rate × target. A late call sets the rate to the recent throughput. A punctual call can only
// raise the rate, since a half empty pipeline says nothing about its limit. So a full pipeline settles at the target.
// A call that only had to sit out the commit before its own is not late.
//
// The slack makes that fair. Gates that feed one pipeline see one latency, and the gate with the lowest rate has the
// longest target, so it grows until the rates are equal. For the same reason the base is never taken from calls under
// load: each gate would take the others' queues for it, and all would grow for ever.
//
// Example. A sync takes 10 ms and the disk writes 20 MB/s, so the target is 40 ms and the slack. 256 KiB take 23 ms,
// which is 11 MB/s. The slack is then 38 ms, and the window grows to 0.9 MB. It settles at 1.2 MB in 71 ms, which is
// 86 % of the disk's rate. If the disk drops to 2 MB/s, calls are late, and the window falls to 0.25 MB in 134 ms.
type window struct {
	most int // bytes, whatever the rate

	recent throughput
	rate   float64 // bytes a second
	slack  time.Duration
	// The base is the longer of these two, and neither exceeds the latency of any later call.
	ownBase      time.Duration // the latency of the last call that was alone
	reportedBase time.Duration // see Gate.ReportBase
	roundTrips   time.Duration // its part for the network
	// leastBase is the shortest recent base. Unlike the base, it has no other gate's queue in it.
	leastBase       time.Duration
	leastRoundTrips time.Duration // its part for the network
	latency         time.Duration // of recent calls; it rises quickly and falls slowly
}

const (
	// leastWindow keeps a few dozen small calls together, whatever has happened.
	leastWindow = 4 << 10
	// firstRate gives a window of a quarter of a megabyte, which holds a burst of a thousand small calls.
	firstRate = 2 << 20
	// maxGrowth is the factor by which the rate may exceed one that would have filled the window.
	maxGrowth = 4

	// basesPerTarget covers a call that waits for the sync of the calls before it, and leaves time for bytes.
	basesPerTarget = 3
	// leastTarget keeps the pauses of a busy machine from shrinking the window of a fast pipeline.
	leastTarget = 40 * time.Millisecond
	// slackRate is the rate at which the slack is a second. The slack halves with each fourfold rate.
	slackRate = 16 << 10
)

func newWindow(most int) window {
	w := window{most: most}
	w.setRate(firstRate)
	return w
}

func (w *window) setRate(rate float64) {
	w.rate = rate
	w.slack = time.Duration(math.Sqrt(slackRate/max(rate, slackRate)) * float64(time.Second))
}

// target returns the latency to aim at while no deadline asks for less.
func (w *window) target() time.Duration { return max(basesPerTarget*w.base(), leastTarget) + w.slack }

// targetWithin returns the target for overloaded calls with this budget. The rest of it is for waiting, and for errors
// of the estimate. But a call may take two and a half round trips however few bytes are in flight, so a shorter target
// would shrink the window to nothing. A sync does not count, since that of a crawling disk is mostly time for bytes.
func (w *window) targetWithin(budget time.Duration) time.Duration {
	return min(w.target(), max(budget/5*3, min(w.leastRoundTrips*5/2, budget/5*4)))
}

// targetBeside returns the target for bulk calls beside small ones with this budget. A small call may wait for two
// windows, and a lock takes two calls. But half of the pipeline's time stays for bytes, whatever a caller asks for.
func (w *window) targetBeside(budget time.Duration) time.Duration {
	return min(w.target(), max(budget/5, 2*w.base(), leastTarget/2))
}

// bytes returns how much may be in flight for this target.
func (w *window) bytes(target time.Duration) int {
	return int(min(max(w.rate*target.Seconds(), leastWindow), float64(w.most)))
}

// predict returns the latency of a call that brings the bytes in flight to so many. It takes the lower of two
// estimates, since either may be outdated, and since a call that is never begun corrects neither.
func (w *window) predict(inFlight int) time.Duration {
	forBytes := time.Duration(float64(inFlight) / max(w.rate, 1) * float64(time.Second))
	return min(w.latency, max(forBytes, w.base()))
}

// recordBase learns from a delivered call. It was alone if little else was in flight during its whole life.
func (w *window) recordBase(latency time.Duration, wasAlone bool) {
	if wasAlone || latency < w.ownBase {
		w.ownBase = latency
	}
	w.reportedBase, w.roundTrips = min(w.reportedBase, latency), min(w.roundTrips, latency)
	w.leastBase, w.leastRoundTrips = min(cmp.Or(w.leastBase, latency), latency), min(w.leastRoundTrips, latency)
}

// recordReport takes round trips that may have queued behind the bytes in flight, in a link's buffers. So they are at
// most what was measured, and at least the part of that in which a few bytes got through.
func (w *window) recordReport(b Base, inFlight int) {
	const fewBytes = 32 << 10

	least := time.Duration(float64(b.RoundTrips) * fewBytes / float64(max(inFlight, fewBytes)))
	w.roundTrips = min(max(w.roundTrips, least), b.RoundTrips)
	w.reportedBase = w.roundTrips + b.Sync
	w.leastRoundTrips = min(w.roundTrips, b.LeastRoundTrips)
	w.leastBase = w.leastRoundTrips + b.Sync
}

func (w *window) base() time.Duration { return max(w.ownBase, w.reportedBase) }

// sample is what the end of a call shows of the pipeline.
type sample struct {
	bytes, met      int // see Pass
	latency, target time.Duration
	isLoaded        bool          // the call was not alone
	sawPunctual     bool          // during its life, another call of its lane was delivered within the target
	silence         time.Duration // for which the pipeline has been busy since its last delivery
}

// isLate reports whether the load has delayed the call. A call that was alone has met a hiccup instead. And one that
// comes just after a commit has begun takes up to twice as long as the punctual ones, however small the window is.
func (s sample) isLate() bool {
	if s.sawPunctual {
		return s.isLoaded && s.latency > 2*s.target
	}
	return s.isLoaded && s.latency > s.target
}

// throughput is a moving average of a pipeline's work, over about two latencies. Deliveries come in batches, whose
// first call brings all of the time and little of the bytes. So the average errs on the low side.
type throughput struct{ bytes, seconds float64 }

func (t throughput) with(s sample) throughput {
	kept := float64(s.latency+1) / float64(s.latency+1+s.silence)
	return throughput{t.bytes*kept + float64(s.bytes), t.seconds*kept + s.silence.Seconds()}
}

// recordDelivery learns from a call that the pipeline has completed.
func (w *window) recordDelivery(s sample) {
	w.recent = w.recent.with(s)

	// A call that was much quicker than the target proves little about a full window.
	shortest := max(min(w.target()-w.slack, s.target)/maxGrowth, time.Millisecond)
	rate := w.recent.bytes / max(w.recent.seconds, shortest.Seconds())
	if rate > w.rate || s.isLate() {
		w.setRate(rate)
	}

	// After a hiccup the rate is only what callers have offered, and the throughput would never correct that. A call
	// that has hardly been delayed shows that the pipeline takes what the call has met.
	shown := float64(s.met) / max(s.latency, shortest).Seconds()
	if shown > w.rate && s.latency <= w.leastBase*3/2 {
		w.setRate(shown)
	}

	if s.latency > w.latency {
		w.latency += (s.latency - w.latency) / 2
	} else {
		w.latency -= (w.latency - s.latency) / 8
	}
}

// recordFailure learns from a call that has ended without a result. Its latency would have been longer.
func (w *window) recordFailure(s sample) {
	s.bytes = 0
	if t := w.recent.with(s); s.isLate() && t.bytes < w.rate*t.seconds {
		w.setRate(t.bytes / t.seconds)
	}
}
