package raftstore_test

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

const (
	threePods     = "[p0 p1 p2]"
	fivePods      = "[p0 p1 p2 p3 p4]"
	survivorValue = `p\d@[0-9a-f]{32}`
)

func TestSetRollsOutWithoutFailedWrites(t *testing.T) {
	for _, replicas := range fullOrQuick([]int{3, 4, 5, 7}, []int{3, 5}) {
		withStatefulSet(t, fmt.Sprint(replicas), func(_ *testing.T, set *statefulSet) {
			set.scaleTo(replicas)
			set.options.Founders = nil
			set.withoutFailedWrites(set.rollOut)
		})
	}
}

func TestSetIsReadyOnlyWithItsVotes(t *testing.T) {
	withStatefulSet(t, "a lost volume", func(_ *testing.T, set *statefulSet) {
		set.scaleTo(3)
		set.crash(0)
		set.loseVolumes(0)
		set.scaleTo(3)
		set.wantVoters(threePods)
		set.withoutFailedWrites(set.rollOut)
	})

	// A rollout begins together with a scale-down, and p4 is too late to give up its vote.
	withStatefulSet(t, "a standby", func(_ *testing.T, set *statefulSet) {
		set.scaleTo(5)
		set.terminate(2, 3)
		set.terminate(4)
		time.Sleep(3 * time.Second)
		set.wantVoters("[p0 p1 p4]")

		set.scaleTo(3)
		set.withoutFailedWrites(set.rollOut)
		set.wantVoters(threePods)
	})

	withStatefulSet(t, "a standby beside a dead voter", func(t *testing.T, set *statefulSet) {
		set.scaleTo(3)
		set.scaleTo(4)
		set.wantVoters(threePods)

		follower := 1
		if set.pods[follower].store.Stats().Leading {
			follower = 2
		}
		set.crash(follower)

		time.Sleep(3 * time.Second) // the leader misses the voter, and has not replaced it yet
		set.wantVoters(threePods)
		if probeReadiness(set.pods[3].store) == nil {
			t.Error("the standby is ready, although no further voter may fail")
		}
	})
}

func TestSetHealsAtNewAddresses(t *testing.T) {
	for _, event := range []string{
		"new", "new, stale DNS", "new, no DNS", "swapped", "swapped, no DNS",
		"new, lost volume", "new, stale DNS, lost volume", "swapped, no DNS, lost volume",
	} {
		withStatefulSet(t, event, func(_ *testing.T, set *statefulSet) {
			set.scaleTo(3)
			time.Sleep(time.Second)
			hosts := []*memnet.Host{set.pods[1].host, set.pods[2].host, set.pods[0].host}

			set.isDNSFrozen = strings.Contains(event, "stale DNS")
			set.crash(0, 1, 2)
			set.isDNSFrozen = strings.Contains(event, "DNS")

			if strings.Contains(event, "swapped") {
				for i, host := range hosts {
					set.pods[i].host = host
				}
			}
			if strings.Contains(event, "lost volume") {
				set.loseVolumes(set.rng.Intn(3))
			}

			set.start(0, 1, 2)
			time.Sleep(6 * time.Second)
			set.isDNSFrozen = false
			set.updateDNS()

			set.awaitReady()
			set.wantVoters(threePods)
		})
	}
}

func TestSetVotersFollowTheScale(t *testing.T) {
	withStatefulSet(t, "3, 5, 3, 5", func(t *testing.T, set *statefulSet) {
		set.scaleTo(3)
		set.withoutFailedWrites(func() {
			set.scaleTo(5)
			set.wantVoters(fivePods)
			for _, i := range set.running() {
				set.pods[i].store.TransferLeadership(t.Context(), "p4") // only the leader can
			}

			set.scaleTo(3)
			set.wantVoters(threePods)
			set.rollOut()

			set.scaleTo(5)
			set.wantVoters(fivePods)
		})
	})

	withStatefulSet(t, "without a handover", func(_ *testing.T, set *statefulSet) {
		set.scaleTo(5)
		set.crash(3, 4)
		set.withoutFailedWrites(set.rollOut)
		set.wantVoters(threePods)

		set.scaleTo(5)
		set.wantVoters(fivePods)
	})

	withStatefulSet(t, "5, 2, 5, 0, 5", func(_ *testing.T, set *statefulSet) {
		for _, replicas := range []int{5, 2, 5, 0, 5} {
			set.scaleTo(replicas)
		}
		set.wantVoters(fivePods)
	})

	withStatefulSet(t, "3, 1, 3", func(_ *testing.T, set *statefulSet) {
		set.scaleTo(3)
		set.terminate(1, 2)
		set.wantOutage(`start the missing voters \(p1, p2\)`)
		set.scaleTo(3)
	})
}

func TestSetRecoversFromLostVolumes(t *testing.T) {
	withStatefulSet(t, "two of three", func(t *testing.T, set *statefulSet) {
		set.scaleTo(3)
		set.settle()
		order := set.rng.Perm(3)
		survivor, lost := order[0], order[1:]

		set.crash(order...)
		set.loseVolumes(lost...)
		set.hasLostQuorum = true
		set.start(lost...)
		set.wantOutage("start the nodes that still have their directories")

		set.options.RecoverFrom = "p0@5f0c1d7e9a3b48c6b2e4d8a17c90f365"
		set.terminate(lost...)
		set.start(order...)
		set.wantOutage("it is for another cluster, 5f0c")

		// The pods get the right setting one by one, and meet those that still lack it.
		set.options.RecoverFrom = ""
		set.terminate(order...)
		set.start(order...)
		set.options.RecoverFrom = set.wantOutage(survivorValue)
		for _, i := range set.rng.Perm(3) {
			set.terminate(i)
			set.start(i)
		}

		set.awaitReady()
		set.hasLostQuorum = false
		set.wantVoters(threePods)
		recovered := set.pods[0].store.Stats().Cluster

		// The setting stays.
		set.withoutFailedWrites(set.rollOut)
		set.crash(survivor)
		set.loseVolumes(survivor)
		set.scaleTo(3)
		if got := set.pods[survivor].store.Stats().Cluster; got != recovered {
			t.Errorf("the cluster %s has become %s", recovered, got)
		}
	})

	withStatefulSet(t, "three of five", func(t *testing.T, set *statefulSet) {
		set.scaleTo(5)
		set.crash(3)
		time.Sleep(3 * time.Second)
		set.settle()

		set.crash(0, 1, 2, 4)
		set.loseVolumes(0, 1, 2)
		set.start(0, 1, 3, 4)
		set.options.RecoverFrom = set.wantOutage(`p4@\w+`) // p3 lacks writes

		set.hasLostQuorum = true
		set.terminate(0, 1, 3, 4)
		set.start(0, 1, 2)
		set.wantOutage("this node has no data")
		set.start(4)
		if err := set.tryStart(3); !errors.Is(err, raftstore.ErrCluster) {
			t.Fatalf("the other survivor: %v", err)
		}

		set.loseVolumes(3)
		set.scaleTo(5)
		set.wantVoters(fivePods)
	})
}

func TestSetRejectsRecoveryOnceItsVotersAreBack(t *testing.T) {
	for name, hidePeers := range map[string]func(*statefulSet){
		"found by DNS":          func(*statefulSet) {},
		"found by stored peers": func(set *statefulSet) { set.freezeDNSWithoutRecords() },
	} {
		withStatefulSet(t, name, func(t *testing.T, set *statefulSet) {
			set.scaleTo(3)
			set.settle()
			set.crash(1, 2)
			recovery := set.wantOutage(survivorValue)
			set.scaleTo(3)
			cluster := set.pods[0].store.Stats().Cluster

			for i := range 3 { // the survivor and the others, of which one leads
				set.settle() // all know the current addresses
				set.crash(i)
				hidePeers(set)
				set.options.RecoverFrom = recovery
				err := set.tryStart(i)
				if !errors.Is(err, raftstore.ErrCluster) || !strings.Contains(err.Error(), "not lost") {
					t.Fatalf("p%d: %v", i, err)
				}

				set.options.RecoverFrom, set.isDNSFrozen = "", false
				set.scaleTo(3)
				if got := set.pods[i].store.Stats().Cluster; got != cluster {
					t.Fatalf("p%d has left the cluster %s for %s", i, cluster, got)
				}
			}
		})
	}
}

func TestSetKeepsItsLastCopyAfterAMistypedRecovery(t *testing.T) {
	withStatefulSet(t, "one survivor", func(t *testing.T, set *statefulSet) {
		set.scaleTo(3)
		set.settle()
		set.crash(1, 2)
		set.loseVolumes(1, 2)
		recovery := set.wantOutage(survivorValue)
		set.crash(0)

		set.options.RecoverFrom = "x" + recovery
		err := set.tryStart(0)
		if !errors.Is(err, raftstore.ErrCluster) || !strings.Contains(err.Error(), "no member xp0") ||
			strings.Contains(err.Error(), "empty") {
			t.Fatal(err)
		}

		set.options.RecoverFrom = recovery
		set.scaleTo(3)
	})
}

func TestSetRecoversAcrossPowerLoss(t *testing.T) {
	withStatefulSet(t, "at each write", func(t *testing.T, set *statefulSet) {
		set.scaleTo(3)
		set.settle()
		set.crash(1, 2)
		set.loseVolumes(1, 2)
		set.options.RecoverFrom = set.wantOutage(survivorValue)
		set.crash(0)

		p := &set.pods[0]
		for limit := int64(0); p.store == nil; limit++ {
			var changes atomic.Int64
			p.volume.Intercept(func(op disk.Op) disk.Fault {
				if op.Kind.Changes() && changes.Add(1) > limit {
					return disk.Fault{Err: disk.ErrPowerLost}
				}
				return disk.Fault{}
			})

			if err := set.tryStart(0); err != nil && changes.Load() <= limit {
				t.Fatalf("after %d interruptions: %v", limit, err)
			}
			p.volume = p.volume.Crash(set.rng)
		}

		set.crash(0)
		set.scaleTo(3)
		set.wantVoters(threePods)
	})
}

func TestSetFoundsNoSecondCluster(t *testing.T) {
	withStatefulSet(t, "six pods in two halves", func(_ *testing.T, set *statefulSet) {
		set.start(3, 4, 5)
		set.wantOutage("this node has no data")
		set.crash(3, 4, 5)
		set.scaleTo(3)
		set.scaleTo(6)
	})

	for name, prevent := range map[string]func(*statefulSet){
		"a survivor has an address": func(set *statefulSet) { set.schedule(3) },
		"the founders are cleared":  func(set *statefulSet) { set.options.Founders = nil },
	} {
		withStatefulSet(t, name, func(_ *testing.T, set *statefulSet) {
			set.scaleTo(5)
			set.settle()
			set.crash(0, 1, 2, 3, 4)
			set.loseVolumes(0, 1, 2)

			prevent(set)
			set.start(0, 1, 2)
			set.wantOutage("this node has no data")

			set.start(3)
			set.options.RecoverFrom = set.wantOutage(survivorValue)
			set.hasLostQuorum = true
			set.scaleTo(0)
			set.scaleTo(4)
		})
	}
}
