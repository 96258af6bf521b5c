package raftstore_test

import (
	"context"
	"errors"
	"iter"
	"net/netip"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// reportPeer gives the stores one event of a discovery source.
func reportPeer(t *testing.T, op clusterparts.Op, p raftstore.Peer, stores ...*raftstore.Store) {
	type event = clusterparts.Event[raftstore.Peer]
	for _, s := range stores {
		s.Discover(t.Context(), func(context.Context) iter.Seq2[event, error] {
			return func(yield func(event, error) bool) { yield(event{Op: op, Key: p.Name, Value: p}, nil) }
		})
	}
}

func replaceNode(c *raftstoretest.Cluster, name string) {
	c.Stop(name)
	c.Wipe(name)
	c.Restart(name)
}

func wantThirdVoter(t *testing.T, c *raftstoretest.Cluster, name string) {
	t.Helper()
	if err := c.Node(name).RequestPromotion(timeoutContext(t, time.Minute)); err != nil {
		t.Fatal(err)
	}

	time.Sleep(2 * time.Second)
	if q := c.Leader().Quorum(); len(q.Voters) != 3 || q.HealthyVoters() != 3 {
		t.Fatalf("%+v; %s has %v", q, name, c.Node(name).Err())
	}
}

func TestReportSparesLaterNodeOfThatName(t *testing.T) {
	for name, x := range map[string]struct {
		peer                    raftstore.Peer
		isDeleted, onlyFollower bool
	}{
		"left":                    {peer: raftstore.Peer{State: raftstore.PeerLeft}},
		"left, says one follower": {peer: raftstore.Peer{Gone: true}, onlyFollower: true},
		"left and deleted":        {peer: raftstore.Peer{Gone: true}, isDeleted: true},
		"a learner that left":     {peer: raftstore.Peer{Gone: true, Learner: true}},
		"a deleted learner":       {peer: raftstore.Peer{Learner: true}, isDeleted: true},
		"failed elsewhere":        {peer: raftstore.Peer{State: raftstore.PeerFailed, ViewAgrees: true, Host: "n1:9"}},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, _ context.Context) {
				c := raftstoretest.New(t, 3)
				c.Stop("n2")
				told := c.Stores()
				if x.onlyFollower {
					told = []*raftstore.Store{c.Follower()}
				}

				x.peer.Name = "n2"
				reportPeer(t, clusterparts.Put, x.peer, told...)
				if x.isDeleted {
					reportPeer(t, clusterparts.Delete, x.peer, told...)
				}

				time.Sleep(2 * time.Second)
				replaceNode(c, "n2")
				wantThirdVoter(t, c, "n2")
			})
		})
	}
}

func TestGoneAppliesToOneNode(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, _ context.Context) {
		c := raftstoretest.New(t, 3)
		others := c.Stores()[:2]
		isRemoved := func() bool { return errors.Is(c.Node("n2").Err(), raftstore.ErrRemoved) }

		gone := raftstore.Peer{Name: "n2", Boot: "1", Addr: c.Node("n2").Addr(), Gone: true}
		reportPeer(t, clusterparts.Put, gone, others...)
		c.Until("the node is removed", isRemoved)
		c.Stop("n2")
		c.Restart("n2")
		c.Until("its directory is kept out", isRemoved)

		// The source repeats its report.
		replaceNode(c, "n2")
		wantThirdVoter(t, c, "n2")
		reportPeer(t, clusterparts.Put, gone, others...)
		wantThirdVoter(t, c, "n2")

		gone.Boot = "2"
		reportPeer(t, clusterparts.Put, gone, others...)
		c.Until("the replacement leaves too", isRemoved)
	})
}

func TestLateGoneSparesReplacement(t *testing.T) {
	for _, hasReplaced := range []bool{false, true} {
		inVirtualTime(t, func(t *testing.T, _ context.Context) {
			c := raftstoretest.New(t, 3)
			gone := raftstore.Peer{Name: "n2", Addr: c.Node("n2").Addr(), Gone: true}
			if hasReplaced {
				c.Move("n2") // only the address tells the two apart by then
			}

			replaceNode(c, "n2")
			c.Ready()
			if hasReplaced {
				wantThirdVoter(t, c, "n2")
			}

			reportPeer(t, clusterparts.Put, gone, c.Stores()...)
			wantThirdVoter(t, c, "n2")
		})
	}
}

// A source may know a machine by another of its addresses.
func TestGoneAtTheAddressThatTheSourceKnows(t *testing.T) {
	for _, hasReplaced := range []bool{false, true} {
		inVirtualTime(t, func(t *testing.T, _ context.Context) {
			c := raftstoretest.New(t, 3)
			others := c.Stores()[:2]
			peer := raftstore.Peer{Name: "n2", Addr: netip.AddrPortFrom(c.Node("n2").Addr().Addr(), 9)}
			reportPeer(t, clusterparts.Put, peer, others...)
			time.Sleep(time.Second)

			if hasReplaced {
				replaceNode(c, "n2")
				wantThirdVoter(t, c, "n2")
			}

			peer.Gone = true
			reportPeer(t, clusterparts.Put, peer, others...)
			if hasReplaced {
				wantThirdVoter(t, c, "n2")
			} else {
				c.Until("the node is removed", func() bool { return len(others[0].Peers()) == 2 })
			}
		})
	}
}

func TestForgetSparesNodeThatJoinsMeanwhile(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		c.Stop("n2")
		asked := c.Follower()
		c.Delay(asked.Stats().Name, c.Leader().Stats().Name, 200*time.Millisecond)

		forgotten := make(chan error)
		go func() { forgotten <- asked.Forget(ctx, "n2") }()
		time.Sleep(time.Millisecond)

		replaceNode(c, "n2")
		if err := <-forgotten; err != nil {
			t.Fatal(err)
		}
		wantThirdVoter(t, c, "n2")
	})
}
