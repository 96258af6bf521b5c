package autopilot

// Stop is what a node that has asked to give up its vote knows. [DescribeStop] sorts the members. It has no
// durations: no length of silence tells a member that has died from one that is cut off.
type Stop struct {
	IsLearner    bool // by its configuration
	HasLeader    bool
	LeaderAgrees bool // the leader lists the node in Planner.HandedOver
	LacksQuorum  bool // it has no leader, and hears too few voters

	Votes  bool // a leader sends a node its demotion only once that is committed
	Voters int

	// The names of those who could go on: the other members that may vote, and have not said that they stop.
	Staying  []string // voters that have responded since the stop began
	Silent   []string // the other voters
	Standbys []string // the learners, silent or not
}

// EndsQuorum reports whether the node votes, and the voters that stay are no quorum. A silent voter does not count as
// staying: during an outage, it may be stopping too.
func (s Stop) EndsQuorum() bool { return s.Votes && 2*len(s.Staying) <= s.Voters }

// KeepsVote reports whether the node has a vote that only a standby can take, and that is never dropped.
func (s Stop) KeepsVote() bool { return s.Votes && (s.Voters == 1 || s.Voters == MinVoters) }

// EndsCluster reports whether all who could go on have said that they stop too.
func (s Stop) EndsCluster() bool { return len(s.Staying)+len(s.Silent)+len(s.Standbys) == 0 }

// HasStoppedQuorum reports whether the quorum is lost to voters that have said that they stop. It would be lost even if
// all silent voters returned.
func (s Stop) HasStoppedQuorum() bool {
	remaining := len(s.Staying) + len(s.Silent)
	if s.Votes {
		remaining++
	}
	return s.LacksQuorum && s.Voters > 0 && 2*remaining <= s.Voters
}

// DecideStop reports whether a node knows that nothing is left to hand over. The first rule that applies decides.
func DecideStop(s Stop) (mayStop bool) {
	switch {
	case s.Voters == 0 || s.IsLearner && !s.Votes:
		// Such a node has no vote, and no leader is about to give it one.
		return true

	case s.EndsQuorum() && len(s.Standbys) > 0:
		// A node that has stopped cannot hand over any more, and silence may be an outage. This overrules the leader,
		// which counts on silent voters.
		return false

	case s.LeaderAgrees:
		// Only the leader knows whether a standby is being promoted, so even a node without a vote asks.
		return true

	case s.EndsCluster() && (s.Voters > MinVoters || !s.HasLeader):
		// Nobody is left to serve. With more voters a leader would wait for demotions, for which too few may be up.
		return true

	case !s.Votes && s.LacksQuorum:
		// It has nothing to hand over, and there is no leader to promote it.
		return true
	}

	// Even a voter that keeps its vote waits, since only a leader that knows of the stop gives it to a later standby.
	return false
}
