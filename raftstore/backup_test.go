package raftstore_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// allKeyValues reads all keys at a revision.
func allKeyValues(t *testing.T, ctx context.Context, s *raftstore.Store, at raftstore.Revision) (out []raftstore.KV) {
	t.Helper()
	for kv, err := range s.Range(ctx, raftstore.Range{}, raftstore.AtRevision(at)) {
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, kv)
	}
	return out
}

// A backup taken during writes has one revision and its history. The restored cluster has a new ID, accepts new nodes,
// and gives leases their full TTL.
func TestBackupRestore(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		s := c.Follower()
		for i := range 100 {
			mustPut(t, ctx, s, fmt.Sprint("k", i%30), fmt.Sprint(i))
		}

		if _, err := s.GrantLease(ctx, 77, time.Minute); err != nil {
			t.Fatal(err)
		}

		mustPut(t, ctx, s, "leased", "v", raftstore.OnLease(77))
		s.Delete(ctx, "k3")
		var b bytes.Buffer
		writing := c.Leader()

		stop := make(chan struct{})
		done := make(chan struct{})
		go func() {
			defer close(done)
			for i := 0; ; i++ {
				select {
				case <-stop:
					return
				default:
					writing.Put(ctx, fmt.Sprint("k", i%30), []byte("later"))
				}
			}
		}()

		before := s.Revision()
		info, err := s.Backup(ctx, &b, raftstore.KeepHistory())
		close(stop)
		<-done
		if err != nil || info.Revision < before || info.Node != s.Stats().Name || info.ID != s.Stats().Cluster ||
			info.Keys != 30 || time.Since(info.Time) > time.Minute {
			t.Fatalf("%+v, %v", info, err)
		}

		want := allKeyValues(t, ctx, s, info.Revision)
		old := allKeyValues(t, ctx, s, 50)
		if got, err := raftstore.VerifyBackup(bytes.NewReader(b.Bytes())); err != nil || !reflect.DeepEqual(got, info) {
			t.Errorf("verified: %+v, %v", got, err)
		}

		for _, n := range c.Names() {
			c.Stop(n)
			c.Wipe(n)
		}

		cfg := dirOf(c, "n1")
		keep := raftstore.RestoreOptions{KeepRevisions: true}
		got, err := raftstore.RestoreWith(cfg, bytes.NewReader(b.Bytes()), keep)
		if err != nil || !reflect.DeepEqual(got, info) {
			t.Fatalf("restored: %+v, %v", got, err)
		}
		if _, err := raftstore.Restore(cfg, bytes.NewReader(b.Bytes())); !slices.Equal(fieldErrorPaths(err),
			[]string{"Dir"}) {
			t.Errorf("restoring on top of a store: %v", err)
		}

		for _, n := range []string{"n1", "n0", "n2"} {
			c.Restart(n)
		}

		c.Ready()
		c.Until("the others vote", func() bool { return c.Node("n1").Stats().Voters == 3 })
		for _, s := range c.Stores() {
			st := s.Stats()
			if st.Cluster == info.ID || st.Cluster == "" {
				t.Errorf("%s is in cluster %s", st.Name, st.Cluster)
			}

			if got := allKeyValues(t, ctx, s, info.Revision); !reflect.DeepEqual(got, want) {
				t.Errorf("%s has\n%v, want\n%v", st.Name, got, want)
			}
			if got := allKeyValues(t, ctx, s, 50); !reflect.DeepEqual(got, old) {
				t.Errorf("%s has another history", st.Name)
			}
		}

		if rev := mustPut(t, ctx, c.Node("n0"), "new", "v"); rev != info.Revision+1 {
			t.Errorf("the next revision is %d", rev)
		}

		left, err := c.Any().TimeToLive(ctx, 77)
		if err != nil || left.TTL != time.Minute || left.Left < 30*time.Second {
			t.Errorf("the lease: %+v, %v", left, err)
		}

		time.Sleep(fullOrQuick(3*time.Minute, 61*time.Second)) // nobody keeps it alive
		if _, err := c.Any().Get(ctx, "leased"); !errors.Is(err, raftstore.ErrNotFound) {
			t.Errorf("a leased key: %v", err)
		}
	})
}

// A backup that is damaged, cut off, or of a later version is refused before the directory is touched.
func TestRestoreRefuses(t *testing.T) {
	var good bytes.Buffer
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		for i := range 20 {
			mustPut(t, ctx, s, fmt.Sprint("k", i), "v")
		}

		if _, err := s.Backup(ctx, &good); err != nil {
			t.Fatal(err)
		}

		full := errors.New("full")
		if _, err := s.Backup(ctx, failingWriter{full}); !errors.Is(err, full) {
			t.Errorf("to a full disk: %v", err)
		}

		gone, cancel := context.WithCancel(ctx)
		cancel()
		if _, err := s.Backup(gone, io.Discard); !errors.Is(err, context.Canceled) {
			t.Errorf("cancelled: %v", err)
		}
	})

	b := good.Bytes()
	for i := 0; i < len(b); i += fullOrQuick(7, 37) {
		for what, bad := range map[string][]byte{
			"damaged": append(append(slices.Clone(b[:i]), b[i]^0x20), b[i+1:]...), "cut off": b[:i],
		} {
			d := disk.New()
			_, err := raftstore.Restore(raftstore.Config{Name: "n", Dir: "data", FS: d}, bytes.NewReader(bad))
			if !errors.As(err, new(*wal.CorruptError)) && !errors.Is(err, raftstore.ErrVersion) || len(d.Names()) > 0 {
				t.Fatalf("%s at %d: %v, and made %q", what, i, err, d.Names())
			}
		}
	}

	later := slices.Clone(b)
	later[8]++
	if _, err := raftstore.VerifyBackup(bytes.NewReader(later)); !errors.Is(err, raftstore.ErrVersion) {
		t.Errorf("a later version: %v", err)
	}

	_, err := raftstore.Restore(raftstore.Config{}, bytes.NewReader(b))
	if got := fieldErrorPaths(err); !slices.Equal(got, []string{"Name", "Dir"}) {
		t.Errorf("refused %q", got)
	}

	// An interrupted restore never opens as a partial store.
	for n := fullOrQuick(0, firstSeed(t)%4); ; n += fullOrQuick(1, 4) {
		d := disk.New()
		left := n
		stopped := errors.New("stopped")
		d.Intercept(func(op disk.Op) disk.Fault {
			if !op.Kind.Changes() {
				return disk.Fault{}
			}
			left--
			if left < 0 {
				return disk.Fault{Err: stopped}
			}
			return disk.Fault{}
		})

		cfg := raftstore.Config{Name: "n", Dir: "data", FS: d}
		_, err := raftstore.Restore(cfg, bytes.NewReader(b))
		if err == nil {
			if n < 5 {
				t.Errorf("it took only %d writes", n)
			}
			break
		}

		if !errors.Is(err, stopped) {
			t.Fatalf("after %d writes: %v", n, err)
		}

		cfg.FS = d.Crash(nil)
		if s, err := raftstore.Open(cfg); err == nil {
			// The restore had either not begun or already finished.
			st := s.Stats()
			if (st.Peers != 0 || st.Cluster != "" || st.Keys != 0) && (st.Voters != 1 || st.Keys != 20) {
				t.Errorf("after %d writes a store opens: %+v", n, st)
			}
			s.Close()
		}
	}
}

type failingWriter struct{ err error }

func (f failingWriter) Write([]byte) (int, error) { return 0, f.err }
