package raftstore

import (
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
)

// Quorum is the leader's view of which nodes vote, and of how many more failures the cluster can survive. Without
// Voters, the view is unknown. All lists are sorted by name.
type Quorum struct {
	// Voters lists all voters. A name appears twice while a node with a new directory replaces its earlier self.
	Voters []Voter
	// Joining names up to ten learners that get a vote as soon as they have caught up.
	Joining []string
	// Standby names up to ten reachable learners that could vote, but are not needed now. A standby gets the vote of a
	// voter that is forgotten.
	Standby []string
	// Problems says why voters are not healthy, except for a voter that is about to be removed. A problem with
	// [CauseOtherCluster] can also appear while all voters are healthy, and while the voters are unknown. One with
	// [CauseDiscovery] makes no voter unhealthy, and one with [CauseStalled] can name a joining node.
	Problems []QuorumProblem
}

// Voter is a node that counts towards the majority.
type Voter struct {
	Name string
	// Healthy means that the voter has lately synced a write, and has called and been called by each other healthy
	// voter on a new connection. The voter also keeps up with the log, and is not about to be removed. Of two voters
	// with a broken link between them, at most one is healthy.
	Healthy bool
}

// HealthyVoters returns the number of voters that are Healthy.
func (q Quorum) HealthyVoters() (healthy int) {
	for _, voter := range q.Voters {
		if voter.Healthy {
			healthy++
		}
	}
	return healthy
}

// FailureTolerance returns how many voters, whichever they are, can fail now while the others still elect a leader and
// commit writes. The result is 0 if the view is unknown.
func (q Quorum) FailureTolerance() int {
	majority := len(q.Voters)/2 + 1
	return max(q.HealthyVoters()-majority, 0)
}

// Advice tells an operator in English what would raise the failure tolerance. Advice returns "" if all voters are
// healthy, no node is joining, there are no Problems, and the cluster survives a failure. The wording may change
// between versions.
func (q Quorum) Advice() string {
	var sentences []string
	if len(q.Voters) == 0 {
		sentences = []string{"The voters are unknown: there is no leader."}
	}

	hasAdvice := map[string]bool{}
	for _, problem := range q.Problems {
		isPassing := problem.Cause == CauseLagging || problem.Cause == CauseUnproven
		if isPassing && !q.mayRecoverUnaided(problem.Node) {
			continue
		}

		advice := problem.advise()
		if advice != "" && !slices.Contains(sentences, advice) {
			sentences = append(sentences, advice)
			hasAdvice[problem.Node], hasAdvice[problem.From] = true, true
		}
	}

	for _, name := range q.Joining {
		if q.mayRecoverUnaided(name) {
			sentences = append(sentences, fmt.Sprintf("Wait until %s votes.", name))
		}
	}

	for _, voter := range q.Voters {
		if !voter.Healthy && !hasAdvice[voter.Name] && !slices.Contains(q.Joining, voter.Name) {
			sentences = append(sentences, q.adviseOnUnhealthy(voter.Name))
		}
	}

	if len(sentences) == 0 && len(q.Voters) < autopilot.MinVoters {
		return "Add servers: it takes three voters to survive a failure."
	}

	return strings.Join(sentences, " ")
}

// mayRecoverUnaided reports whether no problem of a node is known that outlasts waiting.
func (q Quorum) mayRecoverUnaided(name string) bool {
	return !slices.ContainsFunc(q.Problems, func(p QuorumProblem) bool {
		return p.Node == name && (p.Cause == CauseStalled || p.Cause == CauseDisk)
	})
}

func (q Quorum) adviseOnUnhealthy(name string) string {
	if slices.Contains(q.Voters, Voter{Name: name, Healthy: true}) {
		return fmt.Sprintf("Wait until %s has replaced its earlier self.", name)
	}

	// An even number of voters shrinks to an odd one, and takes no standby.
	if len(q.Standby) > 0 && len(q.Voters)%2 == 1 {
		return fmt.Sprintf("Bring %[1]s back, or forget %[1]s so that %[2]s can vote in its place.", name, q.Standby[0])
	}

	return fmt.Sprintf("Bring %[1]s back. If %[1]s is gone for good, forget it and add another server.", name)
}

func newQuorum(view autopilot.Quorum) Quorum {
	q := Quorum{Problems: newQuorumProblems(view.Findings)}
	for _, seat := range view.Seats {
		name := seat.ID.Name()
		switch seat.Standing {
		case autopilot.HealthyVoter:
			q.Voters = append(q.Voters, Voter{Name: name, Healthy: true})
		case autopilot.UnhealthyVoter:
			q.Voters = append(q.Voters, Voter{Name: name})
		case autopilot.Joining:
			q.Joining = append(q.Joining, name)
		case autopilot.Standby:
			q.Standby = append(q.Standby, name)
		}
	}

	slices.SortStableFunc(q.Voters, func(a, b Voter) int { return strings.Compare(a.Name, b.Name) })
	slices.Sort(q.Joining)
	slices.Sort(q.Standby)
	return q
}
