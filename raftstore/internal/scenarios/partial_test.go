package scenarios

import (
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// withThree runs a test on three idle voters, of which a and b follow.
func withThree(t *testing.T, hasTLS bool, test func(f *fleet, leader, a, b string)) {
	t.Helper()
	withThreeProbing(t, 0, hasTLS, test)
}

func withThreeProbing(t *testing.T, interval time.Duration, hasTLS bool, test func(f *fleet, leader, a, b string)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := newFleetProbing(t, interval, 3, 1, hasTLS)
		time.Sleep(2 * heartbeat)

		leader := f.Leader().Stats().Name
		followers := f.namesExcept(leader)
		test(f, leader, followers[0], followers[1])
	})
}

func (f *fleet) wantProblem(q raftstore.Quorum, cause raftstore.QuorumCause, name string) {
	f.t.Helper()
	isNamed := slices.ContainsFunc(q.Problems, func(p raftstore.QuorumProblem) bool {
		return p.Cause == cause && (p.Node == name || p.From == name && cause != raftstore.CauseClock)
	})
	if !isNamed || q.FailureTolerance() > 0 || !strings.Contains(q.Advice(), name) {
		f.t.Errorf("want %s of %s; the quorum is %+v, with the advice %q", cause, name, q, q.Advice())
	}
}

func (f *fleet) mustWrite(limit time.Duration, names ...string) {
	f.t.Helper()
	if err := f.write(names, len(names), limit); err != nil {
		f.t.Fatal(err)
	}
}

func TestPartialFaultOfAFollowerIsNamed(t *testing.T) {
	scale.Gate(t)

	for _, fault := range partialFaults {
		t.Run(fault.name, func(t *testing.T) {
			withThreeProbing(t, eachRound, fault.needsTLS(), func(f *fleet, leader, a, b string) {
				term := f.Node(leader).Stats().Term
				fault.inject(f, a, b)
				time.Sleep(proofAge)

				f.wantProblem(f.Node(b).Quorum(), fault.cause, a)
				for _, s := range f.Stores() {
					if stats := s.Stats(); stats.FailureTolerance > 0 || stats.Term != term {
						f.t.Errorf("%s has %+v in term %d, which was %d", stats.Name, s.Quorum(), stats.Term, term)
					}
				}

				f.repair()
				time.Sleep(2 * heartbeat)
				fault.inject(f, a, b)
				f.wantProblem(f.checkQuorum(b), fault.cause, a)
				if err := f.Node(leader).CheckForget(f.t.Context(), leader); !errors.Is(err, raftstore.ErrNoMajority) {
					f.t.Errorf("CheckForget returns %v", err)
				}
			})
		})
	}
}

func TestPartlyFailedLeaderGivesWayOnce(t *testing.T) {
	scale.Gate(t)

	for _, fault := range partialFaults {
		t.Run(fault.name, func(t *testing.T) {
			withThreeProbing(t, eachRound, fault.needsTLS(), func(f *fleet, leader, a, b string) {
				fault.inject(f, leader, a)
				time.Sleep(proofAge)
				f.mustWrite(10*heartbeat, a, b)

				time.Sleep(16 * heartbeat) // a leader whose old connections work takes its time
				before := f.Node(b).Stats()
				time.Sleep(30 * heartbeat)
				after := f.Node(b).Stats()
				if after.Leader == leader || after.Term != before.Term || after.HealthyVoters != 2 {
					f.t.Errorf("%s led, then %s in term %d, then %s in term %d with %+v",
						leader, before.Leader, before.Term, after.Leader, after.Term, f.Node(b).Quorum())
				}
			})
		})
	}
}

func TestLeaderWithABrokenLinkGivesWayEachTime(t *testing.T) {
	withThree(t, false, func(f *fleet, leader, a, b string) {
		f.Cut(leader, a)
		f.Cut(a, leader)
		for round := range 3 {
			time.Sleep(proofAge + 16*heartbeat)
			if got := f.Node(a).Stats().Leader; got != b {
				f.t.Fatalf("in round %d, %s follows %q; want %s", round, a, got, b)
			}
			if err := f.Node(b).TransferLeadership(f.t.Context(), leader); err != nil {
				f.t.Fatal(err)
			}
		}
	})
}

func TestLeaderThatCannotBeCalledGivesWayQuickly(t *testing.T) {
	withThree(t, false, func(f *fleet, leader, a, b string) {
		failingPort(dropsAll)(f, leader, "")
		f.mustWrite(5*heartbeat, a, b)
	})
}

// Its heartbeats arrive and its entries do not, so no transfer works, and it has the longest log.
func TestLeaderThatCannotReplicateResigns(t *testing.T) {
	withThree(t, false, func(f *fleet, leader, a, b string) {
		failingExit(dropsLarge)(f, leader, "")
		f.mustWrite(30*heartbeat, a, b)
	})
}

func TestLeaderStaysIfAllHaveTheFault(t *testing.T) {
	withThreeProbing(t, eachRound, false, func(f *fleet, leader, _, _ string) {
		term := f.Node(leader).Stats().Term
		for _, name := range f.Names() {
			failingPort(dropsNew)(f, name, "")
		}

		time.Sleep(2 * proofAge)
		f.mustWrite(heartbeat, f.Names()...)
		if stats := f.Node(leader).Stats(); stats.Term != term || stats.FailureTolerance > 0 {
			f.t.Errorf("the tolerance is %d in term %d, which was %d", stats.FailureTolerance, stats.Term, term)
		}
	})
}

func TestHandoverAvoidsAFaultyVoter(t *testing.T) {
	withThree(t, false, func(f *fleet, leader, a, b string) {
		f.hangDisk(a)
		f.checkQuorum(leader)
		if err := f.Node(leader).TransferLeadership(f.t.Context(), ""); err != nil || f.Leader() != f.Node(b) {
			f.t.Errorf("%s leads: %v", f.Leader().Stats().Name, err)
		}
	})
}

func TestToleranceReturnsSoonAfterAnElection(t *testing.T) {
	withThree(t, false, func(f *fleet, leader, a, _ string) {
		if err := f.Node(leader).TransferLeadership(f.t.Context(), a); err != nil {
			f.t.Fatal(err)
		}

		began := time.Now()
		f.awaitAllHealthy()
		if took := time.Since(began); took > 2*heartbeat {
			f.t.Errorf("it took %v", took)
		}
	})
}

func TestBusyVoterStaysHealthy(t *testing.T) {
	withThreeProbing(t, eachRound, false, func(f *fleet, leader, a, b string) {
		f.Delay(a, b, heartbeat/4)

		var syncs atomic.Int64
		f.Disk(leader).Intercept(func(op disk.Op) disk.Fault {
			if op.Kind == disk.Sync && syncs.Add(1)%2 == 1 {
				time.Sleep(3 * heartbeat)
			}
			return disk.Fault{}
		})

		for range 200 {
			time.Sleep(heartbeat / 4)
			if stats := f.Node(leader).Stats(); !stats.Leading || stats.FailureTolerance != 1 {
				f.t.Fatalf("%s leads with %+v", stats.Leader, f.Node(leader).Quorum())
			}
		}
	})
}

func TestProbesCostWhatIsStated(t *testing.T) {
	withThreeProbing(t, eachRound, false, func(f *fleet, _, a, _ string) {
		var syncs atomic.Int64
		f.Disk(a).Intercept(func(op disk.Op) disk.Fault {
			if op.Kind == disk.Sync || op.Kind == disk.WriteSync {
				syncs.Add(1)
			}
			return disk.Fault{}
		})

		const rounds = 6
		dials := &f.machines[a].dials
		dials.Store(0)
		time.Sleep(rounds * 10 * heartbeat)
		if syncs.Load() != rounds || dials.Load() != 2*rounds {
			f.t.Errorf("%d syncs and %d connections", syncs.Load(), dials.Load())
		}
	})
}

func TestDiskWithRoomOnlyForTheProbeIsNamed(t *testing.T) {
	withThree(t, false, func(f *fleet, leader, a, _ string) {
		f.Disk(a).Intercept(func(op disk.Op) disk.Fault {
			if op.Kind == disk.Create && !strings.HasSuffix(op.Name, "probe") {
				return disk.Fault{Err: syscall.ENOSPC}
			}
			return disk.Fault{}
		})

		// Most of the first segment.
		if _, err := f.Node(a).Put(f.t.Context(), "large", make([]byte, 900<<10)); err != nil {
			f.t.Fatal(err)
		}
		f.wantProblem(f.checkQuorum(leader), raftstore.CauseDisk, a)
	})
}

func TestVoterWithoutALeaderSaysWhy(t *testing.T) {
	withThree(t, false, func(f *fleet, leader, a, b string) {
		f.hangDisk(a)
		f.Crash(leader)
		time.Sleep(proofAge)

		for _, name := range []string{a, b} {
			f.wantProblem(f.Node(name).Quorum(), raftstore.CauseDisk, a)
		}
	})
}

func TestLearnerWithAHungDiskGetsNoVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 1, 1, false)
		learner := f.Add(nil)
		time.Sleep(4 * heartbeat)

		f.hangDisk(learner)
		time.Sleep(40 * heartbeat)
		f.mustWrite(heartbeat, "n0")
	})
}

func TestTwinClustersNameEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cfg raftstore.Config // of n2
		c := raftstoretest.New(t, 3, raftstoretest.Configure(func(added *raftstore.Config) { cfg = *added }))
		c.Stop("n2")

		cfg.FS = c.Disk("n2")
		if _, err := raftstore.Recover(cfg); err != nil {
			t.Fatal(err)
		}
		c.Restart("n2")
		time.Sleep(proofAge)

		f := &fleet{t: t}
		f.wantProblem(c.Node("n0").Quorum(), raftstore.CauseOtherCluster, "n2")
		f.wantProblem(c.Node("n2").Quorum(), raftstore.CauseOtherCluster, "n0")
	})
}

func TestVoterStopsIfItsIdleLogHasFailed(t *testing.T) {
	withThree(t, false, func(f *fleet, leader, a, _ string) {
		if err := f.write([]string{a}, 1, recovery); err != nil {
			f.t.Fatal(err)
		}

		// The log writes its mark a moment after the last entry.
		failingDisk(syscall.ENOSPC)(f, a, "")
		time.Sleep(heartbeat)
		f.Disk(a).Intercept(nil)

		f.checkQuorum(leader)
		if err := f.Node(a).Err(); !errors.Is(err, syscall.ENOSPC) {
			f.t.Errorf("the store's error is %v", err)
		}
		f.repair()
	})
}
