package wal_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// runSteps runs steps until one fails, and returns the expected contents before and after that step. It reopens the log
// every few steps.
func runSteps(d *disk.Disk, steps []step) (before, after *model, failed string, err error) {
	before = newModel()
	l, err := wal.Open(config(d))
	if err != nil {
		return before, before, "open", err
	}

	defer func() {
		if l != nil {
			l.Close()
		}
	}()

	for i, s := range steps {
		after = before.clone()
		s.model(after)
		if err := s.log(l); err != nil {
			again := l.SetStable("after", nil)
			if !errors.Is(again, wal.ErrStorage) || again.Error() != l.Err().Error() {
				return before, after, s.name, fmt.Errorf("the error is not sticky: %w, then %w", err, again)
			}
			if !errors.Is(err, wal.ErrStorage) {
				return before, after, s.name, fmt.Errorf("not ErrStorage: %w", err)
			}
			return before, after, s.name, nil
		}

		before = after
		if i%9 == 8 {
			if err := l.Close(); err != nil {
				return before, before, "close", nil
			}
			l, err = wal.Open(config(d))
			if err != nil {
				return before, before, "reopen", nil
			}
		}
	}

	return before, before, "", nil
}

// reopen opens the log after a crash, checks that it matches one of the models, and returns that model.
func reopen(t *testing.T, d *disk.Disk, want ...*model) *model {
	t.Helper()
	l, err := wal.Open(config(d))
	if err != nil {
		t.Fatalf("opening after the crash: %v", err)
	}
	defer closeLog(t, l)

	var diffs []string
	for _, m := range want {
		diff := diffWithModel(l, m)
		if diff == "" {
			return m
		}
		diffs = append(diffs, diff)
	}

	t.Fatalf("neither what was before the call nor what would be after it: %q", diffs)
	return nil
}

// checkStillWritable writes to a log that has survived a crash.
func checkStillWritable(t *testing.T, d *disk.Disk, m *model, rng *rand.Rand) {
	t.Helper()
	m = m.clone()
	l := open(t, config(d))

	next := m.last() + 1
	if m.last() == 0 {
		next = max(m.next, 1)
	}

	for _, s := range []step{
		appendStep(records(rng, next, 3, 200)...),
		stableStep("term", "9"),
		backStep(next + 1),
		appendStep(records(rng, next+2, 9, 9000)...),
	} {
		s.model(m)
		if err := s.log(l); err != nil {
			t.Fatalf("%s after the crash: %v", s.name, err)
		}
	}

	closeLog(t, l)
	reopen(t, d, m)
}

// diskFailingAtCall returns a disk whose n-th mutating call fails.
func diskFailingAtCall(n int64, ft disk.Fault) (d *disk.Disk, hit *atomic.Pointer[disk.Op]) {
	d, hit = disk.New(), &atomic.Pointer[disk.Op]{}
	var calls atomic.Int64
	d.Intercept(func(op disk.Op) disk.Fault {
		if op.Kind.Changes() && calls.Add(1) == n {
			hit.Store(&op)
			return ft
		}
		return disk.Fault{}
	})

	return d, hit
}

// describeCall names a call and what the log was doing.
func describeCall(doing string, op *disk.Op) string {
	name := func(s string) string {
		if strings.HasSuffix(s, ".wal") {
			return "segment"
		}
		return filepath.Base(s)
	}

	doing = strings.TrimRight(doing, "0123456789 ")
	if strings.HasPrefix(doing, "append") {
		doing = "append"
	}
	if op.To != "" {
		return fmt.Sprint(doing, ": ", op.Kind, " ", name(op.Name), " to ", name(op.To))
	}

	return fmt.Sprint(doing, ": ", op.Kind, " ", name(op.Name))
}

// requiredCrashPoints must each see a power loss: batches, segment rotation, truncation at both ends, removal and
// recycling of segments, and the writes of Open and Close.
var requiredCrashPoints = []string{
	"append: writesync segment", `set stable "term": writesync segment`, "rest: write segment",
	"append: writesync spare.tmp", "append: sync spare.tmp", "append: rename spare.tmp to segment",
	"append: syncdir log",
	"truncate back: writesync segment", "truncate front: writesync segment", "reset: writesync segment",
	"truncate front: remove segment", "truncate front: rename segment to spare.tmp", "truncate front: syncdir log",
	"reopen: writesync segment", "reopen: truncate segment", "close: writesync segment",
}

// TestPowerLostAtEveryCall cuts the power, or kills the process, at every system call of a script.
func TestPowerLostAtEveryCall(t *testing.T) {
	scale.Gate(t)

	seeds := scale.N(4) // a unit costs about a second
	met := map[string]int{}
	isSampled := scale.RaceSample(t, 4)
	for n := int64(1); ; n++ {
		if !isSampled(int(n)) {
			continue
		}

		for seed := range seeds {
			rng := rand.New(rand.NewSource(int64(seed)))
			d, hit := diskFailingAtCall(n, disk.Fault{Err: disk.ErrPowerLost})

			before, after, failed, err := runSteps(d, script(rng))
			if err != nil && hit.Load() == nil {
				t.Fatal(err)
			}

			if hit.Load() == nil && seed == 0 {
				t.Logf("%d calls", n-1)
				if n < 100 {
					t.Errorf("the script makes only %d calls", n-1)
				}

				for _, k := range requiredCrashPoints {
					if met[k] == 0 && scale.ForRace(seeds, 1) > 1 {
						// A single seed may or may not find the spare segment ready.
						t.Errorf("the power was never lost in: %s; only in %v", k, met)
					}
				}

				return
			}

			if op := hit.Load(); op != nil {
				met[describeCall(failed, op)]++
			}

			if d.OpenFiles() != 0 {
				t.Fatalf("call %d, %v: %d files left open", n, hit.Load(), d.OpenFiles())
			}

			var survived *disk.Disk
			switch seed {
			case 0:
				survived = d.Crash(nil)
			case 1:
				survived = d.Kill()
			default:
				survived = d.Crash(rng)
			}

			ok := t.Run("", func(t *testing.T) {
				checkStillWritable(t, survived, reopen(t, survived, before, after), rng)
			})

			if !ok {
				t.Fatalf("call %d (%v), seed %d, during %q", n, hit.Load(), seed, failed)
			}
		}
	}
}

// TestErrorAtEveryCall fails each system call once. The log must stop and retain its acknowledged writes. The state
// that the next Open shows must survive a power loss, although a failed sync can leave data readable that is not
// durable.
func TestErrorAtEveryCall(t *testing.T) {
	scale.Gate(t)

	modes := []disk.Fault{
		{Err: syscall.EIO, Clean: true},
		{Err: syscall.EIO, Bytes: 1 << 20},
		{Err: syscall.EIO},
		{Err: syscall.ENOSPC, Bytes: 100},
	}

	spare := 0
	isSampled := scale.RaceSample(t, 4)
	for n := int64(1); ; n++ {
		if !isSampled(int(n)) {
			continue
		}

		hits := 0
		for i, mode := range modes[:min(len(modes), scale.N(len(modes)))] {
			rng := rand.New(rand.NewSource(n))
			d, hit := diskFailingAtCall(n, mode)
			before, after, failed, err := runSteps(d, script(rng))
			if hit.Load() == nil {
				continue
			}

			hits++
			if err != nil && failed != "open" {
				t.Fatalf("call %d (%v): %s: %v", n, hit.Load(), failed, err)
			}
			if failed == "" {
				spare++ // failing to create a spare segment is harmless
			}
			if d.OpenFiles() != 0 {
				t.Fatalf("call %d, %v: %d files left open", n, hit.Load(), d.OpenFiles())
			}

			d.Intercept(nil)
			ok := t.Run("", func(t *testing.T) {
				seen := reopen(t, d, before, after) // the machine is still up
				d = d.Crash(nil)
				reopen(t, d, seen)
				checkStillWritable(t, d, seen, rng)
			})

			if !ok {
				t.Fatalf("call %d (%v), mode %d, during %q", n, hit.Load(), i, failed)
			}
		}

		if hits == 0 {
			t.Logf("%d calls, %d of them for a spare segment", n-1, spare)
			return
		}
	}
}

// torn lists the steps whose writes TestTornAtEveryByte tears.
var torn = []struct {
	name string
	step func(next uint64) step
	cuts bool // a long enough partial write is reported
}{
	{"append", func(next uint64) step {
		return appendStep(wal.Record{Index: next, Term: 7, Data: []byte("twelve bytes")},
			wal.Record{Index: next + 1, Term: 7})
	}, true},
	{"stable", func(uint64) step { return stableStep("vote", "somebody") }, true},
	{"front", func(next uint64) step { return frontStep(next - 1) }, true},
	{"back", func(next uint64) step { return backStep(next - 2) }, true},
	{"reset", func(next uint64) step { return resetStep(next + 50) }, true},
	{"roll", func(next uint64) step { // the new segment's head, the old one's seal, and the batch
		return appendStep(wal.Record{Index: next, Term: 7, Data: bytes.Repeat([]byte("x"), 60<<10)})
	}, false},
}

// TestTornAtEveryByte tears the last write of each kind at every byte (every fifth at a commit's scale). It must be
// atomic.
func TestTornAtEveryByte(t *testing.T) {
	scale.Gate(t)

	each := int(max(1, 0.5/scale.Factor())) * scale.ForRace(1, 4) // all of them cost three seconds
	for _, recycled := range []bool{false, true} {
		for _, kind := range torn {
			t.Run(fmt.Sprintf("%s, recycled=%v", kind.name, recycled), func(t *testing.T) {
				writes := 0
				for nth := 1; ; nth++ { // of the step's writes
					for cut := 0; ; cut += each {
						size := tearWrite(t, kind.step, recycled, nth, cut, kind.cuts)
						if size == 0 {
							if nth == 1 || kind.name == "roll" && writes < 3 {
								t.Fatalf("the step has %d writes", writes)
							}
							return
						}

						writes = nth
						if cut >= size {
							break
						}
						if size > 4096 && cut == 200 { // skip the middle of the record's body
							cut = size - 200
						}
					}
				}
			})
		}
	}
}

// tearWrite fills a log and runs a step whose nth synced write is torn. It returns that write's size, or 0 if there is
// no such write.
func tearWrite(t *testing.T, last func(next uint64) step, recycled bool, nth int, cut int, reports bool) (size int) {
	t.Helper()
	rng := rand.New(rand.NewSource(1))
	d := disk.New()

	l := open(t, config(d))
	m := newModel()
	do := func(s step) {
		t.Helper()
		if err := s.log(l); err != nil {
			t.Fatal(err)
		}
		s.model(m)
	}

	next := uint64(1)
	if recycled {
		for l.Stats().Recycled == 0 {
			for range 10 {
				do(appendStep(records(rng, next, 1, 7000)...))
				next++
			}
			do(frontStep(next - 1))
		}
	}

	do(appendStep(wal.Record{Index: next, Term: 1, Data: data(rng, 9000)}))
	do(appendStep(records(rng, next+1, 2, 50)...))
	s := last(next + 3)
	writes := 0

	var off int64
	name := ""
	d.Intercept(func(op disk.Op) disk.Fault {
		if op.Kind == disk.WriteSync {
			writes++
			if writes == nth {
				size, off, name = op.Len, op.Off, op.Name
				return disk.Fault{Err: syscall.EIO, Bytes: cut}
			}
		}
		return disk.Fault{}
	})

	err := s.log(l)
	if size == 0 {
		l.Close()
		return 0
	}

	if !errors.Is(err, wal.ErrStorage) || !errors.Is(err, syscall.EIO) {
		t.Fatalf("%s on a failing disk: %v", s.name, err)
	}

	d.Intercept(nil)
	l.Close()
	d = d.Crash(nil)
	after := m.clone()
	s.model(after)

	switch {
	case cut >= size && (reports || nth == 3): // the whole batch
		reopen(t, d, after)
		return size
	case cut >= size-8: // its last bytes are zero, and may have been so before
		reopen(t, d, m, after)
		return size
	}

	l = open(t, config(d))
	if diff := diffWithModel(l, m); diff != "" {
		t.Fatalf("write %d cut at byte %d of %d: %s", nth, cut, size, diff)
	}

	// The write starts with a 40-byte mark; a tear within it leaves no trace of a record.
	cuts := l.Report().Cut
	want := cut > 44 && !recycled && reports
	if want && (len(cuts) != 1 || cuts[0].File != name || cuts[0].Offset != off || cuts[0].Bytes > int64(cut+40)) {
		t.Fatalf("cut at byte %d of %d, reported %+v, want offset %d", cut, size, cuts, off)
	}
	if cut == 0 && len(cuts) != 0 {
		t.Fatalf("nothing was torn, reported %+v", cuts)
	}

	closeLog(t, l)
	if cut%16 == 0 {
		checkStillWritable(t, d, m, rng)
	}

	return size
}

// TestFull fills the disk. The log must stop with a disk-full error, and work again once there is space.
func TestFull(t *testing.T) {
	d := disk.New()
	d.SetCapacity(300 << 10)
	l := open(t, config(d))
	rng := rand.New(rand.NewSource(1))

	m := newModel()
	var err error
	for i := uint64(1); err == nil; i++ {
		s := appendStep(records(rng, i, 1, 9000)...)
		if err = s.log(l); err == nil {
			s.model(m)
		}
	}

	if !errors.Is(err, wal.ErrStorage) || !errors.Is(err, disk.ErrFull) {
		t.Fatalf("a full disk: %v", err)
	}
	if l.Stats().SpareFailures == 0 {
		t.Error("the full disk was not met by the spare segment first")
	}

	l.Close()
	d.SetCapacity(0)
	checkStillWritable(t, d, reopen(t, d, m), rng)
}

// Segments double, so the next one can be too large for a disk that has room for many small ones.
func TestNearlyFullDiskGetsSmallSegments(t *testing.T) {
	d := disk.New()
	d.SetCapacity(6<<20 + 512<<10)
	cfg := config(d)
	cfg.SegmentBytes = 64 << 20
	l := open(t, cfg)
	defer l.Close()

	for i := range uint64(50) { // the segments of 1 and 2 MiB hold about 30
		if err := appendStep(wal.Record{Index: i + 1, Term: 1, Data: make([]byte, 100<<10)}).log(l); err != nil {
			t.Fatalf("record %d, with %d bytes in use: %v", i, d.Used(), err)
		}
	}
}
