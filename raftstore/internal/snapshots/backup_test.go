package snapshots

import (
	"bytes"
	"errors"
	"io"
	"math/rand"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/clusterparts/clusterparts/internal/testing/goldentest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

var testBackupMeta = BackupMeta{
	Cluster:   "c",
	ClusterID: [16]byte{1, 15: 2},
	Node:      "n0",
	Revision:  7,
	Keys:      3,
	Time:      1e18,
}

func encodeBackup(t testing.TB, data []byte) []byte {
	t.Helper()
	var b bytes.Buffer
	err := WriteBackup(&b, testBackupMeta, func(w io.Writer) error {
		for rest := data; len(rest) > 0; { // in pieces of odd sizes
			n := min(len(rest), 1+len(rest)/3)
			if _, err := w.Write(rest[:n]); err != nil {
				return err
			}
			rest = rest[n:]
		}
		return nil
	})

	if err != nil {
		t.Fatal(err)
	}

	return b.Bytes()
}

func decodeBackup(b []byte) (BackupMeta, []byte, error) {
	var got []byte
	m, err := readBackup(iotest.HalfReader(bytes.NewReader(b)), func(r io.Reader) (err error) {
		got, err = io.ReadAll(r)
		return err
	})
	return m, got, err
}

func TestBackupRoundTrip(t *testing.T) {
	for _, size := range []int{0, 1, blockSize - 1, blockSize, blockSize + 1, 1 << 20} {
		want := make([]byte, size)
		rand.New(rand.NewSource(1)).Read(want)
		m, got, err := decodeBackup(encodeBackup(t, want))
		if err != nil || m != testBackupMeta || !bytes.Equal(got, want) {
			t.Errorf("%d bytes: %+v, %d bytes, %v", size, m, len(got), err)
		}
	}
}

// All corruption is detected: flipped bits, truncation, and missing or swapped blocks.
func TestBackupCorruption(t *testing.T) {
	data := make([]byte, 2*blockSize+100)
	rand.New(rand.NewSource(2)).Read(data)
	good := encodeBackup(t, data)

	refuse := func(what string, at int, bad []byte) {
		t.Helper()
		var rot *wal.CorruptError
		if _, _, err := decodeBackup(bad); !errors.As(err, &rot) && !errors.Is(err, wal.ErrVersion) {
			t.Fatalf("%s %d: %v", what, at, err)
		}
	}

	small := encodeBackup(t, []byte("state"))
	for i := range small {
		for bit := range 8 {
			bad := slices.Clone(small)
			bad[i] ^= 1 << bit
			refuse("bit", i, bad)
		}
		refuse("end", i, small[:i])
	}

	refuse("more", 0, append(slices.Clone(small), 0))
	head := len(encodeBackup(t, nil)) - 16
	one := good[head : head+8+blockSize]
	two := good[head+8+blockSize : head+2*(8+blockSize)]
	refuse("missing", 0, slices.Concat(good[:head], two, good[head+2*(8+blockSize):]))
	refuse("swapped", 0, slices.Concat(good[:head], two, one, good[head+2*(8+blockSize):]))
	refuse("no blocks", 0, slices.Concat(good[:head], good[len(good)-16:]))

	for seed := range scale.Seeds(t, 300) {
		i := rand.New(rand.NewSource(int64(seed))).Intn(len(good))
		bad := slices.Clone(good)
		bad[i] ^= 0x10
		refuse("byte", i, bad)
	}
}

func TestBackupIOErrors(t *testing.T) {
	bad := errors.New("full")
	if err := WriteBackup(io.Discard, testBackupMeta, func(io.Writer) error { return bad }); !errors.Is(err, bad) {
		t.Error(err)
	}

	_, err := readBackup(bytes.NewReader(encodeBackup(t, []byte("x"))), func(io.Reader) error { return bad })
	if !errors.Is(err, bad) {
		t.Error(err)
	}

	_, err = readBackup(iotest.ErrReader(bad), nil)
	if !errors.Is(err, bad) {
		t.Error(err)
	}

	// Trailing data after the state is corruption.
	var rot *wal.CorruptError
	if _, err := readBackup(bytes.NewReader(encodeBackup(t, []byte("x"))), func(io.Reader) error {
		return nil
	}); !errors.As(err, &rot) {
		t.Error(err)
	}
}

// TestBackupGolden reads a version 1 backup and checks that the same bytes are written today.
func TestBackupGolden(t *testing.T) {
	const name = "testdata/v1.backup"
	b := encodeBackup(t, []byte("state"))
	want := goldentest.Format(t, name, b)

	if m, data, err := decodeBackup(want); err != nil || m != testBackupMeta || string(data) != "state" {
		t.Errorf("%+v, %q, %v", m, data, err)
	}

	next := slices.Clone(want)
	next[8]++
	if _, _, err := decodeBackup(next); !errors.Is(err, wal.ErrVersion) ||
		!strings.Contains(err.Error(), "version 2.0") {
		t.Errorf("the next version: %v", err)
	}
}

func FuzzReadBackup(f *testing.F) {
	f.Add([]byte(backupMagic))
	f.Add(encodeBackup(f, []byte("state")))
	f.Add(encodeBackup(f, make([]byte, 1000)))

	f.Fuzz(func(t *testing.T, b []byte) {
		m, data, err := decodeBackup(b)
		var rot *wal.CorruptError
		if err != nil && !errors.As(err, &rot) && !errors.Is(err, wal.ErrVersion) {
			t.Fatalf("untyped: %v", err)
		}
		if err != nil || len(b) < 12 || b[10] != 0 || b[11] != 0 {
			return
		}

		var again bytes.Buffer
		if err := WriteBackup(&again, m, func(w io.Writer) error { _, err := w.Write(data); return err }); err != nil {
			t.Fatal(err)
		}
		if m2, data2, err := decodeBackup(again.Bytes()); err != nil || m2 != m || !bytes.Equal(data2, data) {
			t.Fatalf("%+v, %v", m2, err)
		}
	})
}
