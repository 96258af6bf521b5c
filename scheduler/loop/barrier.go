package loop

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/watch"
)

// barrier tells when a watch has caught up with its store. Only passBarrier writes its times, under the loop's mu.
type barrier struct {
	await       func(context.Context) error
	waiting     []func()  // guarded by the loop's mu
	pausedUntil time.Time // the next call of await waits, so that snapshots take only a share of the time
	lateUntil   time.Time // a snapshot holds back events, and then the watch has to catch up
}

// afterWatch has f run under mu once a watch has delivered all that is stored now. The caller holds mu.
func (l *loop) afterWatch(b *barrier, f func()) {
	b.waiting = append(b.waiting, f)
	if len(b.waiting) == 1 {
		l.wg.Go(func() { l.passBarrier(b) })
	}
}

// resolveLater gives a watch ConfirmWithin to end a doubt. If the doubt also outlasts the barrier, resolve runs under
// mu. The caller holds mu.
func (l *loop) resolveLater(b *barrier, isOpen func() bool, resolve func()) {
	l.followUp(l.cfg.ConfirmWithin, func() {
		if isOpen() {
			l.afterWatch(b, func() {
				if isOpen() {
					resolve()
				}
			})
		}
	})
}

// passBarrier serves all who wait with one call of await. Those who come during the call need another.
func (l *loop) passBarrier(b *barrier) {
	retry.Sleep(l.ctx, time.Until(b.pausedUntil))
	l.mu.Lock()
	served, began := len(b.waiting), time.Now()
	b.lateUntil = began.Add(Never)
	l.mu.Unlock()

	err := b.await(l.ctx)
	pause := min(4*time.Since(began), l.cfg.ConfirmWithin)
	if l.ctx.Err() != nil {
		return
	}
	if err != nil {
		l.cfg.Logger.Warn("pods not awaited", "error", err)
		served, pause = 0, retryDelay
	}

	l.mu.Lock()
	defer l.endChange()
	b.pausedUntil, b.lateUntil = time.Now().Add(pause), time.Now().Add(pause/2)
	for _, f := range b.waiting[:served] {
		f()
	}
	b.waiting = slices.Delete(b.waiting, 0, served)
	if len(b.waiting) > 0 {
		l.wg.Go(func() { l.passBarrier(b) })
	}
}

// newSnapshotBarrier returns a barrier that follows an input from a new snapshot each time. That has all that is
// stored, however late the events are.
func (l *loop) newSnapshotBarrier(kind string, in clusterparts.Input) *barrier {
	stop := func() {}
	return &barrier{await: func(ctx context.Context) error {
		stop()
		following, cancel := context.WithCancel(ctx)
		ended := make(chan struct{})
		stop = func() {
			cancel()
			<-ended
		}

		var delivered watch.Revision
		l.wg.Go(func() {
			defer close(ended)
			noteSync := func(rev uint64) error { delivered.Set(rev); return nil }
			if err := clusterparts.Follow(following, noteSync, in); err != nil {
				l.fail(fmt.Errorf("loop: %s watch: %w", kind, err))
			}
		})
		return delivered.Wait(ctx, 0)
	}}
}
