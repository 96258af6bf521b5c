package membership

import (
	"bytes"
	"fmt"
	"log/slog"
	"runtime/pprof"
	"time"

	"github.com/clusterparts/clusterparts"
)

// Close stops the member at once; to the other members, Close looks like a crash. Close closes every socket and waits
// for every goroutine that the member started.
//
// memberlist offers no way to wait for its goroutines, so Close polls the process's goroutine profile until they are
// gone, for at most 2 s. A single poll, after a millisecond, is usually enough. In a process with very many goroutines,
// where a poll is slow, polling takes about a tenth of the wait. On timeout Close logs a warning: some code on those
// goroutines, such as a Config.Network, has not returned. Close does not wait for memberlist's pending timers, which no
// longer have any effect.
//
// Close may be called at any time, from any goroutine and any number of times, and always returns nil.
func (m *Members) Close() error {
	m.mu.Lock()
	first := !m.closing
	m.closing = true
	m.mu.Unlock()

	if !first {
		<-m.done
		return nil
	}

	m.cancel()
	m.inbox().stopAccepting()
	m.transport.stopTraffic()
	m.wg.Wait()
	m.leaveMu.Lock()
	m.memberlistStopped = true
	m.leaveMu.Unlock()

	m.node.Load().stopMemberlist()
	waited, ok := pollUntilStopped(goroutineWaitLimit, func() bool { return hasLabelledGoroutine(m.goroutineLabel) })
	if !ok {
		m.logs.logAttrs(slog.LevelWarn, "memberlist goroutines are still running after Close",
			slog.Duration("waited", waited))
	}

	m.feed.Close(m.memberClosedError())
	m.forgotten.endSubscriptions(m.memberClosedError())
	m.subscriptions.endSubscriptions(m.memberClosedError())
	m.logs.flushAndStop()
	m.unlockDir()
	close(m.done)
	return nil
}

// goroutineWaitLimit bounds the wait for memberlist's goroutines, which only need to be scheduled in order to exit.
const goroutineWaitLimit = 2 * time.Second

// pollUntilStopped polls until running returns false, for at most limit plus one poll. The first pause is 1 ms. Each
// further pause is twice the previous one, or nine times the duration of the last poll if that is longer.
func pollUntilStopped(limit time.Duration, running func() bool) (waited time.Duration, ended bool) {
	begun := time.Now()
	pause := time.Millisecond
	timer := time.NewTimer(pause)
	defer timer.Stop()

	for {
		<-timer.C
		look := time.Now()
		if !running() {
			return time.Since(begun), true
		}

		waited = time.Since(begun)
		if waited >= limit {
			return waited, false
		}

		pause = min(max(2*pause, 9*time.Since(look)), limit-waited)
		timer.Reset(pause)
	}
}

// hasLabelledGoroutine reports whether a goroutine has the pprof label of the member with this wire name. Only the
// goroutine profile exposes labels.
func hasLabelledGoroutine(wire string) bool {
	var b bytes.Buffer
	return pprof.Lookup("goroutine").WriteTo(&b, 1) == nil && bytes.Contains(b.Bytes(), []byte(wire))
}

// Done returns a channel that is closed when Close has finished.
func (m *Members) Done() <-chan struct{} { return m.done }

// Err is nil until Done is closed, then an error for which errors.Is(err, clusterparts.ErrClosed).
func (m *Members) Err() error {
	select {
	case <-m.done:
		return m.memberClosedError()
	default:
		return nil
	}
}

func (m *Members) memberClosedError() error {
	return fmt.Errorf("membership: %w", clusterparts.ErrClosed)
}
