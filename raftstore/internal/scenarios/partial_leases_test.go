package scenarios

import (
	"context"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	dutyTTL     = 10 * heartbeat
	shortestTTL = 6 * heartbeat
)

func (f *fleet) mustLock(name string) *raftstore.Held {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), 14*heartbeat+dutyTTL)
	defer cancel()

	held, err := f.Node(name).Lock(ctx, "duty", raftstore.HoldTTL(dutyTTL))
	if err != nil {
		f.t.Fatalf("%s does not get the lock: %v", name, err)
	}
	return held
}

func TestStalledFollowerLosesItsLock(t *testing.T) {
	for name, stall := range map[string]func(f *fleet, server, peer string){
		"hung disk":        func(f *fleet, server, _ string) { f.hangDisk(server) },
		"port drops large": failingPort(dropsLarge),
	} {
		t.Run(name, func(t *testing.T) {
			withThree(t, false, func(f *fleet, _, a, b string) {
				first := f.mustLock(a)
				stall(f, a, b)
				f.mustWrite(heartbeat, b)

				second := f.mustLock(b)
				if first.Err() == nil {
					f.t.Error("both hold the lock")
				}

				f.repair()
				if err := second.Release(f.t.Context()); err != nil {
					f.t.Fatal(err)
				}

				third := f.mustLock(a)
				time.Sleep(2 * dutyTTL)
				if err := third.Err(); err != nil {
					f.t.Errorf("after the repair: %v", err)
				}
			})
		})
	}
}

func TestSlowFollowerKeepsItsLock(t *testing.T) {
	withThree(t, false, func(f *fleet, leader, a, _ string) {
		held := f.mustLock(a)
		f.SlowDisk(a, 3*heartbeat)
		for range 60 {
			f.mustWrite(heartbeat, leader)
			time.Sleep(heartbeat)
		}

		if err := held.Err(); err != nil {
			f.t.Error(err)
		}
	})
}

func TestVoterKeepsItsLockBesideABrokenLink(t *testing.T) {
	// The link breaks at various times between two renewals.
	for phase := range 4 {
		withThree(t, false, func(f *fleet, leader, a, _ string) {
			held, err := f.Node(a).Lock(f.t.Context(), "duty", raftstore.HoldTTL(shortestTTL))
			if err != nil {
				f.t.Fatal(err)
			}

			time.Sleep(time.Duration(phase) * heartbeat * 2 / 3)
			f.cutBothWays(leader, a)
			time.Sleep(40 * heartbeat)
			if err := held.Err(); err != nil {
				f.t.Errorf("in phase %d: %v", phase, err)
			}
		})
	}
}

// The holder can call all others, but no leader can send it the log.
func TestDetourOfRenewalsEnds(t *testing.T) {
	withThree(t, false, func(f *fleet, _, a, b string) {
		first := f.mustLock(a)
		failingPort(dropsAll)(f, a, "")

		f.mustLock(b)
		if first.Err() == nil {
			f.t.Error("both hold the lock")
		}
	})
}
