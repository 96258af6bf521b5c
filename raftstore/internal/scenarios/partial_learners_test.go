package scenarios

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// withLearners runs a test on idle voters, the leader first, and members without a vote. One more member than an odd
// number of voters is a standby, and any others are learners.
func withLearners(t *testing.T, voters, others int, test func(f *fleet, voters, learners []string)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, voters, 1, false)
		names := f.Names()
		for i := range others {
			f.Add(func(cfg *raftstore.Config) { cfg.Learner = i > 0 })
		}
		f.Ready()
		time.Sleep(40 * heartbeat)

		leader := f.Leader().Stats().Name
		learners := f.namesExcept(names...)
		if got := len(f.Leader().Quorum().Voters); got != voters {
			t.Fatalf("there are %d voters; want %d", got, voters)
		}
		test(f, slices.Concat([]string{leader}, f.namesExcept(append(learners, leader)...)), learners)
	})
}

func (f *fleet) cutBothWays(a, b string) {
	f.Cut(a, b)
	f.Cut(b, a)
}

// countElections returns by how much the term rises within a time.
func (f *fleet) countElections(within time.Duration) uint64 {
	before := f.Leader().Stats().Term
	time.Sleep(within)
	return f.Leader().Stats().Term - before
}

func TestLearnerKeepsItsLockBesideABrokenLink(t *testing.T) {
	for name, breakLink := range map[string]func(f *fleet, voter, learner string){
		"both ways":        (*fleet).cutBothWays,
		"packets out":      func(f *fleet, voter, learner string) { f.Cut(voter, learner) },
		"packets in":       func(f *fleet, voter, learner string) { f.Cut(learner, voter) },
		"the learner port": func(f *fleet, voter, learner string) { f.setLink(voter, learner, dropsAll) },
		"the voter port":   func(f *fleet, voter, learner string) { f.setLink(learner, voter, dropsAll) },
	} {
		for _, size := range []struct{ voters, others int }{{3, 1}, {3, 2}, {5, 1}} {
			t.Run(fmt.Sprint(name, size), func(t *testing.T) {
				withLearners(t, size.voters, size.others, func(f *fleet, voters, learners []string) {
					learner := learners[len(learners)-1]
					held, err := f.Node(learner).Lock(f.t.Context(), "duty", raftstore.HoldTTL(shortestTTL))
					if err != nil {
						f.t.Fatal(err)
					}

					breakLink(f, voters[0], learner)
					if n := f.countElections(60 * heartbeat); n != 1 || held.Err() != nil {
						f.t.Fatalf("after %d elections, the lock has the error %v", n, held.Err())
					}

					if err := f.Leader().TransferLeadership(f.t.Context(), voters[0]); err != nil {
						f.t.Fatal(err)
					}
					time.Sleep(20 * heartbeat)
					f.mustWrite(heartbeat, f.Names()...)
				})
			})
		}
	}
}

// A restricted node may not probe, so it learns only from a rejection that a link works.
func TestLeaderGivesWayForARestrictedLearner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fleet{t: t, machines: map[string]*machine{}}
		f.authority = f.newAuthority()
		all := []string{""}
		f.Cluster = raftstoretest.New(t, 3, raftstoretest.Configure(func(cfg *raftstore.Config) {
			f.addMachine(cfg)
			cfg.Permissions = raftstore.Permissions{
				{Name: "n0", Write: all}, {Name: "n1", Write: all}, {Name: "n2", Write: all},
				{Name: "n3", Write: []string{"n3"}},
			}
		}))

		learner := f.Add(func(cfg *raftstore.Config) { cfg.Learner = true })
		f.Ready()
		time.Sleep(10 * heartbeat)

		f.setLink(learner, f.Leader().Stats().Name, dropsAll)
		f.mustWrite(20*heartbeat, learner)
	})
}

func TestLeaderStaysIfNoVoterServesMoreLearners(t *testing.T) {
	for name, inject := range map[string]func(f *fleet, voters, learners []string){
		"dead":            func(f *fleet, _, learners []string) { f.Crash(learners[0]) },
		"nobody calls it": func(f *fleet, _, learners []string) { failingPort(dropsAll)(f, learners[0], "") },
		"it calls nobody": func(f *fleet, _, learners []string) { failingExit(dropsAll)(f, learners[0], "") },
		"hung disk":       func(f *fleet, _, learners []string) { f.hangDisk(learners[0]) },
		"cut from a follower": func(f *fleet, voters, learners []string) {
			f.cutBothWays(voters[1], learners[0])
		},
		"each voter misses one": func(f *fleet, voters, learners []string) {
			f.cutBothWays(voters[0], learners[0])
			f.cutBothWays(voters[1], learners[1])
			f.cutBothWays(voters[2], learners[1])
		},
		"the others miss a voter": func(f *fleet, voters, learners []string) {
			f.cutBothWays(voters[0], learners[0])
			f.cutBothWays(voters[1], voters[2])
		},
	} {
		t.Run(name, func(t *testing.T) {
			withLearners(t, 3, 2, func(f *fleet, voters, learners []string) {
				inject(f, voters, learners)
				f.mustWrite(heartbeat, voters...)
				if n := f.countElections(2 * time.Minute); n != 0 {
					f.t.Errorf("%d elections", n)
				}
			})
		})
	}
}

// Each leader can call only the learner that cannot call it, so each takes the others for better.
func TestWrongGuessesAboutLearnersEnd(t *testing.T) {
	withLearners(t, 3, 2, func(f *fleet, voters, learners []string) {
		f.setLink(voters[0], learners[0], dropsAll)
		f.setLink(learners[1], voters[0], dropsAll)
		for _, voter := range voters[1:] {
			f.setLink(learners[0], voter, dropsAll)
			f.setLink(voter, learners[1], dropsAll)
		}

		time.Sleep(time.Minute)
		if n := f.countElections(3 * time.Minute); n != 0 {
			f.t.Errorf("%d more elections", n)
		}
	})
}

func TestDeadLearnerCostsAFollowerFewDials(t *testing.T) {
	withLearners(t, 3, 1, func(f *fleet, voters, learners []string) {
		countDials := func() int64 {
			dials := &f.machines[voters[1]].dials
			dials.Store(0)
			time.Sleep(2 * time.Minute)
			return dials.Load()
		}

		idle := countDials()
		f.Stop(learners[0])
		time.Sleep(time.Minute)

		// There are four rounds, and a probe dials five times.
		if dials := countDials(); dials > idle+4*5 {
			f.t.Errorf("%d dials, after %d while all were up", dials, idle)
		}
	})
}
