package contention

import (
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

const (
	timeoutUnit = 4 * time.Millisecond
	maxRivals   = 256

	// starvingAfter is how many attempts with priority a rival loses before plain writes wait for it too.
	starvingAfter = 3
)

// Request asks others to wait for a proposer's next attempt, if this attempt is lost.
type Request struct {
	Timeout   time.Duration // rounded up, to at most MaxWait
	KeepsTurn bool          // also if this attempt wins, since another caller is queued behind it
}

// Encode returns a small positive number, for mvcc.Attempt.Request.
func (r Request) Encode() int {
	n := 2 * doublingsFor(r.Timeout)
	if r.KeepsTurn {
		n++
	}
	return n
}

func decodeRequest(n int) Request {
	timeout := timeoutUnit << min(n/2, doublingsFor(MaxWait))
	return Request{Timeout: min(timeout, MaxWait), KeepsTurn: n%2 == 1}
}

func doublingsFor(d time.Duration) int {
	return max(bits.Len64(uint64(min(d, MaxWait)/timeoutUnit)), 1)
}

// Proposer is a client, or else a node.
type Proposer struct{ Client, Session uint64 }

// Rivals has the proposers that have asked for priority and have yet to win, the oldest first. All nodes derive that
// order from the log, so it needs no message. The zero value is ready, and it is safe for concurrent use.
type Rivals struct {
	mu     sync.Mutex
	losers []*loser

	mayStarve atomic.Bool // spares plain writes the mutex
}

type loser struct {
	Proposer
	joined  time.Time
	reads   mvcc.KeySet
	losses  int
	since   time.Time     // its last attempt, or that of a rival ahead of it
	timeout time.Duration // for its next attempt, since it may have given up
	won     chan struct{}
}

// Record notes attempts that have just been applied.
func (r *Rivals) Record(attempts []mvcc.Attempt) {
	for _, a := range attempts {
		r.record(a, time.Now())
	}
}

func (r *Rivals) record(a mvcc.Attempt, now time.Time) {
	by, reads := Proposer{Client: a.Client}, mvcc.NewKeySet(a.Reads)
	if a.Client == 0 {
		by.Session = a.Session
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	r.losers = slices.DeleteFunc(r.losers, func(l *loser) bool { return now.Sub(l.since) > MaxWait })
	i := r.positionOf(by, reads)
	if i == maxRivals {
		return
	}
	if i == len(r.losers) {
		r.losers = append(r.losers, &loser{Proposer: by, joined: now, won: make(chan struct{})})
	}

	self, request := r.losers[i], decodeRequest(a.Request)
	self.reads, self.since, self.timeout = reads, now, request.Timeout
	for _, waiting := range r.losers[i+1:] {
		if waiting.reads.Overlaps(reads) {
			waiting.since = now
		}
	}

	switch {
	case a.IsLost:
		self.losses++
	case request.KeepsTurn:
		self.losses = 0
	default:
		close(self.won)
		r.losers = slices.Delete(r.losers, i, i+1)
	}

	if self.losses >= starvingAfter {
		r.mayStarve.Store(true)
	}
}

// positionOf returns the end of the list for a proposer that is not in it.
func (r *Rivals) positionOf(by Proposer, reads mvcc.KeySet) int {
	for i, l := range r.losers {
		if l.Proposer == by && l.reads.Overlaps(reads) {
			return i
		}
	}
	return len(r.losers)
}

// Rival is a proposer that goes first.
type Rival struct {
	Won   <-chan struct{} // closed when its turn is over
	Until time.Time       // when it counts as having given up, unless it tries again
}

// Ahead returns the last rival that has asked before self, and whose reads f would overwrite. Rivals that came
// after self began to wait do not count, or some could take turns for ever.
func (r *Rivals) Ahead(self Proposer, f Footprint, began time.Time) (_ Rival, found bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, l := range slices.Backward(r.losers[:r.positionOf(self, f.Reads)]) {
		until := l.since.Add(l.timeout)
		if l.Proposer != self && !l.joined.After(began) && l.reads.Overlaps(f.Writes) && time.Now().Before(until) {
			return Rival{l.won, until}, true
		}
	}
	return Rival{}, false
}

// MayStarve reports whether StarvedBy may find a rival. It takes no lock, so that each write can ask.
func (r *Rivals) MayStarve() bool { return r.mayStarve.Load() }

// StarvedBy returns a rival that loses despite its priority, and has read any of the writes.
func (r *Rivals) StarvedBy(writes mvcc.KeySet) (_ Rival, found bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	isAnyStarving := false
	for _, l := range r.losers {
		until := l.since.Add(l.timeout)
		if l.losses < starvingAfter || !time.Now().Before(until) {
			continue
		}

		isAnyStarving = true
		if l.reads.Overlaps(writes) {
			return Rival{l.won, until}, true
		}
	}

	r.mayStarve.Store(isAnyStarving)
	return Rival{}, false
}
