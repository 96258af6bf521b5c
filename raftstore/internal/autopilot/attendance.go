package autopilot

import (
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// AdoptSeats updates the last statuses from the seats that a leader has just announced. Followers do not hear each
// other, so a follower can miss that a member stops, or that it has started again.
func (t *PeerTable) AdoptSeats(leader datadir.NodeID, now time.Time, timing Timing) {
	t.mu.Lock()
	defer t.mu.Unlock()

	report := t.statuses[leader]
	if now.Sub(report.ReceivedAt) > timing.StatusTTL {
		return
	}

	// A seat can outlast its node, and the node its last announcement, by so long in all. The member's own word holds
	// unless it is older.
	asOf := report.ReceivedAt.Add(-timing.StatusTTL - 2*timing.UnreachableAfter)

	for _, seat := range report.Seats {
		last, isKnown := t.statuses[seat.ID]
		mayVote := seat.Standing == Joining || seat.Standing == Standby

		switch {
		case !last.ReceivedAt.Before(asOf):
		case seat.Standing == Departing && (isKnown || len(t.statuses) < maxPeers):
			last.ID, last.YieldsVote, last.ReceivedAt = seat.ID, true, asOf
			t.statuses[seat.ID] = last
		case last.SaysItStops() && (mayVote || seat.Standing == HealthyVoter), last.Learner && mayVote:
			// A restart voids what the member has said.
			delete(t.statuses, seat.ID)
		}
	}
}

// DescribeStop sorts the members for a stop that began at the given time. v need not be a leader's view.
func DescribeStop(v View, began time.Time) Stop {
	d := (&Planner{}).newDecision(v)
	s := Stop{Voters: len(d.currentVoters())}

	for _, m := range v.Servers {
		// An earlier status does not show that the member stays: it may have crashed just before the stop.
		status, isRecent := d.reachable[m.ID]
		responds := isRecent && !status.ReceivedAt.Before(began)

		switch {
		case m.ID == v.Self.ID:
			s.Votes = m.Voter
		case !d.couldGoOn(m, responds):
		case !m.Voter:
			s.Standbys = append(s.Standbys, m.ID.Name())
		case responds:
			s.Staying = append(s.Staying, m.ID.Name())
		default:
			s.Silent = append(s.Silent, m.ID.Name())
		}
	}

	return s
}

// couldGoOn is true of a member unless the member, a leader, an operator or a discovery source has said otherwise.
func (d *decision) couldGoOn(m Server, responds bool) bool {
	last, hint := d.LastStatuses[m.ID], d.hintFor(m.ID)

	switch {
	case d.leaving[m.ID] == reasonGone, d.leaving[m.ID] == reasonReplaced, !m.Voter && hint.Learner:
		// It will not return, or may not vote.
		return false
	case hint.State == Stopped && !responds:
		// Such a hint may be outdated, so a response wins.
		return false
	}

	return !last.SaysItStops() && (m.Voter || !last.Learner)
}

// AreKnownDown reports whether each of the members is silent, and it or a discovery source has said why.
func AreKnownDown(v View, ids []datadir.NodeID) bool {
	d := (&Planner{}).newDecision(v)
	return !slices.ContainsFunc(ids, func(id datadir.NodeID) bool {
		_, isRecent := d.reachable[id]
		last := v.LastStatuses[id]
		return isRecent || !last.SaysItStops() && !d.isHintedDown(id)
	})
}

func (d *decision) isHintedDown(id datadir.NodeID) bool {
	state := d.hintFor(id).State
	return state == Failed || state == Stopped || state == Left
}
