package memnet

import (
	"sync"
	"time"
)

// deadline is a read, write or accept deadline; mu guards it.
type deadline struct {
	mu      *sync.Mutex
	cond    *sync.Cond // signalled when the deadline passes
	passed  bool
	timer   *time.Timer
	version uint64 // invalidates a timer that was stopped too late
}

func (d *deadline) setTime(at time.Time) {
	d.stopTimer()
	d.passed = false
	if at.IsZero() {
		return
	}

	wait := time.Until(at)
	if wait <= 0 {
		d.passed = true
		d.cond.Broadcast()
		return
	}

	v := d.version
	d.timer = time.AfterFunc(wait, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.version == v {
			d.passed = true
			d.cond.Broadcast()
		}
	})
}

func (d *deadline) stopTimer() {
	d.version++
	if d.timer != nil {
		d.timer.Stop()
		d.timer = nil
	}
}
