package wal

import (
	"bytes"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/need"
)

// Large batches go into segments whose space is only reserved. This test has the real file system.
func TestReservedSegmentsOpenWhole(t *testing.T) {
	probe, err := OS().Create(t.TempDir() + "/probe")
	if err != nil {
		t.Fatal(err)
	}
	defer probe.Close()

	if !tryReserve(probe, pageSize) {
		need.Missing(t, "a file system that can reserve space")
	}

	const records = 16
	dataOf := func(index uint64) []byte { return bytes.Repeat([]byte{byte(index)}, 8*largeBatch) }
	cfg := Config{Dir: t.TempDir()}
	l, err := Open(cfg)
	for i := uint64(1); i <= records && err == nil; i++ {
		err = l.Append([]Record{{Index: i, Data: dataOf(i)}})
	}
	if err != nil {
		t.Fatal(err)
	}
	if s := l.Stats(); s.Segments < 3 || s.SpareFailures > 0 || l.usualBatchSize.Load() < largeBatch {
		t.Errorf("batches of %d bytes give %+v", l.usualBatchSize.Load(), s)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}

	l, err = Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	for i := uint64(1); i <= records; i++ {
		if r, err := l.Get(i); err != nil || !bytes.Equal(r.Data, dataOf(i)) {
			t.Errorf("record %d differs: %v", i, err)
		}
	}
}
