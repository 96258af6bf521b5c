package snapshots

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"math/rand"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/internal/testing/goldentest"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

func TestMain(m *testing.M) { leak.Main(m) }

var (
	_     raft.SnapshotStore = (*Store)(nil)
	quiet                    = slog.New(slog.DiscardHandler)
)

const dir = "data/snapshots"

var servers = raft.Configuration{Servers: []raft.Server{
	{Suffrage: raft.Voter, ID: "a", Address: "10.0.0.1:7000"},
	{Suffrage: raft.Nonvoter, ID: "", Address: ""},
	{Suffrage: raft.Voter, ID: raft.ServerID(strings.Repeat("long", 2000)), Address: "b"},
}}

func open(t testing.TB, fsys wal.FS) *Store {
	t.Helper()
	s, err := Open(fsys, dir, quiet)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// save writes a snapshot in pieces of odd sizes.
func save(s *Store, index, term uint64, data []byte) error {
	k, err := s.Create(raft.SnapshotVersionMax, index, term, servers, index-1, nil)
	if err != nil {
		return err
	}

	for len(data) > 0 {
		n := min(len(data), 1+len(data)/3)
		if _, err := k.Write(data[:n]); err != nil {
			return errors.Join(err, k.Cancel())
		}
		data = data[n:]
	}

	return k.Close()
}

func load(s *Store, id string) (*raft.SnapshotMeta, []byte, error) {
	m, r, err := s.Open(id)
	if err != nil {
		return nil, nil, err
	}
	b, err := io.ReadAll(r)
	return m, b, errors.Join(err, r.Close())
}

func random(seed int64, n int) []byte {
	b := make([]byte, n)
	rand.New(rand.NewSource(seed)).Read(b)
	return b
}

func TestRoundTrip(t *testing.T) {
	for _, size := range []int{0, 1, 256<<10 - 1, 256 << 10, 256<<10 + 1, 1 << 20} {
		d := disk.New()
		want := random(1, size)
		if err := save(open(t, d), 10, 2, want); err != nil {
			t.Fatal(err)
		}

		s := open(t, d.Crash(nil))
		list, err := s.List()
		if err != nil || len(list) != 1 {
			t.Fatal(list, err)
		}

		m, got, err := load(s, list[0].ID)
		if err != nil || !bytes.Equal(got, want) {
			t.Fatalf("%d bytes: read %d, %v", size, len(got), err)
		}
		if !reflect.DeepEqual(m, list[0]) {
			t.Errorf("List says %+v, Open %+v", list[0], m)
		}

		want0 := raft.SnapshotMeta{
			Version:            1,
			ID:                 m.ID,
			Index:              10,
			Term:               2,
			Configuration:      servers,
			ConfigurationIndex: 9,
			Size:               int64(size),
		}
		if !reflect.DeepEqual(*m, want0) {
			t.Errorf("got %+v", m)
		}

		if d.OpenFiles() != 0 {
			t.Errorf("%d files left open", d.OpenFiles())
		}
	}
}

func TestKeepsTwo(t *testing.T) {
	d := disk.New()
	s := open(t, d)
	var first string
	for i := uint64(1); i <= 5; i++ {
		if err := save(s, i, 1, random(int64(i), 1000)); err != nil {
			t.Fatal(err)
		}

		if i == 1 {
			list, _ := s.List()
			first = list[0].ID

			_, r, err := s.Open(first)
			if err != nil {
				t.Fatal(err)
			}

			defer func() { // the oldest is retained while a slow follower reads it
				if got, err := io.ReadAll(r); err != nil || !bytes.Equal(got, random(1, 1000)) {
					t.Errorf("reading the oldest: %v", err)
				}
				r.Close()
				if names := d.Names(); len(names) != 2 {
					t.Errorf("left: %v", names)
				}
			}()
		}
	}

	list, err := s.List()
	if err != nil || len(list) != 3 || list[0].Index != 5 || list[1].Index != 4 || list[2].ID != first {
		t.Fatal(list, err)
	}

	// A second snapshot at the same index, as after a user's restore, is distinct and counts as newer.
	if err := save(s, 5, 1, []byte("again")); err != nil {
		t.Fatal(err)
	}

	list, _ = s.List()
	if _, got, err := load(s, list[0].ID); string(got) != "again" {
		t.Fatal(got, err)
	}
	if err := save(open(t, d), 5, 1, []byte("and again")); err != nil {
		t.Fatal(err)
	}

	list, _ = s.List()
	if _, got, err := load(s, list[0].ID); string(got) != "and again" {
		t.Fatal(got, err)
	}
}

func TestCancel(t *testing.T) {
	d := disk.New()
	s := open(t, d)

	k, err := s.Create(raft.SnapshotVersionMax, 1, 1, servers, 1, nil)
	if err != nil {
		t.Fatal(err)
	}

	if _, err := k.Write(random(1, 600<<10)); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(k.Cancel(), k.Cancel()); err != nil {
		t.Fatal(err)
	}
	if _, err := k.Write([]byte("x")); err == nil {
		t.Error("a write after Cancel succeeded")
	}

	if err := k.Close(); err == nil {
		t.Error("a Close after Cancel succeeded")
	}
	if n := d.Names(); len(n) != 0 || d.OpenFiles() != 0 {
		t.Errorf("left %v, %d open", n, d.OpenFiles())
	}
	if err := save(s, 1, 1, nil); err != nil {
		t.Fatal(err)
	}

	list, _ := s.List()
	if _, _, err := s.Open("no such"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a snapshot that is not there: %v", err)
	}

	_, r, err := s.Open(list[0].ID)
	if err != nil {
		t.Fatal(err)
	}

	r.Close()
	r.Close()
	if _, err := r.Read(make([]byte, 1)); !errors.Is(err, fs.ErrClosed) {
		t.Errorf("read after Close: %v", err)
	}
	if _, err := s.Create(0, 1, 1, servers, 1, nil); err == nil {
		t.Error("version 0 was taken")
	}
}

// TestCrash cuts the power, or fails the call, at every system call. A snapshot whose Close succeeded must exist, any
// other must be complete or absent, and the older one must remain.
func TestCrash(t *testing.T) {
	data := random(1, 9<<20) // more than one sync
	seeds := scale.N(4)      // a unit costs a fifth of a second
	step := int(max(1, 0.3/scale.Factor())) * scale.ForRace(1, 3)
	for n := 1; ; n += step {
		hit := false
		for seed := range seeds {
			d := disk.New()
			for i := uint64(1); i <= 2; i++ {
				if err := save(open(t, d), i, 1, data[:i]); err != nil {
					t.Fatal(err)
				}
			}

			ft, calls := disk.Fault{Err: disk.ErrPowerLost}, 0
			if seed == 1 {
				ft = disk.Fault{Err: syscall.EIO, Clean: true}
			}

			hit = false
			d.Intercept(func(op disk.Op) disk.Fault {
				if op.Kind.Changes() {
					calls++
					if calls == n {
						hit = true
						return ft
					}
				}
				return disk.Fault{}
			})

			var err error
			if s, oerr := Open(d, dir, quiet); oerr == nil {
				err = save(s, 3, 1, data)
			} else {
				err = oerr
			}

			if d.OpenFiles() != 0 {
				t.Fatalf("call %d: %d files left open", n, d.OpenFiles())
			}

			switch seed {
			case 0, 1:
				d = d.Crash(nil)
			case 2:
				d = d.Kill()
			default:
				d = d.Crash(rand.New(rand.NewSource(int64(n))))
			}

			s := open(t, d)
			list, lerr := s.List()
			if lerr != nil || len(list) < 2 {
				t.Fatalf("call %d, seed %d: %v, %v", n, seed, list, lerr)
			}
			if err == nil && list[0].Index != 3 {
				t.Fatalf("call %d, seed %d: an acknowledged snapshot is gone", n, seed)
			}

			if _, got, err := load(s, list[0].ID); err != nil ||
				!bytes.Equal(got, map[uint64][]byte{2: data[:2], 3: data}[list[0].Index]) {
				t.Fatalf("call %d, seed %d: %v", n, seed, err)
			}

			for _, name := range d.Names() {
				if strings.HasSuffix(name, ".tmp") {
					t.Fatalf("call %d: %s was left", n, name)
				}
			}
		}

		if !hit {
			t.Logf("%d calls", n-1)
			return
		}
	}
}

// TestCorruptSnapshot flips, swaps and truncates. The damage must be detected, without a fallback to the older
// snapshot.
func TestCorruptSnapshot(t *testing.T) {
	data := random(1, 256<<10+100)
	d := disk.New()
	for i := uint64(1); i <= 2; i++ {
		if err := save(open(t, d), i, 1, data); err != nil {
			t.Fatal(err)
		}
	}

	names := d.Names()
	good, err := d.ReadFile(names[1])
	if err != nil {
		t.Fatal(err)
	}

	older, _ := d.ReadFile(names[0])
	check := func(what string, spoilt []byte) {
		t.Helper()
		d.WriteFile(names[1], spoilt)

		ce := (*wal.CorruptError)(nil)
		s, err := Open(d, dir, quiet)
		if err == nil {
			list, lerr := s.List()
			if lerr != nil {
				t.Fatal(lerr)
			}

			if _, _, err = load(s, list[0].ID); err == nil {
				t.Fatalf("%s: read without an error", what)
			}
			if _, _, err := s.Open(list[1].ID); !errors.As(err, &ce) {
				t.Fatalf("%s: the older one was given: %v", what, err)
			}

			if !errors.As(s.Err(), &ce) {
				t.Fatalf("%s: Err is %v", what, s.Err())
			}
		}

		if !errors.As(err, &ce) && !errors.Is(err, wal.ErrVersion) {
			t.Fatalf("%s: %v", what, err)
		}
		if ce != nil && (ce.File != names[1] || ce.Offset < 0 || ce.Offset > int64(len(good))) {
			t.Fatalf("%s: %v", what, ce)
		}
		if d.OpenFiles() != 0 {
			t.Fatalf("%s: %d files left open", what, d.OpenFiles())
		}
	}

	n := scale.N(2000)
	for i := range n {
		at := i * len(good) / n
		if i < n/4 {
			at = i
		} else if i < n/2 {
			at = len(good) - 1 - (i - n/4)
		}
		spoilt := bytes.Clone(good)
		spoilt[at] ^= 1 << (i % 8)
		check(fmt.Sprintf("bit of byte %d", at), spoilt)
	}

	for _, cut := range []int{0, 1, 51, 60, 1000, len(good) - 32, len(good) - 1} {
		check(fmt.Sprintf("cut at %d", cut), good[:cut:cut])
	}

	check("longer", append(bytes.Clone(good), make([]byte, 8)...))
	check("another snapshot", older)
	d.WriteFile(names[1], good)
	if _, got, err := load(open(t, d), strings.TrimSuffix(filepath.Base(names[1]), ".snap")); err != nil ||
		!bytes.Equal(got, data) {
		t.Fatal("the sound one was not read:", err)
	}
}

// TestSnapshotAfterCorruption checks that a snapshot newer than a corrupt one can be opened: lagging peers need it.
func TestSnapshotAfterCorruption(t *testing.T) {
	d := disk.New()
	s := open(t, d)
	for i := uint64(1); i <= 2; i++ {
		if err := save(s, i, 1, random(1, 100_000)); err != nil {
			t.Fatal(err)
		}
	}

	name := d.Names()[1]
	b, _ := d.ReadFile(name)
	b[len(b)/2] ^= 1
	d.WriteFile(name, b)

	list, err := s.List()
	if err != nil {
		t.Fatal(err)
	}

	for _, m := range list {
		if _, _, err := load(s, m.ID); !errors.As(err, new(*wal.CorruptError)) {
			t.Fatalf("%s: %v", m.ID, err)
		}
	}

	if err := save(s, 3, 1, random(3, 1000)); err != nil {
		t.Fatal(err)
	}

	list, err = s.List()
	if err != nil {
		t.Fatal(err)
	}

	if _, got, err := load(s, list[0].ID); err != nil || !bytes.Equal(got, random(3, 1000)) {
		t.Fatal("the one that was made since is not given:", err)
	}
	if _, _, err := s.Open(list[1].ID); err == nil {
		t.Fatal("the rotten one is given")
	}
}

// TestGolden reads a version 1.0 snapshot and checks that the same bytes are written today.
func TestGolden(t *testing.T) {
	const file = "testdata/v1.snap"
	d := disk.New()
	conf := raft.Configuration{
		Servers: []raft.Server{
			{Suffrage: raft.Voter, ID: "a", Address: "10.0.0.1:7000"},
			{Suffrage: raft.Nonvoter, ID: "b", Address: "[::1]:2"},
		},
	}

	k, err := open(t, d).Create(raft.SnapshotVersionMax, 0x1234, 5, conf, 0x1200, nil)
	if err != nil {
		t.Fatal(err)
	}

	if _, err := k.Write([]byte("the state")); err != nil {
		t.Fatal(err)
	}
	if err := k.Close(); err != nil {
		t.Fatal(err)
	}

	got, err := d.ReadFile(d.Names()[0])
	if err != nil {
		t.Fatal(err)
	}
	want := goldentest.Format(t, file, got)

	d.WriteFile(d.Names()[0], want)
	m, state, err := load(open(t, d), k.ID())
	if err != nil || string(state) != "the state" || m.Index != 0x1234 || m.Term != 5 ||
		m.ConfigurationIndex != 0x1200 || !reflect.DeepEqual(m.Configuration, conf) {
		t.Errorf("%+v %q %v", m, state, err)
	}
}

func TestUnknownVersion(t *testing.T) {
	b, err := os.ReadFile("testdata/v1.snap")
	if err != nil {
		t.Fatal(err)
	}

	b[8] = 2
	d := disk.New()
	d.WriteFile(filepath.Join(dir, "0000000000001234-0000000000000005-00000000.snap"), b)
	if _, err := Open(d, dir, quiet); !errors.Is(err, wal.ErrVersion) || !strings.Contains(err.Error(), "version 2.0") {
		t.Error(err)
	}
}

func FuzzRead(f *testing.F) {
	golden, err := os.ReadFile("testdata/v1.snap")
	if err != nil {
		f.Fatal(err)
	}

	f.Add(golden)
	f.Add(golden[:60])
	f.Add([]byte{})

	f.Fuzz(func(t *testing.T, b []byte) {
		d := disk.New()
		if b == nil {
			b = []byte{}
		}

		d.WriteFile(filepath.Join(dir, "0000000000001234-0000000000000005-00000000.snap"), b)
		s, err := Open(d, dir, quiet)
		if err != nil {
			return
		}

		list, err := s.List()
		if err != nil {
			t.Fatal(err)
		}

		if _, got, err := load(s, list[0].ID); err == nil && int64(len(got)) != list[0].Size {
			t.Fatalf("%d bytes, the trailer says %d", len(got), list[0].Size)
		}
	})
}

// TestBlocksSwapped checks that valid blocks in the wrong order are detected.
func TestBlocksSwapped(t *testing.T) {
	const block = 8 + 256<<10
	d := disk.New()
	if err := save(open(t, d), 1, 1, random(1, 3*(block-8))); err != nil {
		t.Fatal(err)
	}

	name := d.Names()[0]
	good, err := d.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}

	first := len(good) - 32 - 3*block
	for what, order := range map[string][]int{
		"swapped":     {1, 0, 2},
		"last first":  {2, 1, 0},
		"one missing": {0, 2},
		"one twice":   {0, 1, 1, 2},
	} {
		spoilt := bytes.Clone(good[:first])
		for _, i := range order {
			spoilt = append(spoilt, good[first+i*block:first+(i+1)*block]...)
		}

		d.WriteFile(name, append(spoilt, good[len(good)-32:]...))
		s := open(t, d)

		list, err := s.List()
		if err != nil {
			t.Fatal(err)
		}

		if _, _, err := load(s, list[0].ID); !errors.As(err, new(*wal.CorruptError)) {
			t.Errorf("%s: %v", what, err)
		}
	}
}
