package agent

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
)

// repeater is a loop that has no goroutine while it pauses. That of a probe would keep the large stack of its last
// check.
type repeater struct {
	ctx context.Context
	wg  *sync.WaitGroup

	mu    sync.Mutex // also puts a round after the last one when a third goroutine has set the timer
	timer *time.Timer
}

// newRepeater calls round after each pause. A round ends with a call of pause or of end. wg waits for that end, or for
// that of ctx. The first pause is the caller's to begin.
func newRepeater(ctx context.Context, wg *sync.WaitGroup, round func(*repeater)) *repeater {
	r := &repeater{ctx: ctx, wg: wg}
	wg.Add(1)
	r.timer = time.AfterFunc(math.MaxInt64, func() {
		if ctx.Err() != nil {
			r.end()
		} else {
			round(r)
		}
	})

	r.timer.Stop()
	context.AfterFunc(ctx, r.hurry)
	return r
}

// pause returns at once. Whoever closes unless, which may be nil, calls hurry afterwards.
func (r *repeater) pause(d time.Duration, unless <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ctx.Err() != nil || chans.IsClosed(unless) {
		d = 0
	}
	r.timer.Reset(d)
}

// hurry ends the present pause, if there is one.
func (r *repeater) hurry() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.timer.Stop() {
		r.timer.Reset(0)
	}
}

func (r *repeater) end() { r.wg.Done() }
