package wal_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// checkSalvage salvages a log of one segment, which must stay as it is. The records must be consecutive and the
// stranded ones follow them in order.
func checkSalvage(t *testing.T, segment []byte, from uint64) {
	d, path := disk.New(), wal.SegmentPath("data/log", 1)
	d.WriteFile(path, bytes.Clone(segment))
	s, err := wal.Salvage(config(d), from)

	after, _ := d.ReadFile(path)
	if err != nil && !errors.Is(err, wal.ErrVersion) || !bytes.Equal(after, segment) || d.OpenFiles() != 0 {
		t.Fatalf("Salvage failed, changed the segment or left files open (%d): %v", d.OpenFiles(), err)
	}

	previous := from - 1
	for i, r := range append(s.Records, s.Stranded...) {
		if r.Index <= previous || r.Index > s.Last || i < len(s.Records) && r.Index != previous+1 {
			t.Fatalf("salvaged record %d after %d, in a log that ends at %d", r.Index, previous, s.Last)
		}
		previous = r.Index
	}
}

// replay opens b as a log of one segment. If that succeeds, the log must hold the records that it reports, also after
// reopening. It also salvages b, as it is and with damage in the middle.
func replay(t *testing.T, b []byte) {
	checkSalvage(t, b, 1)
	damaged, used := bytes.Clone(b), len(bytes.TrimRight(b, "\x00"))
	clear(damaged[used/2 : used*5/8])
	checkSalvage(t, damaged, 2)
	d := disk.New()
	d.WriteFile(wal.SegmentPath("data/log", 1), b)

	l, err := wal.Open(config(d))
	if err != nil {
		if d.OpenFiles() != 0 {
			t.Fatalf("%d files left open", d.OpenFiles())
		}
		return
	}

	m := newModel()
	m.first = l.First()
	if m.first > 0 {
		for i := m.first; i <= l.Last(); i++ {
			r, err := l.Get(i)
			if err != nil {
				t.Fatal(err)
			}
			if typ, ok := l.RecordType(i); !ok || typ != r.Type {
				t.Fatalf("record %d has type %d; RecordType gives %d, %v", i, r.Type, typ, ok)
			}
			m.recs = append(m.recs, r)
		}
	}

	closeLog(t, l)
	reopen(t, d, m)
}

// FuzzReplay replays arbitrary bytes.
func FuzzReplay(f *testing.F) {
	f.Add(goldenLog())
	f.Add(goldenLog()[:300])
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, b []byte) { replay(t, append([]byte{}, b...)) })
}

// FuzzReplaySound replays arbitrary records with correct checksums. Six input bytes make one record.
func FuzzReplaySound(f *testing.F) {
	f.Add([]byte{1, 1, 1, 1, 3, 0, 1, 0, 2, 1, 0, 0, 4, 0, 1, 1, 0, 0})
	f.Add([]byte{1, 0, 1, 1, 0, 0, 1, 0, 0, 1, 0, 0}) // an entry with index 0
	f.Add([]byte{9, 0, 5, 7, 8, 0, 0, 1, 8, 7, 2, 2})
	f.Add([]byte{5, 0, 9, 0, 0, 0, 0, 0, 1, 0, 9, 2, 2, 7, 3, 0, 9, 0, 0, 0})

	f.Fuzz(func(t *testing.T, b []byte) {
		head := wal.Rec{Kind: wal.KindHead, A: make([]byte, 8)}
		batches := [][]wal.Rec{{head}}
		for ; len(b) >= 6; b = b[6:] {
			r := wal.Rec{
				Kind:  b[0],
				Type:  b[1],
				Index: uint64(b[2]),
				Term:  uint64(b[3]),
				A:     make([]byte, b[4]&0x3f),
				B:     make([]byte, b[5]&0x3f),
			}
			if b[4]&0x40 != 0 {
				r.Index = binary.LittleEndian.Uint64([]byte{b[2], b[3], b[2], b[3], 0xff, 0xff, 0xff, 0xff})
			}

			if last := len(batches) - 1; b[5]&0x80 == 0 {
				batches[last] = append(batches[last], r)
			} else {
				batches = append(batches, []wal.Rec{r})
			}
		}

		replay(t, wal.BuildSegment(batches...))
	})
}
