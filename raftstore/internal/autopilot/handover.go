package autopilot

import (
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// A voter departs if it yields its vote because it is about to stop, is gone for good, or is being removed while it
// runs.
//
//   - A standby takes its vote first. The standby need not wait for Stabilization, and may be degraded.
//   - A voter that yields is then demoted if MinVoters remain, even to an even number. So is one of two voters.
//   - Without a standby it keeps its vote, and is replaced by the next standby that comes. It is not removed below
//     MinVoters, however long it is away, since it cannot tell a reboot from a scale-down.
//   - Once it has stopped without a vote, it is removed. It is added again if it returns.
//   - stop.go has the rules by which the departing node decides that it may stop.

const reasonYields = "about to stop"

// yields reports whether a server is about to stop, or has stopped after saying so.
func (d *decision) yields(id datadir.NodeID) bool {
	if c, alive := d.reachable[id]; alive {
		return c.YieldsVote
	}
	return d.LastStatuses[id].YieldsVote && d.unreachable[id]
}

// departs includes a lost voter that is forgotten. That is often the last leader, and its successor cannot know for how
// long a standby has kept up.
func (d *decision) departs(m Server) bool {
	return m.Voter && (d.yields(m.ID) || d.leaving[m.ID] == reasonGone)
}

func (d *decision) countStayingVoters() (n int) {
	for _, m := range d.currentVoters() {
		if d.remainsVoter(m) && !d.yields(m.ID) {
			n++
		}
	}
	return n
}

// listStandbys returns the learners that may take a vote. A new leader has not heard from all of them yet.
func (d *decision) listStandbys() (standbys []Server) {
	isQuorumAtStake := d.countStayingVoters() <= len(d.currentVoters())/2

	for _, m := range d.Servers {
		_, alive := d.reachable[m.ID]
		last := d.LastStatuses[m.ID]

		// If the quorum depends on a standby, no silence ends the wait. Otherwise the standby can still take the vote
		// after the stop, so the wait is short.
		isAwaited := isQuorumAtStake && d.hintFor(m.ID).State != Stopped ||
			d.Now.Sub(d.lastSeen[m.ID]) < d.StandbyGrace && !d.isHintedDown(m.ID) && !d.wasSilentBefore(m.ID)

		mayStillCall := !m.Voter && !alive && isAwaited && d.leaving[m.ID] == "" && !last.SaysItStops() &&
			!last.Learner && !d.hintFor(m.ID).Learner
		if mayStillCall || d.mayBecomeVoter(m) && !d.isDuplicate(m.ID) {
			standbys = append(standbys, m)
		}
	}
	return standbys
}

// wasSilentBefore reports whether neither this leader nor the last one has counted on a learner. Otherwise each leader
// of a rolling restart would wait for a dead standby. A removal waits all the same, since it is for good.
func (d *decision) wasSilentBefore(id datadir.NodeID) bool {
	hasFollowed := d.termStart.Sub(d.followedAt) < d.Stabilization
	hadSeat := slices.ContainsFunc(d.followedSeats, func(s Seat) bool { return s.ID == id })
	isRemoving := slices.ContainsFunc(d.currentVoters(), func(m Server) bool { return d.leaving[m.ID] != "" })
	return hasFollowed && !hadSeat && !d.lastSeen[id].After(d.termStart) && !isRemoving
}

// awaitsStandby reports whether a standby has yet to take the vote of a departing voter.
func (d *decision) awaitsStandby() bool {
	if !slices.ContainsFunc(d.Servers, d.departs) {
		return false
	}

	// Three voters do not shrink by themselves, even if the target is lower, and even if one of them is dead.
	kept := slices.DeleteFunc(d.currentVoters(), func(m Server) bool {
		return !d.remainsVoter(m) && d.leaving[m.ID] != reasonDead
	})

	standbys, staying := d.listStandbys(), d.countStayingVoters()
	keepsVote := len(kept) >= MinVoters && staying < MinVoters
	return len(standbys) > 0 && (keepsVote || d.needsVoter(staying, len(standbys)))
}

func (d *decision) trackHandover() {
	voters := d.currentVoters()
	if len(voters) < d.voters {
		d.shrunkAt = d.Now
	}
	d.voters = len(voters)

	switch {
	case !d.awaitsStandby():
		d.handoverBegan = time.Time{}
	case d.handoverBegan.Before(d.termStart) || !slices.Equal(voters, d.handoverVoters):
		d.handoverBegan, d.handoverVoters = d.Now, voters
	}
}

// delaysRemoval is awaitsStandby with a limit, since a standby may never catch up or pass the probes.
func (d *decision) delaysRemoval() bool {
	return d.awaitsStandby() && d.Now.Sub(d.handoverBegan) < d.Stabilization
}

// planHandover promotes a standby or demotes a voter that yields. The two alternate, so that the quorum stays small.
func (d *decision) planHandover() Step {
	demotion := d.planYield()
	if !d.awaitsStandby() || demotion.Kind != None && len(d.currentVoters()) > d.targetVoters {
		return demotion
	}

	// The standby skips Stabilization, since the voter has only its grace period. It must have the log, though.
	d.recheckSoon = true
	ready := slices.DeleteFunc(d.listStandbys(), func(m Server) bool {
		c := d.reachable[m.ID]
		return c.CaughtUpSince.IsZero() || c.Applied == 0
	})
	if len(ready) == 0 {
		return demotion
	}

	d.sortByPreference(ready)
	best := ready[0]
	return Step{AddVoter, best.ID, best.Addr, "takes over"}
}

func (d *decision) planYield() Step {
	for _, m := range d.currentVoters() {
		if m.ID != d.Self.ID && d.canYield(m) {
			return Step{Kind: Demote, ID: m.ID, Reason: reasonYields}
		}
	}
	return Step{}
}

// canYield reports whether a voter has asked for its demotion, and the cluster can do without its vote now.
func (d *decision) canYield(m Server) bool {
	return d.yields(m.ID) && d.hasSpareVote() && d.hasQuorumWithout(m.ID)
}

// hasSpareVote is false of three voters: if all stopped in turn, the newest data would be on one disk. It is true of
// two voters because they tolerate no failure, and the one that stays has all writes.
func (d *decision) hasSpareVote() bool {
	return d.countRemainingVoters() > MinVoters || len(d.currentVoters()) == 2 && d.countStayingVoters() == 1
}

// isRemovalDue reports whether a voter's removal needs nothing but time.
func (d *decision) isRemovalDue(m Server) bool {
	if d.leaving[m.ID] == reasonDead {
		// A dead voter is never removed below MinVoters, so a wait for that would not end.
		return m.Voter && len(d.currentVoters()) > MinVoters
	}
	return d.departs(m) && d.leaving[m.ID] != ""
}

// listHandedOver returns the servers that yield, and have nothing left to hand over.
func (d *decision) listHandedOver() (ids []datadir.NodeID) {
	// A voter that keeps its vote stays until the last change that is due, since that change needs a quorum.
	areVotersFinal := !d.hasSpareVote() && !d.awaitsStandby() && !slices.ContainsFunc(d.Servers, d.isRemovalDue) &&
		d.planNewLearner().Kind == None

	// A slow node can learn of its demotion only while the last voters run.
	isDemotionKnown := d.Now.Sub(d.shrunkAt) >= d.UnreachableAfter

	for _, m := range d.Servers {
		if d.reachable[m.ID].YieldsVote && (!m.Voter || areVotersFinal && isDemotionKnown) {
			ids = append(ids, m.ID)
		}
	}
	return ids
}
