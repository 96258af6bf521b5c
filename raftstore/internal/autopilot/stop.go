package autopilot

import "time"

// Stop is what a node that has asked to give up its vote knows. [Attendance.DescribeStop] counts the members.
type Stop struct {
	IsLearner    bool // by its configuration
	IsClosed     bool
	HasDeadline  bool
	LeaderAgrees bool // the leader lists the node in Planner.HandedOver
	LacksQuorum  bool // it has no leader, has had the time to ask all voters, and hears too few of them

	Stopping   time.Duration // since the stop began
	Unchanged  time.Duration // since the stop began or the voters last changed, whichever is later
	Leaderless time.Duration // 0 while it has a leader

	Votes   bool
	Members int
	Voters  int

	// The voters, this node included. The rest have long been silent.
	Staying  int // respond, and have not said that they stop
	Yielding int // respond, and have said so
	Stopped  int // have said so, and are silent
	Missed   int // are silent, but were heard shortly before the stop or the outage began

	// The standbys that were heard shortly before the stop or the outage began, and have not said that they stop.
	Standbys       []string // by name; also those that have got a vote since, while the voters have yet to shrink
	SilentStandbys int      // those of them that are silent, or were so a moment ago

	DeadStandbys []string // the learners that could vote, but have been silent for longer

	HasUnknownLearner bool // the node has had no leader since it started, so it may have forgotten a standby
}

// Verdict says whether a node may stop.
type Verdict int

// The verdicts. With the last three the node gives up, and its vote may be missed.
const (
	KeepWaiting Verdict = iota
	MayStop             // all that could be handed over has been
	NoQuorum            // the vote cannot move without a leader
	NoSuccessor         // no standby has taken the vote
	VoteNeeded          // the other voters that are up are no quorum
)

// MayKeepRole reports whether the node can only be relieved by a standby: it has no vote, or none is to spare.
func (s Stop) MayKeepRole() bool { return !s.Votes || s.Voters <= MinVoters }

// EndsQuorum reports whether the node votes, and the voters that stay are no quorum. A silent voter does not count as
// staying: during an outage, it may be stopping too.
func (s Stop) EndsQuorum() bool { return s.Votes && 2*s.Staying <= s.Voters }

// DecideStop decides whether a node may stop. The first rule that applies decides.
func (t Timing) DecideStop(s Stop) Verdict {
	isStuck := s.Unchanged > t.HandoverLimit
	isOutOfTime := !s.HasDeadline && s.Unchanged > 2*t.HandoverLimit // outlasts an outage of HandoverLimit
	isInOutage := s.Leaderless >= t.OutageAfter

	switch {
	case s.IsLearner || s.Voters == 0:
		// Such a node has no vote, and no leader is about to give it one.
		return MayStop

	case s.dependsOnStandby() && !t.isQuorumLost(s):
		// A node that has stopped cannot hand over any more, and silence may be an outage. This overrules the leader,
		// which waits for a silent standby only briefly, and may never have heard it.
		if isOutOfTime {
			return NoSuccessor
		}
		return KeepWaiting

	case s.LeaderAgrees:
		// Only the leader knows whether a standby is being promoted, so even a node without a vote asks.
		return MayStop

	case s.IsClosed && s.MayKeepRole():
		// A closed node can hand over nothing, and its vote was not to be dropped anyway.
		return MayStop

	case s.Leaderless > 0 && s.Voters == MinVoters && s.Members == MinVoters:
		// Three voters without a standby keep their votes, so a leader would have nothing to decide.
		return MayStop

	case s.LacksQuorum && (!s.Votes || s.MayKeepRole() && !s.mayHaveSuccessor()):
		// The same holds if no other member could take over. This is how the last nodes of a cluster stop.
		return MayStop

	case t.isLastQuorum(s) && (s.Missed == 0 || isStuck):
		// Nobody is left to serve. But a voter that has just fallen silent may return and keep the cluster alive.
		return MayStop

	case !s.Votes && isStuck:
		// A leader that had begun to promote this node would have finished by now.
		return MayStop

	case isInOutage && (s.LacksQuorum || isStuck):
		// An election would have ended by now. If the voters hear each other, it gets longer, as for slow disks.
		return NoQuorum

	case s.MayKeepRole() && isStuck:
		// The leader waits for a standby that does not catch up or fails its probes. The other voters are a quorum.
		return NoSuccessor

	case isOutOfTime:
		// Waiting lets a restarted voter come back before this one goes, but a call without a deadline must end too.
		return VoteNeeded
	}

	return KeepWaiting
}

// dependsOnStandby reports whether the cluster has a quorum after this stop only if a standby takes over.
func (s Stop) dependsOnStandby() bool {
	return len(s.Standbys) > 0 && s.EndsQuorum()
}

// mayHaveSuccessor reports whether a quorum might have relieved this node: a standby, or the other one of two voters.
func (s Stop) mayHaveSuccessor() bool {
	return len(s.Standbys) > 0 || s.HasUnknownLearner || s.Voters == 2 && s.Missed > 0
}

// isQuorumLost reports whether the stop began long after a quorum of the voters fell silent, while all standbys
// respond. Those voters are lost, or they are cut off from the standbys and wait for them. Neither needs this node.
func (t Timing) isQuorumLost(s Stop) bool {
	silent := s.Voters - s.Staying - s.Yielding - s.Stopped
	return s.Leaderless-s.Stopping > t.QuorumGrace && s.SilentStandbys == 0 && 2*silent > s.Voters
}

// isLastQuorum reports whether all voters that are up stop, and are too few to commit the demotion of one of them.
func (t Timing) isLastQuorum(s Stop) bool {
	haveAllResponded := s.Stopping >= t.StatusTTL
	isQuorumStopping := s.Staying == 0 && 2*(s.Yielding+s.Stopped) > s.Voters
	canDemote := 2*(s.Yielding-1) > s.Voters-1
	return !s.MayKeepRole() && haveAllResponded && isQuorumStopping && !canDemote
}
