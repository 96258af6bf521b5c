package raftstore

import (
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// A round serves exactly the readers that joined before it began.
func TestReadRounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		now, fail := uint64(0), false
		bad := errors.New("bad")
		r := newReadRounds(func() (uint64, error) {
			mu.Lock()
			began, failed := now, fail
			mu.Unlock()
			time.Sleep(time.Second)
			if failed {
				return 0, bad
			}
			return began, nil
		})

		stop := make(chan struct{})
		var wg sync.WaitGroup
		wg.Go(func() { r.serve(time.Minute, stop) })

		for i := range uint64(50) {
			wg.Go(func() {
				time.Sleep(time.Duration(i) * 300 * time.Millisecond)
				mu.Lock()
				now++
				least := now
				mu.Unlock()

				n := r.joinNext(nil)
				<-n.done
				n.endWait()
				if n.err != nil || n.index < least {
					t.Errorf("%d: %d, %v", least, n.index, n.err)
				}
			})
		}

		time.Sleep(time.Minute)
		if rounds, served := r.roundCounts(); served != 50 || rounds > 17 {
			t.Errorf("%d rounds for %d", rounds, served)
		}

		mu.Lock()
		fail = true
		mu.Unlock()

		got := make(chan error, 1)
		r.joinNext(func(_ uint64, err error) { got <- err })
		if err := <-got; !errors.Is(err, bad) {
			t.Error(err)
		}

		fail = false
		begin := time.Now()
		n := r.joinNext(nil) // waits for the pause to end, or for retryNow
		time.Sleep(time.Second)
		r.retryNow()
		<-n.done
		n.endWait()
		if d := time.Since(begin); n.err != nil || d != 2*time.Second {
			t.Errorf("after %v: %v", d, n.err)
		}

		close(stop)
		wg.Wait()
	})
}

func TestNextReadRoundWaitsForTheWokenReaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReadRounds(func() (uint64, error) { return 1, nil })
		first := r.joinNext(nil) // a quick reader
		r.joinNext(nil)          // a slow one

		stop := make(chan struct{})
		defer close(stop)
		go r.serve(time.Minute, stop)
		<-first.done

		first.endWait()
		second := r.joinNext(nil)
		defer second.endWait()

		synctest.Wait()
		if rounds, _ := r.roundCounts(); rounds != 1 {
			t.Errorf("%d rounds have begun before the slow reader ran", rounds)
		}

		first.endWait()
		<-second.done
	})
}
