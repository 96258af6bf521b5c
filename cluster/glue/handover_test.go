package glue_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// withVoters runs a test on as many ready replicas as there are to be voters.
func withVoters(t *testing.T, voters int, test func(f *fleet, founders []*replica)) {
	scale.Gate(t)

	withFleet(t, 1, func(f *fleet) {
		f.config.Voters, f.config.DeadAfter = voters, time.Minute
		f.startAsFounders(f.provision(voters)...)
		f.eventually("forming", f.checkReady)
		test(f, f.running())
	})
}

func (f *fleet) addReady(n int) []*replica {
	added := f.provision(n)
	f.start(added...)
	f.eventually("growing", f.checkReady)
	return added
}

func TestHandoverOutlastsAShortPartition(t *testing.T) {
	withVoters(t, 3, func(f *fleet, old []*replica) {
		f.network.Partition(namesOf(f.addReady(3)))
		time.AfterFunc(12*time.Second, f.network.Heal)

		f.stop(gracefully, old...)
		f.eventually("serving", f.checkReady)
	})
}

func TestHandoverPassesOverBrokenStandbys(t *testing.T) {
	withVoters(t, 3, func(f *fleet, old []*replica) {
		broken := f.addReady(5)[:2]
		for _, r := range broken {
			r.syncTime.Store(int64(3 * time.Second))
		}

		f.stop(gracefully, old...)
		f.crash(broken...)
		f.eventually("serving", f.checkReady)
	})
}

func TestLeaderRetiresBesideASlowDisk(t *testing.T) {
	for slow := range 3 {
		withVoters(t, 3, func(f *fleet, all []*replica) {
			time.Sleep(5 * time.Second)
			all[slow].syncTime.Store(int64(400 * time.Millisecond))
			f.stop(forGood, f.named(all[0].store.Stats().Leader))
		})
	}
}

func TestHandoverWithOneVoter(t *testing.T) {
	for _, delay := range []time.Duration{time.Millisecond, 20 * time.Millisecond, 60 * time.Millisecond} {
		withVoters(t, 1, func(f *fleet, old []*replica) {
			successor := f.addReady(4)[0]
			time.Sleep(3 * time.Second)

			f.stop(func(ctx context.Context, m machine) error {
				if m.store.Stats().Name == successor.name {
					time.Sleep(delay)
				}
				return gracefully(ctx, m)
			}, old[0], successor)
			f.eventually("serving", f.checkReady)
		})
	}
}

func TestScalingFromThreeToOneWithDeadAfter(t *testing.T) {
	withVoters(t, 3, func(f *fleet, all []*replica) {
		f.stop(gracefully, all[0])
		time.Sleep(f.config.DeadAfter + 10*time.Second)

		f.stop(gracefully, all[1])
		_, err := all[2].store.Put(within(f.t, 10*time.Second), "k", nil)
		if voters := all[2].store.Stats().Voters; err == nil || voters != 3 {
			f.t.Errorf("one of three replicas has %d voters, and its write returns %v", voters, err)
		}

		f.start(all[0])
		f.eventually("serving", f.checkReady)
	})
}

func TestDeadAfterOutlastsChangesOfTheLeader(t *testing.T) {
	withVoters(t, 5, func(f *fleet, all []*replica) {
		f.crash(all[0])

		time.Sleep(f.config.DeadAfter * 3 / 4)
		leader := f.named(all[1].store.Stats().Leader)
		f.check("transferring", leader.store.TransferLeadership(f.t.Context(), ""))

		before := all[1].store.Stats().Voters
		time.Sleep(f.config.DeadAfter / 2)
		if after := all[1].store.Stats().Voters; before != 5 || after != 4 {
			f.t.Errorf("there are %d voters before DeadAfter, and %d after", before, after)
		}
	})
}

func TestMachinesThatLeftReturnWithTheirDirectories(t *testing.T) {
	for _, n := range []int{1, 3} {
		withThree(t, func(f *fleet, _, _, _ *replica) {
			f.stop(byLeaving, f.replicas[:n]...)
			f.start(f.replicas[:n]...)
			f.eventually("serving", f.checkReady)
		})
	}
}

// The other two are no quorum while one of them is cut off.
func TestMachineThatHasLeftOutlastsAnOutage(t *testing.T) {
	withThree(t, func(f *fleet, stayer, leaver, other *replica) {
		f.network.Partition([]string{other.name})
		time.AfterFunc(20*time.Second, f.network.Heal)
		time.Sleep(3 * time.Second)

		f.stop(byLeaving, leaver)
		time.Sleep(time.Second)
		if voters := stayer.store.Stats().Voters; voters != 2 {
			f.t.Errorf("%d voters remain", voters)
		}
	})
}

func TestForgetOnANodeThatHasJustStarted(t *testing.T) {
	withVoters(t, 3, func(f *fleet, all []*replica) {
		lost, replacement := all[0], f.provision(1)[0]
		f.crash(lost)
		time.Sleep(5 * time.Second)

		f.start(replacement)
		f.check("forgetting", replacement.store.Forget(within(f.t, 30*time.Second), lost.name))
		time.Sleep(time.Second)

		if slices.ContainsFunc(all[1].store.Peers(), func(p raftstore.Peer) bool { return p.Name == lost.name }) {
			f.t.Errorf("%v is still a peer", lost)
		}
	})
}

func leadIdly(ctx context.Context, _ *raftstore.Held) error {
	<-ctx.Done()
	return nil
}

func (f *fleet) expectFreeLock(name string) {
	f.t.Helper()
	_, err := f.running()[0].store.Lock(within(f.t, time.Second), name)
	f.check("taking the lock", err)
}

func TestClosedClientLeavesTheElection(t *testing.T) {
	withVoters(t, 1, func(f *fleet, all []*replica) {
		c := must(client.Open(client.Config{Servers: addrsOf(all, ":7000"), Network: f.network.Host("client")}))
		held := must(all[0].store.Lock(f.t.Context(), "job"))
		go c.Lead(f.t.Context(), "job", nil, leadIdly, raftstore.HoldTTL(time.Minute))
		time.Sleep(time.Second)

		_, err := c.Get(within(f.t, 0), "k")
		if got := fmt.Sprint(err); got != "raftstore: context deadline exceeded" {
			f.t.Errorf("a call with an ended context: %s", got)
		}

		c.Close()
		f.check("releasing", held.Release(f.t.Context()))
		f.expectFreeLock("job")
	})
}

func TestStoppedClusterLeavesNoLockBehind(t *testing.T) {
	withVoters(t, 3, func(f *fleet, all []*replica) {
		go all[2].store.Lead(f.t.Context(), "job", nil, leadIdly, raftstore.HoldTTL(time.Minute))
		time.Sleep(time.Second)

		f.stop(gracefully, all[:2]...)
		f.check("stopping without a quorum", all[2].store.GracefulStop(f.t.Context()))
		all[2].cancel()

		f.start(all...)
		f.eventually("serving", f.checkReady)
		f.expectFreeLock("job")
	})
}
