package watch

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
)

func TestWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r Revision
		got := map[uint64]error{}
		var mu sync.Mutex
		ctx, cancel := context.WithCancelCause(t.Context())
		closed, stopped := errors.New("closed"), errors.New("stopped")

		wait := func(ctx context.Context, rev uint64) {
			go func() {
				err := r.Wait(ctx, rev)
				mu.Lock()
				defer mu.Unlock()
				got[rev] = err
			}()
		}

		expect := func(n int, rev uint64, err error) {
			t.Helper()
			synctest.Wait()
			mu.Lock()
			defer mu.Unlock()
			if is, there := got[rev]; len(got) != n || !there || !errors.Is(is, err) {
				t.Fatalf("want %d answers, for %d %v: %v", n, rev, err, got)
			}
		}

		wait(t.Context(), 0)
		wait(t.Context(), 5)
		wait(ctx, 6)
		wait(t.Context(), 7)
		synctest.Wait()
		if len(got) != 0 {
			t.Fatalf("reached before Set: %v", got)
		}

		r.Set(0)
		expect(1, 0, nil)
		r.Set(5)
		r.Set(3)
		expect(2, 5, nil)
		if rev, synced := r.Get(); rev != 5 || !synced {
			t.Fatalf("reached %d, %v", rev, synced)
		}

		cancel(stopped)
		expect(3, 6, stopped)
		r.Close(closed)
		expect(4, 7, closed)
		wait(t.Context(), 1)
		expect(5, 1, nil)
	})
}
