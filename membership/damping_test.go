package membership

import (
	"testing"
	"time"
)

func TestFlapHistory(t *testing.T) {
	var f flapHistory
	now := time.Unix(1000, 0)
	after := func(d time.Duration) time.Time { now = now.Add(d); return now }

	back := func(want time.Duration) {
		t.Helper()
		got := f.holdReturnUntil(now)
		if want == 0 && got.After(now) || want != 0 && got.Sub(now) != want {
			t.Errorf("at %v a return is held back until %v, want %v", now, got, want)
		}
	}

	f.recordChange(now) // down
	back(0)
	f.recordChange(after(5 * time.Second)) // up
	f.recordChange(after(5 * time.Second)) // down
	back(5 * time.Second)                  // the fourth change within a minute
	after(4 * time.Second)
	back(time.Second)
	after(time.Second)
	back(0)
	f.recordChange(now)
	f.recordChange(after(time.Second))
	back(10 * time.Second)
	after(time.Second)
	f.cancelHold()
	after(time.Second)
	back(20 * time.Second)

	for range 20 {
		f.cancelHold()
		f.holdReturnUntil(now)
	}

	f.cancelHold()
	back(maxDamping)
	f.cancelHold()
	after(2 * time.Minute)
	back(0) // after a long downtime
	f.recordChange(now)
	if f.isStable(now) || !f.isStable(after(11*time.Minute)) {
		t.Error("calm too soon, or never")
	}

	f.recordChange(now)
	f.recordChange(now)
	f.recordChange(now)
	back(5 * time.Second)
}
