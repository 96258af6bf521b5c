package membership

import "time"

const (
	flapWindow     = time.Minute     // a member is flapping if it has, within this time,
	flapThreshold  = 3               // this many changes
	minDamping     = 5 * time.Second // the first delay of a return; it doubles each time
	maxDamping     = 5 * time.Minute
	flapResetAfter = 10 * time.Minute // the history is dropped after this long without a change
)

// flapHistory tracks one member's transitions between up and down. Watchers react to each transition, for example by
// moving work, so a member that is up for only seconds is better reported as down.
type flapHistory struct {
	last  [flapThreshold]time.Time // transitions and delayed returns, latest first
	level int                      // number of delayed returns
	until time.Time                // end of the current delay

	exitedAt time.Time // of an exit that is not in last yet, because a quick restart would excuse it
}

// recordChange records a transition that was reported to watchers.
func (f *flapHistory) recordChange(now time.Time) {
	if now.Sub(f.last[0]) > flapResetAfter {
		f.level = 0
	}
	f.pushTimestamp(now)
}

func (f *flapHistory) pushTimestamp(now time.Time) {
	copy(f.last[1:], f.last[:])
	f.last[0] = now
}

// holdReturnUntil returns the time until which the member's return stays hidden; a past time means no delay. Call it
// again until the delay is over.
func (f *flapHistory) holdReturnUntil(now time.Time) time.Time {
	if f.until.After(now) {
		return f.until
	}

	held := !f.until.IsZero()
	f.until = time.Time{}
	if oldest := f.last[flapThreshold-1]; held || oldest.IsZero() || now.Sub(oldest) > flapWindow {
		return time.Time{}
	}

	f.until = now.Add(min(minDamping<<f.level, maxDamping))
	f.level = min(f.level+1, 10)
	f.pushTimestamp(now)
	return f.until
}

// excuseRestart reports whether a return follows an exit within limit. An older exit is recorded as a transition.
func (f *flapHistory) excuseRestart(now time.Time, limit time.Duration) bool {
	exitedAt := f.exitedAt
	if exitedAt.IsZero() {
		return false
	}

	f.exitedAt = time.Time{}
	if now.Sub(exitedAt) < limit {
		return true
	}

	f.recordChange(exitedAt)
	return false
}

// cancelHold records that the member went down again while its return was hidden.
func (f *flapHistory) cancelHold() { f.until = time.Time{} }

// isStable reports whether the history can be dropped.
func (f *flapHistory) isStable(now time.Time) bool {
	return now.Sub(f.last[0]) > flapResetAfter && now.Sub(f.exitedAt) > flapResetAfter
}

// dampReturn records a transition between up and down, and reports whether a return must stay hidden for now. The
// history belongs to the name, so it covers crashes. Announced stops and the restarts after them do not count. Nor does
// an exit with a quick restart, which probes alone would not have reported as a failure.
func (v *view) dampReturn(b *boot, was *Member, is State, now time.Time) bool {
	name := b.memberName()
	planned := is == Stopped || is == Left || was.Boot != b.bootID() && (was.State == Stopped || was.State == Left)
	if v.flaps == nil || b.wire == v.self || planned || was.State.Up() == is.Up() {
		if _, held := v.dampedUntil[name]; held { // it went down again
			delete(v.dampedUntil, name)
			v.flaps[name].cancelHold()
		}
		return false
	}

	f := v.flaps[name]
	if f == nil {
		f = &flapHistory{}
		v.flaps[name] = f
	}

	if b.hasExited {
		f.exitedAt = now
		return false
	}
	if f.excuseRestart(now, v.quickRestart) {
		return false
	}

	if is.Up() {
		if until := f.holdReturnUntil(now); until.After(now) {
			v.dampedUntil[name] = until
			return true
		}
		delete(v.dampedUntil, name)
	}

	f.recordChange(now)
	return false
}
