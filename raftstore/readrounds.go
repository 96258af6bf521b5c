package raftstore

import (
	"runtime"
	"sync"
	"time"
)

// readRound is one request for a read index, shared by all readers that joined before it began.
type readRound struct {
	done      chan struct{} // closed once index and err are set
	index     uint64
	err       error
	callbacks []func(uint64, error)
	waiters   sync.WaitGroup // the readers without a callback, until they call endWait
}

func newReadRound() *readRound { return &readRound{done: make(chan struct{})} }

func (r *readRound) complete(index uint64, err error) {
	r.index, r.err = index, err
	close(r.done)
	for _, f := range r.callbacks {
		f(index, err)
	}
}

// endWait notes that a reader no longer waits for done.
func (r *readRound) endWait() { r.waiters.Done() }

// readRounds batches readers into rounds and runs one round at a time. It is safe for concurrent use.
type readRounds struct {
	fetchIndex func() (uint64, error)
	joined     wakeup // the next round has its first reader
	retry      wakeup // ends the pause after a failed round

	mu              sync.Mutex
	next            *readRound
	nextHasReaders  bool
	rounds, readers uint64
}

func newReadRounds(fetchIndex func() (uint64, error)) *readRounds {
	return &readRounds{fetchIndex: fetchIndex, joined: newWakeup(), retry: newWakeup(), next: newReadRound()}
}

// joinNext returns a round that has not begun yet. If callback is not nil, it is called with the round's result.
// Otherwise the caller must call endWait as soon as it stops waiting, because later rounds are held back until then.
func (r *readRounds) joinNext(callback func(uint64, error)) *readRound {
	r.mu.Lock()
	round := r.next
	if callback != nil {
		round.callbacks = append(round.callbacks, callback)
	} else {
		round.waiters.Add(1)
	}

	first := !r.nextHasReaders
	r.nextHasReaders = true
	r.readers++
	r.mu.Unlock()

	if first {
		r.joined.wakeLoop()
	}

	return round
}

// retryNow ends the pause after a failed round.
func (r *readRounds) retryNow() { r.retry.wakeLoop() }

// roundCounts returns the numbers of rounds and of readers so far.
func (r *readRounds) roundCounts() (rounds, readers uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.rounds, r.readers
}

// beginNext closes the next round to new readers and returns it, or nil if it has none.
func (r *readRounds) beginNext() *readRound {
	runtime.Gosched() // the readers that are ready join first, or the first of a batch would get a round of its own
	r.mu.Lock()
	defer r.mu.Unlock()

	if !r.nextHasReaders {
		return nil
	}

	round := r.next
	r.next, r.nextHasReaders = newReadRound(), false
	r.rounds++
	return round
}

// serve runs rounds while there are readers. When stop is closed, it fails the waiting readers and returns.
func (r *readRounds) serve(retryDelay time.Duration, stop <-chan struct{}) {
	pause := time.NewTimer(0)
	defer pause.Stop()

	<-pause.C
	for {
		select {
		case <-r.joined:
		case <-stop:
			if round := r.beginNext(); round != nil {
				round.complete(0, errClosed)
			}
			return
		}

		for round := r.beginNext(); round != nil; round = r.beginNext() {
			index, err := r.fetchIndex()
			round.complete(index, err)

			// Readers often call again at once. A round that began before they have all run would leave half behind.
			round.waiters.Wait()

			if err != nil {
				// The readers rejoin at once, so pause instead of spinning while there is no leader.
				pause.Reset(retryDelay)
				select {
				case <-pause.C:
				case <-r.retry:
				case <-stop:
				}
			}
		}
	}
}
