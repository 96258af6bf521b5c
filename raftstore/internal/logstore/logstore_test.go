package logstore

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

func TestMain(m *testing.M) { leak.Main(m) }

func openLogStore(t *testing.T, d *disk.Disk, fault func(error)) *Store {
	t.Helper()
	w, err := wal.Open(wal.Config{Dir: "wal", FS: d})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = w.Close() })
	return New(w, fault)
}

func makeEntries(from, to uint64) (out []*raft.Log) {
	for i := from; i <= to; i++ {
		out = append(out, &raft.Log{
			Index:      i,
			Term:       i / 3,
			Type:       raft.LogCommand,
			Data:       []byte{byte(i)},
			Extensions: []byte("x"),
		})
	}

	return out
}

func TestLog(t *testing.T) {
	l := openLogStore(t, disk.New(), func(err error) { t.Error(err) })
	l.startFencing(func() bool { return false })

	var got raft.Log
	if err := l.GetLog(1, &got); !errors.Is(err, raft.ErrLogNotFound) {
		t.Error(err)
	}
	if err := l.StoreLogs(makeEntries(1, 20)); err != nil {
		t.Fatal(err)
	}
	if err := l.StoreLog(makeEntries(21, 21)[0]); err != nil {
		t.Fatal(err)
	}

	err := l.GetLog(7, &got)
	if err != nil || got.Term != 2 || !bytes.Equal(got.Data, []byte{7}) || string(got.Extensions) != "x" {
		t.Errorf("%+v, %v", got, err)
	}

	bounds := func() [2]uint64 {
		a, _ := l.FirstIndex()
		b, _ := l.LastIndex()
		return [2]uint64{a, b}
	}

	for _, c := range []struct{ lo, hi, first, last uint64 }{
		{1, 5, 6, 21}, {1, 5, 6, 21}, {19, 21, 6, 18}, {30, 40, 6, 18}, {3, 7, 8, 18}, {15, 99, 8, 14},
	} {
		if err := l.DeleteRange(c.lo, c.hi); err != nil || bounds() != [2]uint64{c.first, c.last} {
			t.Errorf("deleting %d to %d: %v, %v", c.lo, c.hi, bounds(), err)
		}
	}

	if err := l.DeleteRange(9, 10); err == nil {
		t.Error("the middle was deleted")
	}
	if err := l.DeleteRange(1, 100); err != nil || bounds() != [2]uint64{} {
		t.Error(bounds(), err)
	}
	if err := l.StoreLogs(makeEntries(500, 501)); err != nil || bounds() != [2]uint64{500, 501} {
		t.Error(bounds(), err)
	}

	if !l.IsMonotonic() {
		t.Error("not monotonic")
	}
}

// A leader's commands can be read while they are being written. WaitDurable and the next write wait for them.
func TestAsyncLeaderWrite(t *testing.T) {
	for _, fault := range []error{nil, syscall.EIO} {
		d := disk.New()
		faults := make(chan error, 8)
		l := openLogStore(t, d, func(err error) { faults <- err })
		shared := true
		l.startFencing(func() bool { return shared })
		if err := l.StoreLogs([]*raft.Log{{Index: 1, Term: 1, Type: raft.LogNoop}}); err != nil {
			t.Fatal(err)
		}

		hold, held := make(chan struct{}), make(chan struct{}, 99)
		d.Intercept(func(op disk.Op) disk.Fault {
			if op.Kind == disk.WriteSync {
				held <- struct{}{}
				<-hold
				return disk.Fault{Err: fault}
			}
			return disk.Fault{}
		})

		if err := l.StoreLogs(makeEntries(2, 5)); err != nil {
			t.Fatal(err)
		}

		<-held
		var got raft.Log
		if err := l.GetLog(4, &got); err != nil || !bytes.Equal(got.Data, []byte{4}) {
			t.Errorf("%+v, %v", got, err)
		}
		if err := errors.Join(l.WaitDurable(1), l.GetLog(1, &got)); err != nil {
			t.Error(err)
		}

		ended := make(chan string, 9)
		go func() { ended <- fmt.Sprint("durable ", l.WaitDurable(2) == nil) }()
		go func() {
			defer func() { ended <- "ended" }()
			shared = false
			_ = l.StoreLogs(makeEntries(6, 6))
			ended <- "stored"
		}()

		select {
		case what := <-ended:
			t.Errorf("%s while the disk is held", what)
		case <-time.After(10 * time.Millisecond):
		}

		close(hold)
		want := []string{"durable true", "ended", "stored"}
		if fault != nil {
			want = []string{"durable false", "ended"}
			if err := <-faults; !errors.Is(err, fault) {
				t.Error(err)
			}
		}

		var all []string
		for range want {
			all = append(all, <-ended)
		}

		slices.Sort(all)
		if !slices.Equal(all, want) {
			t.Errorf("with %v: %v, want %v", fault, all, want)
		}

		l.Wait()
	}
}

func TestStable(t *testing.T) {
	d := disk.New()
	l := openLogStore(t, d, func(err error) { t.Error(err) })
	if _, err := l.Get([]byte("k")); err == nil || err.Error() != "not found" { // Raft knows it by its text
		t.Error(err)
	}
	if _, err := l.GetUint64([]byte("n")); err == nil || err.Error() != "not found" {
		t.Error(err)
	}

	if err := errors.Join(l.Set([]byte("k"), []byte("v")), l.SetUint64([]byte("n"), 77)); err != nil {
		t.Fatal(err)
	}

	v, err := l.Get([]byte("k"))
	n, nerr := l.GetUint64([]byte("n"))
	if string(v) != "v" || n != 77 || err != nil || nerr != nil {
		t.Error(v, n, err, nerr)
	}

	writes := 0
	d.Intercept(func(op disk.Op) disk.Fault {
		if op.Kind.Changes() {
			writes++
		}
		return disk.Fault{}
	})

	if err := l.SetUint64([]byte("n"), 77); err != nil || writes > 0 {
		t.Errorf("the same value was written %d times, %v", writes, err)
	}
}

// Before Attach an error is returned. Afterwards it is reported and ends the goroutine, whose deferred calls run.
func TestFault(t *testing.T) {
	for name, f := range map[string]func(*Store) error{
		"store": func(l *Store) error { return l.StoreLogs(makeEntries(1, 2)) },
		"set":   func(l *Store) error { return l.SetUint64([]byte("CurrentTerm"), 3) },
	} {
		for _, live := range []bool{false, true} {
			d := disk.New()
			var faults []error
			l := openLogStore(t, d, func(err error) { faults = append(faults, err) })

			d.Intercept(func(op disk.Op) disk.Fault {
				if op.Kind.Changes() {
					return disk.Fault{Err: syscall.EIO}
				}
				return disk.Fault{}
			})

			if live {
				l.startFencing(func() bool { return false })
			}

			returned, deferred := false, make(chan struct{})
			go func() {
				defer close(deferred)
				err := f(l)
				returned = true
				if !errors.Is(err, syscall.EIO) {
					t.Error(err)
				}
			}()

			<-deferred
			if returned == live || live && (len(faults) != 1 || !errors.Is(faults[0], syscall.EIO)) ||
				!live && len(faults) > 0 {
				t.Errorf("%s, live %v: returned %v, faults %v", name, live, returned, faults)
			}
		}
	}

	// DeleteRange reports the error and returns it, because a caller waits for its goroutine.
	d := disk.New()
	var faults []error

	l := openLogStore(t, d, func(err error) { faults = append(faults, err) })
	if err := l.StoreLogs(makeEntries(1, 9)); err != nil {
		t.Fatal(err)
	}

	l.startFencing(func() bool { return false })
	d.Intercept(func(disk.Op) disk.Fault { return disk.Fault{Err: syscall.EIO} })
	if err := l.DeleteRange(1, 5); !errors.Is(err, syscall.EIO) || len(faults) != 1 {
		t.Error(err, faults)
	}
}

func TestSkipCommands(t *testing.T) {
	l, entries := openLogStore(t, disk.New(), nil), makeEntries(5, 8)
	entries[1].Type = raft.LogConfiguration
	if err := l.StoreLogs(entries); err != nil {
		t.Fatal(err)
	}

	for skip, want := range map[bool][]byte{true: {6, 8}, false: {5, 6, 7, 8}} {
		l.SkipCommands(skip)
		var got raft.Log
		var read []byte
		for _, e := range entries {
			if err := l.GetLog(e.Index, &got); err != nil || got.Index != e.Index || got.Type != e.Type {
				t.Fatalf("entry %d: %+v, %v", e.Index, got, err)
			}
			read = append(read, got.Data...)
		}

		if err := l.GetLog(4, &got); !bytes.Equal(read, want) || !errors.Is(err, raft.ErrLogNotFound) {
			t.Errorf("skip %v: read %v, and before the log %v", skip, read, err)
		}
	}
}
