package contention

import (
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// MaxWait is how long an attempt waits for rivals, and how long the function of a queued caller holds up the others.
const MaxWait = time.Second

const (
	minLosses   = 2 // in a row, before others wait; after a single conflict, many functions have nothing left to do
	minWait     = 10 * time.Millisecond
	forgetAfter = 3 * MaxWait
	maxRivals   = 256
)

// Proposer is a client, or else a node.
type Proposer struct{ Client, Session uint64 }

// Rivals has the proposers whose last attempt was lost, in the order of their first loss. All nodes derive that order
// from the log, so it needs no message. The zero value is ready, and it is safe for concurrent use.
type Rivals struct {
	mu     sync.Mutex
	losers []*loser
}

type loser struct {
	Proposer
	span    mvcc.Span // on which it has last lost
	index   uint64    // of that attempt
	losses  int
	since   time.Time     // its last loss, or the start of its turn
	timeout time.Duration // for its next attempt, since it may have given up
	gone    chan struct{}
}

// Record notes attempts that have just been applied.
func (r *Rivals) Record(attempts []mvcc.Attempt) {
	if len(attempts) == 0 {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	now := time.Now()
	r.losers = slices.DeleteFunc(r.losers, func(l *loser) bool { return now.Sub(l.since) > forgetAfter })

	for _, a := range attempts {
		by := Proposer{Client: a.Client}
		if a.Client == 0 {
			by.Session = a.Session
		}

		if a.IsLost {
			r.recordLoss(by, a, now)
		} else {
			r.recordWin(by, a, now)
		}
	}
}

func (r *Rivals) find(by Proposer, f Footprint) int {
	return slices.IndexFunc(r.losers, func(l *loser) bool { return l.Proposer == by && f.reads(l.span) })
}

func (r *Rivals) recordLoss(by Proposer, a mvcc.Attempt, now time.Time) {
	i := r.find(by, Footprint{Reads: a.Reads})
	if i < 0 {
		first := &loser{Proposer: by, span: a.Reads[0], index: a.Index, losses: 1, since: now, gone: make(chan struct{})}
		r.losers = append(r.losers[max(len(r.losers)+1-maxRivals, 0):], first)
		return
	}

	l := r.losers[i]
	if l.index == a.Index { // concurrent callers, and no retry
		return
	}

	// The time between two losses is how long an attempt takes, unless they belong to different calls.
	l.losses++
	l.timeout = min(minWait+2*now.Sub(l.since), minWait<<min(l.losses, 8), MaxWait)
	l.span, l.index, l.since = a.Reads[0], a.Index, now
}

func (r *Rivals) recordWin(by Proposer, a mvcc.Attempt, now time.Time) {
	f := Footprint{Reads: a.Reads}
	for i := r.find(by, f); i >= 0; i = r.find(by, f) {
		winner := r.losers[i]
		close(winner.gone)
		r.losers = slices.Delete(r.losers, i, i+1)

		for _, next := range r.losers[i:] {
			if next.span.Overlaps(winner.span) {
				next.since = now
			}
		}
	}
}

// Rival is a proposer that goes first.
type Rival struct {
	Span  mvcc.Span       // which it needs unchanged
	Won   <-chan struct{} // closed when it has succeeded
	Until time.Time       // when it counts as having given up, unless it loses again
}

// Ahead returns the last rival that has been losing for longer than self, on a span that f would overwrite.
func (r *Rivals) Ahead(self Proposer, f Footprint) (last Rival, found bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	ahead := r.losers
	if i := r.find(self, f); i >= 0 {
		ahead = ahead[:i]
	}

	for _, l := range ahead {
		if l.Proposer == self || l.losses < minLosses || !HasPriority(l.losses) || !f.writes(l.span) {
			continue
		}

		// It may be waiting too.
		begins := l.since
		if last.Until.After(begins) {
			begins = last.Until
		}
		last = Rival{Span: l.span, Won: l.gone, Until: begins.Add(l.timeout)}
	}

	return last, last.Won != nil && time.Now().Before(last.Until)
}
