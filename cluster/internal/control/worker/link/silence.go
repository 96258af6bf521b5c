package link

import "time"

// Pings tell within seconds that the other end may be gone. Unlike Config.Idle, they never end the link.
type Pings struct {
	// After returns how long the link may receive nothing before it sends a ping. It must not block.
	After func() time.Duration
	// Timeout is how long the link then waits for any frame, before it counts as silent.
	Timeout time.Duration
	// Silent is called each time that the link has become silent. It must not block.
	Silent func()
}

type liveness uint8

const (
	heard liveness = iota
	pinged
	silent
)

// A ping is a call without a body. Each version responds to that in some way, and any frame will do.
const pingID = 0

// IsSilent reports whether nothing has arrived since a ping has timed out. It stays as it was when the link ends.
func (l *Link) IsSilent() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.liveness == silent
}

// restartPingTimer is called at the start and after each frame, so the timer of a link in use never fires.
func (l *Link) restartPingTimer() {
	if l.cfg.Pings == nil {
		return
	}
	after := l.cfg.Pings.After()

	l.mu.Lock()
	defer l.mu.Unlock()

	l.liveness = heard
	if l.pingTimer == nil {
		l.pingTimer = time.AfterFunc(after, l.onPingTimer)
	} else {
		l.pingTimer.Reset(after)
	}
}

func (l *Link) stopPingTimer() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.pingTimer != nil {
		l.pingTimer.Stop()
	}
}

func (l *Link) onPingTimer() {
	if l.advanceLiveness() {
		l.cfg.Pings.Silent()
	}
}

func (l *Link) advanceLiveness() (hasBecomeSilent bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	switch {
	case !l.isRunning:
	case l.liveness == heard:
		l.liveness = pinged
		l.queueFrame(frameCall, pingID, nil)
		l.pingTimer.Reset(l.cfg.Pings.Timeout)
	case l.liveness == pinged:
		l.liveness = silent
		return true
	}

	return false
}
