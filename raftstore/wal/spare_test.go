package wal_test

import (
	"fmt"
	"math/rand"
	"testing"

	"github.com/clusterparts/clusterparts/internal/scale"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

func TestPowerLostAtEveryCallWithReservedSegments(t *testing.T) {
	scale.Gate(t)

	lostWhileReserving := false
	for n := int64(1); ; n++ {
		rng := rand.New(rand.NewSource(n))
		d, hit := diskFailingAtCall(n, disk.Fault{Err: disk.ErrPowerLost})
		before, after := appendLargeBatches(d, rng)

		op := hit.Load()
		if op == nil {
			break
		}
		lostWhileReserving = lostWhileReserving || describeCall("", op) == ": truncate spare.tmp"

		t.Run(fmt.Sprint("call ", n), func(t *testing.T) {
			survived := d.Crash(rng)
			checkStillWritable(t, survived, reopen(t, survived, before, after), rng)
		})
	}

	if !lostWhileReserving {
		t.Error("no segment was reserved")
	}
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
