package proof

import (
	"slices"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// Served lists for each voter the learners that it could serve as their leader.
type Served map[datadir.NodeID][]datadir.NodeID

// FindServed combines the reports of voters that have probed the learners, and of learners that have probed the voters.
// A voter serves a learner if it has reached that learner, and the learner has not reported that the way back fails.
// A learner that the leader cannot call sends no report, so the way back may be a guess.
func FindServed(voters, learners []datadir.NodeID, reports map[datadir.NodeID]Report) Served {
	hasFailed := func(from, to datadir.NodeID) bool {
		isOfLink := func(f Finding) bool { return f.Node == to && f.From == from }
		return slices.ContainsFunc(reports[from].Findings, isOfLink)
	}

	served := Served{}
	for _, voter := range voters {
		if _, hasReport := reports[voter]; !hasReport {
			continue
		}

		for _, learner := range learners {
			if !hasFailed(voter, learner) && !hasFailed(learner, voter) {
				served[voter] = append(served[voter], learner)
			}
		}
	}
	return served
}

// Outdoing returns those of the candidates that serve more learners than leader does, the best first.
func (s Served) Outdoing(leader datadir.NodeID, candidates []datadir.NodeID) []datadir.NodeID {
	isNoBetter := func(id datadir.NodeID) bool { return len(s[id]) <= len(s[leader]) }
	better := slices.DeleteFunc(slices.Clone(candidates), isNoBetter)
	slices.SortStableFunc(better, func(a, b datadir.NodeID) int { return len(s[b]) - len(s[a]) })
	return better
}
