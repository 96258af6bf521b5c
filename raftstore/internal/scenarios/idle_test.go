package scenarios

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// The documented defaults.
const (
	probeInterval = 5 * time.Minute
	dialInterval  = 60 * heartbeat
)

// countChanges counts the writes, syncs and other changes of a server's files whose names end in suffix.
func (f *fleet) countChanges(server, suffix string) *atomic.Int64 {
	var changes atomic.Int64
	f.Disk(server).Intercept(func(op disk.Op) disk.Fault {
		if op.Kind.Changes() && strings.HasSuffix(op.Name, suffix) {
			changes.Add(1)
		}
		return disk.Fault{}
	})
	return &changes
}

func TestIdleDisksRest(t *testing.T) {
	scale.Gate(t)

	withThree(t, false, func(f *fleet, leader, a, _ string) {
		for _, s := range f.Stores() {
			go s.Lead(f.t.Context(), "job", nil, func(ctx context.Context, _ *raftstore.Held) error {
				<-ctx.Done()
				return nil
			})
		}
		time.Sleep(time.Minute)

		// A probe is a write and a sync. A consistency marker is an entry, the log's mark, and the applied record.
		ofLeader, ofFollower := f.countChanges(leader, ""), f.countChanges(a, "")
		time.Sleep(4 * probeInterval)
		if most := int64(2 * (2 + 6)); ofLeader.Load() > most || ofFollower.Load() > most {
			f.t.Errorf("%d and %d changes, want at most %d", ofLeader.Load(), ofFollower.Load(), most)
		}
	})
}

func TestHealthyDisksRestDuringAnOutage(t *testing.T) {
	scale.Gate(t)

	withThree(t, false, func(f *fleet, leader, a, b string) {
		for _, lost := range []string{b, leader} {
			f.Crash(lost)
			time.Sleep(proofAge)

			changes := f.countChanges(a, "")
			time.Sleep(time.Minute)
			if changes.Load() > 0 {
				f.t.Errorf("%d changes after the crash of %s", changes.Load(), lost)
			}
		}
	})
}

func TestRealWritesCountAsProbes(t *testing.T) {
	scale.Gate(t)

	withThree(t, false, func(f *fleet, leader, a, _ string) {
		changes := f.countChanges(a, "probe")
		for range 3 {
			f.mustWrite(heartbeat, leader)
			time.Sleep(probeInterval / 2)
		}

		if q := f.Node(a).Quorum(); changes.Load() > 0 || q.FailureTolerance() != 1 {
			f.t.Errorf("%d changes of the probe; the quorum is %+v", changes.Load(), q)
		}
	})
}

func TestIdleFollowerGetsLittleTraffic(t *testing.T) {
	withThree(t, false, func(f *fleet, leader, a, _ string) {
		dials := &f.machines[a].dials
		dials.Store(0)

		before := f.Node(leader).IOStats().Peers[a].SentBytes
		time.Sleep(dialInterval)
		perSecond := (f.Node(leader).IOStats().Peers[a].SentBytes - before) / uint64(dialInterval/time.Second)
		if perSecond > 2300 || dials.Load() != 2 {
			f.t.Errorf("%d bytes a second, and %d connections", perSecond, dials.Load())
		}
	})
}

func TestIdleClusterFindsEachFaultAndItsRepair(t *testing.T) {
	scale.Gate(t)

	for _, fault := range partialFaults {
		t.Run(fault.name, func(t *testing.T) {
			withThree(t, fault.needsTLS(), func(f *fleet, _, a, b string) {
				limit := dialInterval + proofAge
				if fault.cause == raftstore.CauseDisk {
					limit = probeInterval + proofAge
				}

				fault.inject(f, a, b)
				for end := time.Now().Add(limit); time.Now().Before(end) && f.Node(b).Stats().FailureTolerance > 0; {
					time.Sleep(heartbeat)
				}
				time.Sleep(proofAge) // no later round may forget the fault
				f.wantProblem(f.Node(b).Quorum(), fault.cause, a)

				began := time.Now()
				f.repair()
				if took := time.Since(began); took > proofAge {
					f.t.Errorf("the repair showed after %v", took)
				}

				fault.inject(f, a, b)
				f.wantProblem(f.checkQuorum(b), fault.cause, a)
			})
		})
	}
}

func TestReadOnlyDiskShowsWithoutAWrite(t *testing.T) {
	withThree(t, false, func(f *fleet, _, a, b string) {
		f.Disk(a).Intercept(func(disk.Op) disk.Fault { return disk.Fault{Err: syscall.EROFS} })
		time.Sleep(proofAge)
		f.wantProblem(f.Node(b).Quorum(), raftstore.CauseDisk, a)
	})
}

func TestForgetProbesAfresh(t *testing.T) {
	withThree(t, false, func(f *fleet, leader, a, b string) {
		failingDisk(syscall.EIO)(f, a, "")
		if err := f.Node(leader).Forget(f.t.Context(), b); !errors.Is(err, raftstore.ErrNoMajority) {
			f.t.Errorf("Forget returns %v", err)
		}
	})
}
