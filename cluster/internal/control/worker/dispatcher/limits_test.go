package dispatcher

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestHandshakesKeepPaceWithTheStore(t *testing.T) {
	for round, want := range map[time.Duration]int32{time.Millisecond: 1000, time.Second: 3 * handshakesPerRound} {
		synctest.Test(t, func(t *testing.T) {
			entrance := turnstile{awaitRound: func(context.Context) { time.Sleep(round) }, turn: make(chan struct{}, 1)}
			ctx, cancel := context.WithTimeout(t.Context(), 2500*time.Millisecond)
			defer cancel()

			var passed atomic.Int32
			var wg sync.WaitGroup
			for range 1000 {
				wg.Go(func() {
					if entrance.awaitTurn(ctx) == nil {
						passed.Add(1)
					}
				})
			}

			wg.Wait()
			if passed.Load() != want {
				t.Errorf("with rounds of %v, %d workers got in; want %d", round, passed.Load(), want)
			}
		})
	}
}
