package disk_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand"
	"slices"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

func TestMain(m *testing.M) { leak.Main(m) }

func ok(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func create(t testing.TB, d *disk.Disk, name string) wal.File {
	t.Helper()
	ok(t, d.MkdirAll("d"))
	f, err := d.Create(name)
	ok(t, err)
	t.Cleanup(func() { f.Close() })
	return f
}

func pendingWrite(t testing.TB, f wal.File, s string, off int64) {
	t.Helper()
	_, err := f.WriteAt([]byte(s), off)
	ok(t, err)
}

func has(t testing.TB, d *disk.Disk, name, want string) {
	t.Helper()
	got, err := d.ReadFile(name)
	if err != nil || string(got) != want {
		t.Errorf("%s has %q, %v, want %q", name, got, err, want)
	}
}

func TestWhatIsDurable(t *testing.T) {
	d := disk.New()
	f := create(t, d, "d/a")
	pendingWrite(t, f, "one", 0)
	has(t, d, "d/a", "one")
	has(t, d.Kill(), "d/a", "one")
	if err := f.Sync(); !errors.Is(err, disk.ErrPowerLost) {
		t.Errorf("after Kill: %v", err)
	}

	d = disk.New()
	f = create(t, d, "d/a")
	pendingWrite(t, f, "one", 0)
	ok(t, f.Sync())
	if n := d.Crash(nil).Names(); len(n) != 0 {
		t.Errorf("the name was not synced, found %v", n)
	}

	d = disk.New()
	f = create(t, d, "d/a")
	pendingWrite(t, f, "one", 0)
	ok(t, f.Sync())
	ok(t, d.SyncDir("d"))
	pendingWrite(t, f, "two", 1)
	ok(t, f.WriteSync([]byte("E"), 6))
	has(t, d, "d/a", "otwo\x00\x00E")
	ok(t, d.Rename("d/a", "d/b"))
	d = d.Crash(nil)
	has(t, d, "d/a", "one\x00\x00\x00E")

	// A file's name and its contents become durable independently.
	f, err := d.Open("d/a")
	ok(t, err)
	defer f.Close()

	ok(t, f.Truncate(2))
	ok(t, f.Sync())
	ok(t, d.Rename("d/a", "d/b"))
	ok(t, d.SyncDir("d"))
	ok(t, d.Remove("d/b"))
	if n, err := f.ReadAt(make([]byte, 9), 1); n != 1 || !errors.Is(err, io.EOF) {
		t.Errorf("reading a removed file: %d, %v", n, err)
	}

	has(t, d.Crash(nil), "d/b", "on")
}

// TestWriteAfterWrite checks that an older unsynced write never overwrites a newer synced one.
func TestWriteAfterWrite(t *testing.T) {
	for seed := range int64(50) {
		d := disk.New()
		f := create(t, d, "d/a")
		ok(t, d.SyncDir("d"))
		pendingWrite(t, f, "xxxxxxxx", 0)
		ok(t, f.WriteSync([]byte("new"), 2))
		got, err := d.Crash(rand.New(rand.NewSource(seed))).ReadFile("d/a")
		ok(t, err)
		if string(got[2:5]) != "new" {
			t.Fatalf("%q", got)
		}
	}
}

// TestTears checks that an unsynced write can survive completely, not at all, as a prefix, or in some sectors.
func TestTears(t *testing.T) {
	seen := map[string]bool{}
	old, fresh := bytes.Repeat([]byte("."), 2000), bytes.Repeat([]byte("x"), 1500)
	for seed := range int64(200) {
		d := disk.New()
		f := create(t, d, "d/a")
		ok(t, f.WriteSync(old, 0))
		ok(t, d.SyncDir("d"))
		pendingWrite(t, f, string(fresh), 300)
		got, err := d.Crash(rand.New(rand.NewSource(seed))).ReadFile("d/a")
		ok(t, err)
		if len(got) != 2000 || !bytes.Equal(got[:300], old[:300]) || !bytes.Equal(got[1800:], old[:200]) {
			t.Fatalf("seed %d: bytes outside of the write changed", seed)
		}

		n := bytes.Count(got, []byte("x"))
		switch {
		case n == 0:
			seen["lost"] = true
		case n == 1500:
			seen["whole"] = true
		case bytes.Equal(got[300:300+n], fresh[:n]):
			seen["start"] = true
		default:
			seen["sectors"] = true
		}
	}

	if len(seen) != 4 {
		t.Errorf("only saw %v", seen)
	}
}

func TestFaults(t *testing.T) {
	d := disk.New()
	f := create(t, d, "d/a")
	ok(t, d.SyncDir("d"))

	var next disk.Fault
	var ops []string
	d.Intercept(func(op disk.Op) disk.Fault {
		ops = append(ops, op.String())
		return next
	})

	failed := func(err, want error) {
		t.Helper()
		if !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
	}

	next = disk.Fault{Err: syscall.EIO, Bytes: 2}
	n, err := f.WriteAt([]byte("short"), 0)
	failed(err, syscall.EIO)
	if n != 2 {
		t.Error(n)
	}

	has(t, d, "d/a", "sh")
	failed(f.WriteSync([]byte("SYNC"), 2), syscall.EIO)
	has(t, d, "d/a", "shSY")

	// A failed sync that marks pages clean: visible, and never durable.
	next = disk.Fault{Err: syscall.EIO, Clean: true}
	failed(f.Sync(), syscall.EIO)
	failed(f.WriteSync([]byte("gone"), 4), syscall.EIO)
	next = disk.Fault{}
	ok(t, f.Sync())
	has(t, d, "d/a", "shSYgone")
	has(t, d.Kill().Crash(nil), "d/a", "\x00\x00SY")

	d = disk.New()
	f = create(t, d, "d/a")
	d.Intercept(func(disk.Op) disk.Fault { return disk.Fault{Err: disk.ErrPowerLost} })
	failed(f.Sync(), disk.ErrPowerLost)
	d.Intercept(nil)

	for _, err := range []error{
		f.Truncate(0), d.SyncDir("d"), d.MkdirAll("e"), d.Remove("d/a"), d.Rename("d/a", "d/b"),
	} {
		failed(err, disk.ErrPowerLost)
	}

	if want := []string{"write d/a [0+5]", "writesync d/a [2+4]", "sync d/a [0+0]"}; !slices.Equal(ops[:3], want) {
		t.Errorf("%q", ops)
	}
}

func TestCapacityAndMissing(t *testing.T) {
	d := disk.New()
	f := create(t, d, "d/a")
	d.SetCapacity(10)
	pendingWrite(t, f, "0123456789", 0)
	if _, err := f.WriteAt([]byte("x"), 10); !errors.Is(err, disk.ErrFull) {
		t.Error(err)
	}

	pendingWrite(t, f, "y", 3) // overwrites existing data
	ok(t, f.Truncate(5))
	ok(t, f.WriteSync([]byte("abc"), 5))
	if d.Used() != 8 {
		t.Error(d.Used())
	}

	if size, err := f.Size(); size != 8 || err != nil {
		t.Error(size, err)
	}

	for _, err := range []error{
		d.Remove("d/x"),
		d.Rename("d/x", "d/y"),
		func() error { _, err := d.Open("d/x"); return err }(),
		func() error { _, err := d.List("x"); return err }(),
		func() error { _, err := d.Create("x/y"); return err }(),
	} {
		if !errors.Is(err, fs.ErrNotExist) {
			t.Error(err)
		}
	}

	d.WriteFile("d/b", []byte("whole"))
	names, err := d.List("d")
	if err != nil || fmt.Sprint(names) != "[a b]" {
		t.Error(names, err)
	}

	d = d.Crash(nil)
	has(t, d, "d/b", "whole")
	d.WriteFile("d/b", nil)
	if d.Used() != 0 { // the name of d/a was never synced
		t.Error(d.Used())
	}
}

func TestLock(t *testing.T) {
	d := disk.New()
	ok(t, d.MkdirAll("d"))
	l, err := d.Lock("d/LOCK")
	ok(t, err)
	if _, err := d.Lock("d/LOCK"); !errors.Is(err, wal.ErrLocked) {
		t.Error(err)
	}

	if d.OpenFiles() != 1 {
		t.Error(d.OpenFiles())
	}

	k, err := d.Kill().Lock("d/LOCK")
	ok(t, err)
	ok(t, k.Close())
	ok(t, l.Close())
	ok(t, l.Close())
	if d.OpenFiles() != 0 {
		t.Error(d.OpenFiles())
	}
}
