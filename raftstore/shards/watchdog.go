package shards

import (
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

// These are how long a forwarded request may wait for its owner in all, once its watchdog is armed.
const (
	patienceForResponse = 5 * time.Second
	patienceForStream   = time.Second // for its last message
)

// watchdog ends a forwarded request that should not go on, as after its owner was replaced. It counts only the time in
// which the request waits for the owner. A stream waits most of the time, so it ends soon, even if it has heartbeats. A
// response that is finishing waits only for its client, and is not cut. It is safe for concurrent use.
type watchdog struct {
	cut   context.CancelFunc
	stops []func() bool // only the request's goroutine uses them

	mu        sync.Mutex
	triggers  []context.Context // it is armed once one has ended
	isWaiting bool
	left      time.Duration
	timer     *time.Timer // nil unless it counts
	since     time.Time   // the timer runs
}

// newWatchdog returns one for a request that waits for its response.
func newWatchdog(cut context.CancelFunc) *watchdog {
	return &watchdog{cut: cut, isWaiting: true, left: patienceForResponse}
}

// armAfter arms the watchdog when a context ends.
func (w *watchdog) armAfter(trigger context.Context) {
	w.update(func() { w.triggers = append(w.triggers, trigger) })
	w.stops = append(w.stops, context.AfterFunc(trigger, func() { w.update(func() {}) }))
}

// disarm undoes each armAfter.
func (w *watchdog) disarm() {
	for _, stop := range w.stops {
		stop()
	}
	w.update(func() { w.triggers = nil })
}

// update makes a change while the count is stopped.
func (w *watchdog) update(change func()) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.timer != nil {
		w.timer.Stop()
		w.timer, w.left = nil, w.left-time.Since(w.since)
	}

	change()
	hasEnded := func(trigger context.Context) bool { return trigger.Err() != nil }
	if w.isWaiting && slices.ContainsFunc(w.triggers, hasEnded) {
		w.timer, w.since = time.AfterFunc(w.left, w.cut), time.Now()
	}
}

// watchResponse counts the waits for a response's body from now on.
func (w *watchdog) watchResponse(response *http.Response) {
	isUpgrade := response.StatusCode == http.StatusSwitchingProtocols // it counts as waiting all the time
	isStream := isUpgrade || strings.HasPrefix(response.Header.Get("Content-Type"), "text/event-stream")

	w.update(func() {
		w.isWaiting, w.left = isUpgrade, patienceForResponse
		if isStream {
			w.left = patienceForStream
		}
	})

	if !isUpgrade {
		response.Body = watchedBody{response.Body, w, response.ContentLength >= 0}
	}
}

type watchedBody struct {
	io.ReadCloser
	dog       *watchdog
	hasLength bool // so it will end, and only a stall counts, however slow the link
}

func (b watchedBody) Read(p []byte) (int, error) {
	b.dog.update(func() {
		b.dog.isWaiting = true
		if b.hasLength {
			b.dog.left = patienceForResponse
		}
	})
	defer b.dog.update(func() { b.dog.isWaiting = false })

	return b.ReadCloser.Read(p)
}
