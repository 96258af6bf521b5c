package glue_test

import (
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// stopResult is how a graceful stop with stopDeadline has ended.
type stopResult struct {
	replica *replica
	err     error
	took    time.Duration

	isDemoted        bool
	voters, learners []*replica // as the replica knew them at last
	staying          []*replica // the voters of which it could believe that they stay
	couldGoOn        []*replica // those that have not said that they stop, whether they are up or not
}

// isDemoted reports whether a replica has no vote. The leader's word can reach it before the log entry does, so
// another replica with a newer log counts too.
func (f *fleet) isDemoted(x *replica) bool {
	hasVote := func(p raftstore.Peer) bool { return p.Name == x.name && !p.Learner }

	return slices.ContainsFunc(f.replicas, func(y *replica) bool {
		store := y.live.Load()
		isInformed := y == x || store != nil && store.Stats().Commit > x.store.Stats().Commit
		return isInformed && !slices.ContainsFunc(store.Peers(), hasVote)
	})
}

// brokenPromise returns "" if the stop has ended on an answer, or at its deadline.
func (s stopResult) brokenPromise() string {
	if s.err != nil && s.took < stopDeadline-2*time.Second { // the last second is for the transfer of leadership
		return fmt.Sprintf("%v gives up after %v: %v", s.replica, s.took, s.err)
	}
	if s.err != nil || s.isDemoted {
		return ""
	}

	goingOn := func(members []*replica) []*replica {
		return slices.DeleteFunc(slices.Clone(members), func(y *replica) bool {
			return y == s.replica || !slices.Contains(s.couldGoOn, y)
		})
	}
	voters, standbys := goingOn(s.voters), goingOn(s.learners)

	switch {
	case (len(s.voters) == 2 || len(s.voters) > 3) && len(voters)+len(standbys) > 0:
		return fmt.Sprintf("%v stops after %v with nil as one of the voters %v, although %v could go on without it",
			s.replica, s.took, s.voters, append(voters, standbys...))
	case 2*len(s.staying) <= len(s.voters) && len(standbys) > 0:
		return fmt.Sprintf("%v stops after %v with nil, although only %v of the voters %v stay, and %v could take over",
			s.replica, s.took, s.staying, s.voters, standbys)
	}
	return ""
}
