package mvcc

import (
	"bytes"
	"errors"
	"fmt"

	"hash/crc32"
	"io"
	"math"
	"os"
	"runtime"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
)

// A snapshot that is being written sees neither later writes nor later compaction.
func TestFrozen(t *testing.T) {
	s := newTestState(t)
	for i := range uint64(20) {
		runOne(t, s, i+1, 1, i+1, EncodeTxn(&Txn{Then: []Op{{Kind: PutKey, Key: "k", Value: []byte{byte(i)}}}}))
	}

	want := dump(t, s)
	f := s.Freeze()
	runOne(t, s, 21, 1, 21, EncodeTxn(&Txn{Then: []Op{{Kind: DeleteKey, Span: KeySpan("k")}}}))
	runOne(t, s, 22, 1, 22, EncodeCompact(22))

	var b bytes.Buffer
	if err := f.Write(&b, func() error { return nil }); err != nil {
		t.Fatal(err)
	}

	f.Release()
	if !bytes.Equal(b.Bytes(), want) {
		t.Error("the frozen state changed")
	}

	runOne(t, s, 23, 1, 23, EncodeTxn(&Txn{Then: []Op{{Kind: PutKey, Key: "k"}}}))
	runOne(t, s, 24, 1, 24, EncodeCompact(23))
	if s.historyStart != 0 {
		t.Error("what was compacted is not settled")
	}
}

// Any corruption of a stream is detected without a panic.
func TestReadDamaged(t *testing.T) {
	scale.Gate(t)

	s := newTestState(t)
	for i := range uint64(30) {
		runOne(t, s, i+1, 1, i+1,
			EncodeTxn(&Txn{Then: []Op{{Kind: PutKey, Key: fmt.Sprint("k", i%7), Value: []byte("value")}}}))
	}

	good := dump(t, s)
	for i := range good {
		for _, bad := range [][]byte{good[:i], append(append(slices.Clone(good[:i]), good[i]^0x40), good[i+1:]...)} {
			_, err := Read(bytes.NewReader(bad), func() error { return nil })
			if !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrVersion) {
				t.Fatalf("damage at %d of %d bytes: %v", i, len(good), err)
			}
		}
	}
}

// TestReadLongRecord checks that a huge record length is not refused by itself: a key may have more than 1 GiB of
// history, if the address space allows.
func TestReadLongRecord(t *testing.T) {
	b := codec.AppendUint(append(dump(t, newTestState(t))[:12:12], recKey), min(1<<40, math.MaxInt/2))
	if _, err := Read(bytes.NewReader(b), func() error { return nil }); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Error(err)
	}
}

func FuzzRead(f *testing.F) {
	s := New()
	f.Add([]byte(stateMagic))
	var b bytes.Buffer
	fr := s.Freeze()
	_ = fr.Write(&b, func() error { return nil })
	f.Add(b.Bytes())

	for version := FirstVersion; version <= EntryVersion; version++ {
		golden, err := os.ReadFile(fmt.Sprint("testdata/state.v", version))
		if err != nil {
			f.Fatal(err)
		}
		f.Add(golden)
	}

	f.Fuzz(func(t *testing.T, b []byte) {
		// With a valid checksum, a mutation also reaches the code after the last record.
		const endSize = 6
		records := slices.Clone(b[:max(len(b)-endSize, 0)])
		sealed := le.AppendUint32(append(records, recEnd, 4), crc32.Checksum(records, castagnoli))

		for _, stream := range [][]byte{b, sealed} {
			if s, err := Read(bytes.NewReader(stream), func() error { return nil }); err == nil {
				checkExpiryIndex(t, s)
			}
		}
	})
}

// One key can have all of a history of gigabytes.
func TestLongHistoryOfOneKeyIsNotBuffered(t *testing.T) {
	s := newTestStateIn(t, heap)
	for i := range uint64(200) {
		put := Op{Kind: PutKey, Key: "k", Value: bytes.Repeat([]byte{byte(i)}, int(i*i*7919%100_000))}
		runOne(t, s, 2+i, 1, 1+i, EncodeTxn(&Txn{Then: []Op{put}}))
	}

	allocated := func(f func()) int {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		f()
		runtime.ReadMemStats(&after)
		return int(after.TotalAlloc - before.TotalAlloc)
	}

	never, stream := func() error { return nil }, dump(t, s)
	if n := allocated(func() { s.Freeze().Write(io.Discard, never) }); n > 2<<20 {
		t.Errorf("writing %d bytes has allocated %d", len(stream), n)
	}

	var copied *State
	var err error

	n := allocated(func() { copied, err = readStateInto(newState(heap), bytes.NewReader(stream), never) })
	if err != nil || n-copied.arena.size > 2<<20 || !bytes.Equal(dump(t, copied), stream) {
		t.Errorf("reading %d bytes has allocated %d, or given another state: %v", len(stream), n, err)
	}

	for _, end := range []int{100_000, len(stream) / 2} {
		if _, err := Read(bytes.NewReader(stream[:end]), never); !errors.Is(err, ErrDamaged) {
			t.Errorf("cut off at %d: %v", end, err)
		}
	}
}
