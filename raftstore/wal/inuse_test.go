package wal_test

import (
	"math/rand"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// reader stands for a program that has files open on Windows.
type reader struct {
	allowsWrites bool

	mu    sync.Mutex
	names []string
}

func (r *reader) hold(names []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.names = names
}

func (r *reader) obstruct(op disk.Op) disk.Fault {
	r.mu.Lock()
	defer r.mu.Unlock()

	isHeld := slices.Contains(r.names, op.Name) || slices.Contains(r.names, op.To)
	opensSpare := (op.Kind == disk.Create || op.Kind == disk.Open) && filepath.Ext(op.Name) != ".wal"
	if isHeld && (op.Kind == disk.Remove || op.Kind == disk.Rename || opensSpare && !r.allowsWrites) {
		return disk.Fault{Err: syscall.EBUSY}
	}
	return disk.Fault{}
}

func TestLogGoesOnWhileAnotherProgramHasItsFilesOpen(t *testing.T) {
	for seed := range int64(20) {
		rng := rand.New(rand.NewSource(seed))
		d, m, r := disk.New(), newModel(), &reader{allowsWrites: seed%2 == 0}
		d.Intercept(r.obstruct)

		l, next := open(t, config(d)), uint64(1)
		run := func(s step) {
			t.Helper()
			s.model(m)
			if err := s.log(l); err != nil {
				t.Fatalf("seed %d: %s: %v", seed, s.name, err)
			}
		}
		fillAndTruncate := func(batches int) {
			for range batches {
				run(appendStep(records(rng, next, 5, 9000)...))
				next += 5
			}
			run(frontStep(next - 2))
		}

		for range 12 {
			fillAndTruncate(1 + rng.Intn(4))

			switch rng.Intn(4) {
			case 0:
				r.hold(d.Names())
			case 1:
				r.hold(slices.DeleteFunc(d.Names(), func(string) bool { return rng.Intn(2) == 0 }))
			case 2:
				closeLog(t, l)
				l = open(t, config(d))
				if diff := diffWithModel(l, m); diff != "" {
					t.Fatalf("seed %d: after a restart: %s", seed, diff)
				}
			}
		}

		r.hold(nil)
		fillAndTruncate(8)

		const lockAndSpare = 2
		if names := d.Names(); len(names) > l.Stats().Segments+lockAndSpare {
			t.Errorf("seed %d: %d segments are live, and the disk has %q", seed, l.Stats().Segments, names)
		}

		closeLog(t, l)
		reopen(t, d, m)
	}
}
