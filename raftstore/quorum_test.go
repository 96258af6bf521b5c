package raftstore_test

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func checkQuorum(t *testing.T, ctx context.Context, s *raftstore.Store) raftstore.Quorum {
	t.Helper()
	q, err := s.CheckQuorum(ctx)
	if err != nil {
		t.Fatal(err)
	}
	return q
}

// requestPromotion must take far less than the 20 heartbeat timeouts that a learner waits otherwise.
func requestPromotion(t *testing.T, ctx context.Context, s *raftstore.Store, limit time.Duration) {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	if err := s.RequestPromotion(ctx); err != nil {
		t.Fatalf("%v; the quorum is %+v", err, s.Quorum())
	}
}

func TestEachNodeHasTheLeadersViewOfTheQuorum(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		c.Add(func(cfg *raftstore.Config) { cfg.Learner = true })
		c.Ready()
		time.Sleep(2 * time.Second)

		want := checkQuorum(t, ctx, c.Leader())
		if len(want.Voters) != 3 || want.FailureTolerance() != 1 || want.Advice() != "" || want.Standby != nil {
			t.Fatalf("the quorum is %+v, with the advice %q", want, want.Advice())
		}

		for _, s := range c.Stores() {
			got, stats := s.Quorum(), s.Stats()
			if !reflect.DeepEqual(got, want) || stats.FailureTolerance != 1 || stats.HealthyVoters != 3 {
				t.Errorf("%s has %+v, and the tolerance %d", stats.Name, got, stats.FailureTolerance)
			}
		}

		// A node without a leader must not go on promising anything.
		lonely := c.Leader()
		c.Partition([]string{lonely.Stats().Name})
		time.Sleep(3 * time.Second)
		if q := lonely.Quorum(); q.FailureTolerance() != 0 || !strings.Contains(q.Advice(), "no leader") {
			t.Errorf("a node that is cut off has %+v", q)
		}
	})
}

func TestChecksNoticeAVoterThatHasJustFailed(t *testing.T) {
	for name, fail := range map[string]func(*raftstoretest.Cluster, string){
		"crash":     (*raftstoretest.Cluster).Crash,
		"partition": func(c *raftstoretest.Cluster, name string) { c.Partition([]string{name}) },
	} {
		t.Run(name, func(t *testing.T) {
			for _, check := range []string{"CheckQuorum", "CheckForget"} {
				inVirtualTime(t, func(t *testing.T, ctx context.Context) {
					c := raftstoretest.New(t, 3)
					time.Sleep(2 * time.Second)

					leader := c.Leader().Stats().Name
					others := slices.DeleteFunc(c.Names(), func(name string) bool { return name == leader })
					asked := c.Node(others[0])
					fail(c, others[1])

					if check == "CheckForget" {
						if err := asked.CheckForget(ctx, others[0]); !errors.Is(err, raftstore.ErrNoMajority) {
							t.Errorf("CheckForget returns %v", err)
						}
						return
					}

					q := checkQuorum(t, ctx, asked)
					if q.FailureTolerance() != 0 || !strings.Contains(q.Advice(), "Bring "+others[1]+" back") {
						t.Errorf("the quorum is %+v, with the advice %q", q, q.Advice())
					}
				})
			}
		})
	}
}

func TestLeaderThatStopsApplyingGivesWayAndIsUnhealthy(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		stuck, other := c.Leader(), c.Follower()
		defer raftstore.StallApply(stuck)()

		mustPut(t, ctx, other, "k", "v")
		time.Sleep(12 * time.Second)

		q := checkQuorum(t, ctx, other)
		want := []raftstore.QuorumProblem{{Cause: raftstore.CauseLagging, Node: stuck.Stats().Name}}
		if stuck.Stats().Leading || q.FailureTolerance() != 0 || !slices.Equal(q.Problems, want) {
			t.Errorf("%s leads with %+v", other.Stats().Leader, q)
		}
	})
}

func TestRequestedPromotionIsQuickAndKeepsTheVotersOdd(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1)
		for _, wantVoters := range []int{2, 3, 3, 5, 5} {
			added := c.Node(c.Add(nil))
			requestPromotion(t, ctx, added, 3*time.Second)

			// Of two learners, the first to be promoted does not wait for the second.
			time.Sleep(time.Second)
			if q := checkQuorum(t, ctx, added); len(q.Voters) != wantVoters || len(q.Joining) > 0 {
				t.Fatalf("with %d nodes the quorum is %+v", len(c.Names()), q)
			}
		}
	})
}

func TestRequestedPromotionWaitsUntilTheEarlierSelfIsGone(t *testing.T) {
	scale.Gate(t)

	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		for _, name := range c.Names() {
			c.Crash(name)
			c.Wipe(name)
			c.Restart(name)

			// Only one voter is removed in 20 heartbeat timeouts.
			requestPromotion(t, ctx, c.Node(name), 15*time.Second)
			if q := checkQuorum(t, ctx, c.Node(name)); len(q.Voters) != 3 || q.FailureTolerance() != 1 {
				t.Fatalf("after the new disk of %s the quorum is %+v", name, q)
			}
		}
	})
}

// With its vote, the only other voter would lose its majority.
func TestLearnerThatTheLeaderCannotReachGetsNoVote(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1)
		first := c.Leader()
		added := c.Node(c.Add(func(cfg *raftstore.Config) { cfg.Advertise = "192.0.2.1:7000" }))

		asking, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()

		if err := added.RequestPromotion(asking); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("RequestPromotion returns %v", err)
		}
		if voters := first.Stats().Voters; voters != 1 {
			t.Errorf("%d nodes vote", voters)
		}
	})
}

// With its vote, two of four voters would be down.
func TestStandbyThatHasJustStoppedGetsNoVote(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		leader, dead := c.Leader(), c.Follower().Stats().Name
		standby := c.Add(nil)
		time.Sleep(20 * time.Second)

		c.Crash(dead)
		time.Sleep(5 * time.Second)
		c.Crash(standby)

		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()

		if err := leader.Forget(ctx, dead); err != nil {
			t.Fatal(err)
		}
		if q := checkQuorum(t, ctx, leader); len(q.Voters) != 2 || q.HealthyVoters() != 2 {
			t.Errorf("the quorum is %+v", q)
		}
	})
}

func TestVoterWithAWrongAddressStillHoldsTheMajority(t *testing.T) {
	scale.Gate(t)

	for _, mistake := range []string{"nobody's address", "another voter's address"} {
		t.Run(mistake, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, ctx context.Context) {
				c := raftstoretest.New(t, 2)
				leader, other := c.Leader(), c.Follower().Stats().Name

				var cfg raftstore.Config
				name := c.Add(func(added *raftstore.Config) { cfg = *added })
				requestPromotion(t, ctx, c.Node(name), time.Minute)
				c.Stop(name)

				cfg.FS, cfg.Advertise = c.Disk(name), "192.0.2.1:7000"
				if mistake == "another voter's address" {
					cfg.Advertise = c.Addr(other)
				}

				mistaken, err := raftstore.Open(cfg)
				if err != nil {
					t.Fatal(err)
				}
				defer mistaken.Close()

				time.Sleep(30 * time.Second)
				if q := checkQuorum(t, ctx, leader); q.FailureTolerance() != 1 {
					t.Fatalf("the quorum is %+v", q)
				}

				// The restart ends the connections that were made before the mistake.
				c.Crash(leader.Stats().Name)
				c.Stop(other)
				c.Restart(other)
				time.Sleep(30 * time.Second)

				ctx, cancel := context.WithTimeout(ctx, time.Minute)
				defer cancel()

				for _, survivor := range []*raftstore.Store{mistaken, c.Node(other)} {
					if _, err := survivor.Put(ctx, "/still", nil); err != nil {
						t.Errorf("%s cannot write: %v", survivor.Stats().Name, err)
					}
				}
			})
		})
	}
}

func TestLearnerThatKeepsRestartingGetsNoVote(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, _ context.Context) {
		c := raftstoretest.New(t, 1)
		first := c.Leader()
		name := c.Add(nil)

		for range 20 {
			time.Sleep(time.Second)
			c.Stop(name)
			c.Restart(name)
		}

		if stats := first.Stats(); stats.Peers != 2 || stats.Voters != 1 {
			t.Errorf("%d of %d nodes vote", stats.Voters, stats.Peers)
		}
	})
}

func TestQuorumAdvice(t *testing.T) {
	up := func(name string) raftstore.Voter { return raftstore.Voter{Name: name, Healthy: true} }
	a, b, c, dead := up("a"), up("b"), up("c"), raftstore.Voter{Name: "c"}

	for _, test := range []struct {
		quorum    raftstore.Quorum
		tolerance int
		advice    string
	}{
		{raftstore.Quorum{Voters: []raftstore.Voter{a, b}}, 0, "Add servers"},
		{raftstore.Quorum{Voters: []raftstore.Voter{a, b, dead}}, 0, "forget it and add another"},
		{raftstore.Quorum{Voters: []raftstore.Voter{a, b, dead}, Standby: []string{"d"}}, 0, "forget c so that d"},
		{raftstore.Quorum{Voters: []raftstore.Voter{a, b, dead}, Joining: []string{"c"}}, 0, "Wait until c votes."},
		{raftstore.Quorum{Voters: []raftstore.Voter{a, b, dead, c}}, 0, "its earlier self"},
		{raftstore.Quorum{Voters: []raftstore.Voter{a, b, dead, up("d"), up("e")}}, 1, "Bring c back"},
	} {
		q := test.quorum
		if q.FailureTolerance() != test.tolerance || !strings.Contains(q.Advice(), test.advice) {
			t.Errorf("%+v has the tolerance %d and the advice %q", q, q.FailureTolerance(), q.Advice())
		}
	}
}

func TestForgetCountsOnAVoterThatHasJustComeBack(t *testing.T) {
	for _, away := range []time.Duration{0, 150 * time.Millisecond, 900 * time.Millisecond, 3 * time.Second} {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 3)
			leader := c.Leader()
			followers := slices.DeleteFunc(c.Names(), func(name string) bool { return c.Node(name) == leader })

			c.Stop(followers[0])
			checkQuorum(t, ctx, leader)
			time.Sleep(away)
			c.Restart(followers[0])
			for leader.CheckForget(ctx, followers[1]) != nil && ctx.Err() == nil {
				time.Sleep(time.Millisecond)
			}

			if err := leader.Forget(ctx, followers[1]); err != nil {
				t.Errorf("after %v away, CheckForget has agreed, but Forget returns %v", away, err)
			}
		})
	}
}
