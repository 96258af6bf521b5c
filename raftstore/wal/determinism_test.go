package wal_test

import (
	"bytes"
	"fmt"
	"math/rand"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// TestFilesAreDeterministic runs one script on two logs with the same IDs. The files must be identical, so that seeds
// reproduce failures.
func TestFilesAreDeterministic(t *testing.T) {
	n := 30 // a unit costs 20 ms
	if testing.Short() {
		n = 1
	}

	for seed := range scale.Seeds(t, n) {
		var disks [2]*disk.Disk
		for i := range disks {
			synctest.Test(t, func(t *testing.T) {
				disks[i] = runRandomScript(t, rand.New(rand.NewSource(int64(seed))))
			})
		}

		segments := func(d *disk.Disk) []string { // ignores segments that are still being prepared
			return slices.DeleteFunc(d.Names(), func(s string) bool { return !strings.HasSuffix(s, ".wal") })
		}

		names := segments(disks[0])
		if !slices.Equal(names, segments(disks[1])) {
			t.Fatalf("seed %d: %q and %q", seed, names, segments(disks[1]))
		}

		for _, name := range names {
			a, _ := disks[0].ReadFile(name)
			b, _ := disks[1].ReadFile(name)
			if !bytes.Equal(a, b) {
				t.Errorf("seed %d: %s differs", seed, name)
			}
		}
	}
}

// runRandomScript runs random steps on a new log.
func runRandomScript(t *testing.T, rng *rand.Rand) *disk.Disk {
	d := disk.New()
	m := newModel()
	var l *wal.Log
	start := func() { l = open(t, config(d).WithIDs(rng.Uint64)) }
	start()

	for range 60 {
		var s step
		switch k := rng.Intn(20); {
		case k < 12:
			next := m.last() + 1
			if m.last() == 0 && m.next > 0 {
				next = m.next
			}
			s = appendStep(records(rng, next, 1+rng.Intn(5), 1+rng.Intn(6000))...)
		case k < 15:
			s = stableStep(fmt.Sprint("key", rng.Intn(3)), fmt.Sprint(rng.Int()))
		case k < 16:
			s = backStep(m.last() - min(m.last(), uint64(rng.Intn(3))))
		case k < 18:
			s = frontStep(m.last() - min(m.last(), uint64(rng.Intn(20))))
		case k < 19:
			time.Sleep(time.Duration(rng.Intn(30)) * time.Millisecond) // the mark is written, or not
			continue
		default:
			closeLog(t, l)
			start()
			continue
		}

		if err := s.log(l); err != nil {
			t.Fatalf("%s: %v", s.name, err)
		}

		s.model(m)
	}

	if diff := diffWithModel(l, m); diff != "" {
		t.Error(diff)
	}

	closeLog(t, l)
	return d
}
