package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// A node whose directory is deleted, moved or replaced stops within seconds, because its writes and votes are no longer
// durable.
func TestDirectoryGone(t *testing.T) {
	need.RemovalOfOpenFiles(t)

	for name, harm := range map[string]func(t *testing.T, dir string) error{
		"deleted":     func(_ *testing.T, dir string) error { return os.RemoveAll(dir) },
		"moved":       func(_ *testing.T, dir string) error { return os.Rename(dir, dir+".old") },
		"log deleted": func(_ *testing.T, dir string) error { return os.RemoveAll(filepath.Join(dir, "wal")) },
		"replaced": func(t *testing.T, dir string) error {
			err := os.Rename(dir, dir+".old")
			openOnRealDisk(t, dir)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, ctx context.Context) {
				dir := filepath.Join(t.TempDir(), "a")
				s := openOnRealDisk(t, dir)
				mustPut(t, ctx, s, "k", "v")
				time.Sleep(2 * time.Second) // until the identity file is updated, which would fail with another error
				if err := harm(t, dir); err != nil {
					t.Fatal(err)
				}

				select {
				case <-s.Done():
				case <-time.After(20 * time.Second):
					t.Fatal("it goes on without a directory")
				}

				err := s.Err()
				if !errors.Is(err, raftstore.ErrStorage) || !strings.Contains(err.Error(), "while in use") {
					t.Error(err)
				}
			})
		})
	}
}

// openOnRealDisk opens a single node in dir, on an in-memory network.
func openOnRealDisk(t *testing.T, dir string) *raftstore.Store {
	t.Helper()
	network := memnet.New(memnet.Config{})
	t.Cleanup(func() { network.Close() })

	host := network.Host("a")
	return openStore(t, raftstore.Config{
		Name:            "a",
		Dir:             dir,
		BootstrapExpect: 1,
		Network:         host,
		Listen:          host.Addr().String() + ":7000",
	})
}

// An identity file from a later version is refused, and the error has its number.
func TestUnknownIdentityVersion(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "node"), []byte("CPNODE\n\x4da later format"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := raftstore.Open(raftstore.Config{Name: "a", Dir: dir})
	if !errors.Is(err, raftstore.ErrVersion) || !strings.HasSuffix(err.Error(), ": 77") {
		t.Error(err)
	}
}

// A damaged snapshot is reported as a CorruptError, although Raft only reports that it could not start.
func TestCorruptSnapshot(t *testing.T) {
	scale.Gate(t)

	leak.Check(t)
	dir := t.TempDir()
	s := openStore(t, raftstore.Config{Name: "a", Dir: dir, BootstrapExpect: 1})
	raftstore.SnapshotEvery(s, 1)

	ctx := timeoutContext(t, realTimeout)
	for i := 0; s.Stats().Snapshots == 0; i++ {
		mustPut(t, ctx, s, fmt.Sprint(i%10), strings.Repeat("v", 10000))
		time.Sleep(20 * time.Millisecond)
	}

	if err := s.Close(); err != nil {
		t.Fatal(err)
	}

	files, _ := filepath.Glob(filepath.Join(dir, "snapshots", "*.snap"))
	if len(files) == 0 {
		t.Fatal("no snapshot")
	}

	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		b[len(b)/2] ^= 1
		if err := os.WriteFile(f, b, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	var rot *wal.CorruptError
	_, err := raftstore.Open(raftstore.Config{Name: "a", Dir: dir})
	if !errors.Is(err, raftstore.ErrStorage) || !errors.As(err, &rot) {
		t.Error(err)
	}
}

// A node crashed after it received a snapshot and before it cleared its log. The stale log is dropped at restart,
// because nothing could be appended to it.
func TestLogOlderThanSnapshot(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3, raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.SnapshotBytes = 4 << 10
		}))

		victim := c.Follower()
		name := victim.Stats().Name

		n := 0
		for ; victim.Stats().Snapshots < 2; n++ {
			mustPut(t, ctx, c.Leader(), fmt.Sprint("k", n), "v")
			time.Sleep(10 * time.Millisecond)
		}

		c.Stop(name)
		w, err := wal.Open(wal.Config{Dir: "data/wal", FS: c.Disk(name)})
		if err != nil {
			t.Fatal(err)
		}

		if err := w.TruncateBack(w.First()); err != nil {
			t.Fatal(err)
		}
		if err := w.Close(); err != nil {
			t.Fatal(err)
		}

		for range 2 {
			c.Restart(name)
			c.Ready()
			mustPut(t, ctx, c.Leader(), fmt.Sprint("k", n), "v")
			n++

			for i := range n {
				wantValue(t, ctx, c.Node(name), fmt.Sprint("k", i), "v")
			}

			if err := c.Node(name).Err(); err != nil {
				t.Fatal(err)
			}

			c.Stop(name)
		}
	})
}

// Only the log is lost: the node would forget what it promised under the same ID, so it refuses to start.
func TestLostLog(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		mustPut(t, ctx, c.Any(), "k", "v")
		time.Sleep(5 * time.Second)
		name := c.Follower().Stats().Name
		c.Stop(name)

		for _, f := range c.Disk(name).Names() {
			if f != filepath.Join("data", "node") {
				c.Disk(name).WriteFile(f, nil)
			}
		}

		if err := c.TryRestart(name); !errors.Is(err, raftstore.ErrStorage) {
			t.Errorf("it starts without its log: %v", err)
		}
	})
}

func TestEmptyNameIsTheNameInTheDirectory(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1)
		mustPut(t, ctx, c.Any(), "k", "v")
		c.Stop("n0")

		cfg := dirOf(c, "n0")
		cfg.Name, cfg.Network = "", c.Network("n0")
		s := openStore(t, cfg)
		wantValue(t, ctx, s, "k", "v")
		if got := s.Stats().Name; got != "n0" {
			t.Errorf("the node's name is %q", got)
		}

		cfg.Dir = "new"
		if _, err := raftstore.Open(cfg); fmt.Sprint(fieldErrorPaths(err)) != "[Name]" {
			t.Errorf("a new directory without a name: %v", err)
		}
	})
}
