package wallclock

import (
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// Tolerance is how far two clocks may differ, and still count as showing the same time.
const Tolerance = time.Second

// Poll has a reading of each voter that has responded, by its ID. A quorum must be a majority of them.
type Poll map[string]Reading

// Verdict says how [Decide] has found the time.
type Verdict uint8

// The verdicts.
const (
	Agreed   Verdict = iota // the poll needs no clock that is wrong
	Settled                 // it does, and an earlier poll has shown which that is
	Disputed                // nothing tells which clock is right, so the bounds span all that a quorum needs
)

// Decide returns bounds that contain the true time, provided that most of all clocks are right. agreed is the last poll
// whose verdict was Agreed, or nil. The first rule that applies decides.
//
// Say that a, b and c show 12:00, 12:00 and 20:00. They agree on 12:00. An hour later b is down, and a and c show 13:00
// and 21:00. That is settled as 13:00. Had a shown 14:00, or had there been no earlier poll, it would be disputed.
func Decide(poll, agreed Poll, quorum int, now time.Time) (Bounds, Verdict) {
	bounds, isApart := poll.combine(quorum, now)
	if !isApart {
		return bounds, Agreed
	}
	if len(agreed) < quorum {
		return bounds, Disputed
	}

	// The middle one of clocks that all differed has outvoted none.
	settled, _ := agreed.combine(quorum, now)
	majority := agreed.matching(settled, now)
	if len(majority) < quorum {
		return bounds, Disputed
	}

	witnesses := poll.matching(settled, now)
	for id := range poll {
		_, wasAsked := agreed[id]
		if wasOutvoted := wasAsked && !slices.Contains(majority, id); !wasOutvoted && !slices.Contains(witnesses, id) {
			// This clock may have been corrected since, and the agreement be wrong.
			return bounds, Disputed
		}
	}
	if len(witnesses) == 0 {
		return bounds, Disputed
	}

	// The witnesses widen the bounds, so that a drift of the monotonic clock shortens no TTL.
	for _, id := range witnesses {
		b := poll[id].At(now)
		settled = Bounds{min(settled.Earliest, b.Earliest), max(settled.Latest, b.Latest)}
	}
	return settled, Settled
}

// combine returns the latest time that a quorum of the clocks has reached, and the earliest time that a quorum has not
// passed. Each quorum has a correct clock, so the true time lies between the two. They are apart if their clocks differ
// by more than Tolerance; a slow link does not make them so.
func (p Poll) combine(quorum int, now time.Time) (_ Bounds, isApart bool) {
	var earliest, latest []mvcc.Time
	for _, r := range p {
		b := r.At(now)
		earliest, latest = append(earliest, b.Earliest), append(latest, b.Latest)
	}

	slices.Sort(earliest)
	slices.Sort(latest)
	low, high := len(p)-quorum, quorum-1
	return Bounds{earliest[low], latest[high]}, earliest[high] > Add(latest[low], Tolerance)
}

// matching returns the voters whose clocks show a time.
func (p Poll) matching(shown Bounds, now time.Time) (ids []string) {
	for id, r := range p {
		if !AreApart(r.At(now), shown, Tolerance) {
			ids = append(ids, id)
		}
	}
	return ids
}

// AreApart reports whether more than a gap lies between two bounds.
func AreApart(a, b Bounds, gap time.Duration) bool {
	return Add(a.Latest, gap) < b.Earliest || Add(b.Latest, gap) < a.Earliest
}
