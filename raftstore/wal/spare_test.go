package wal_test

import (
	"fmt"
	"math/rand"
	"sync/atomic"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

func TestPowerLostAtEveryCallWithReservedSegments(t *testing.T) {
	scale.Gate(t)

	for n := int64(1); ; n++ {
		rng := rand.New(rand.NewSource(n))
		d, hit := diskFailingAtCall(n, disk.Fault{Err: disk.ErrPowerLost})
		before, after := appendLargeBatches(d, rng)

		if hit.Load() == nil {
			break
		}

		t.Run(fmt.Sprint("call ", n), func(t *testing.T) {
			survived := d.Crash(rng)
			checkStillWritable(t, survived, reopen(t, survived, before, after), rng)
		})
	}
}

// The spare is made in the background, so its calls have no fixed numbers, and the test above may miss this one.
func TestPowerLostWhileASegmentIsReserved(t *testing.T) {
	var lostWhileReserving atomic.Bool
	d := disk.New()
	d.Intercept(func(op disk.Op) disk.Fault {
		if describeCall("", &op) != ": truncate spare.tmp" {
			return disk.Fault{}
		}
		lostWhileReserving.Store(true)
		return disk.Fault{Err: disk.ErrPowerLost}
	})

	rng := rand.New(rand.NewSource(1))
	before, after := appendLargeBatches(d, rng)
	if !lostWhileReserving.Load() {
		t.Fatal("no segment was reserved")
	}

	survived := d.Crash(rng)
	checkStillWritable(t, survived, reopen(t, survived, before, after), rng)
}

// appendLargeBatches returns the expected contents before and after the append that fails.
func appendLargeBatches(d *disk.Disk, rng *rand.Rand) (before, after *model) {
	before, after = newModel(), newModel()

	cfg := config(d)
	cfg.FS = wal.ReservingFS{FS: d}
	cfg.SegmentBytes = 512 << 10
	l, err := wal.Open(cfg)
	if err != nil {
		return before, after
	}
	defer l.Close()

	for index := uint64(1); index <= 12; index++ {
		s := appendStep(wal.Record{Index: index, Term: 1, Data: data(rng, 128<<10)})
		s.model(after)
		if s.log(l) != nil {
			break
		}
		s.model(before)
	}

	return before, after
}
