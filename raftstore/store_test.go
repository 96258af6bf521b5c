package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestOneNode(t *testing.T) {
	leak.Check(t)
	dir := t.TempDir()
	begin := time.Now()
	s := openStore(t, raftstore.Config{Name: "a", Dir: dir, BootstrapExpect: 1})

	ctx := timeoutContext(t, realTimeout)
	if err := s.WaitReady(ctx); err != nil {
		t.Fatal(err)
	}

	t.Logf("ready after %v", time.Since(begin))
	rev, err := s.Put(ctx, "k", []byte("v"))
	if err != nil || rev != 2 {
		t.Fatal(rev, err)
	}

	kv, err := s.Get(ctx, "k")
	if err != nil || string(kv.Value) != "v" || kv.Mod != 2 || kv.Create != 2 || kv.Version != 1 {
		t.Fatal(kv, err)
	}

	if _, err := s.Get(ctx, "x"); !errors.Is(err, raftstore.ErrNotFound) {
		t.Fatal(err)
	}
	if _, err := raftstore.Open(raftstore.Config{Name: "a", Dir: dir}); !errors.Is(err, raftstore.ErrDirInUse) {
		t.Fatal(err)
	}

	begin = time.Now()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}

	t.Logf("closed after %v", time.Since(begin))
	if !errors.Is(s.Err(), clusterparts.ErrClosed) {
		t.Fatal(s.Err())
	}

	if _, err := s.Get(ctx, "k"); !errors.Is(err, clusterparts.ErrClosed) {
		t.Fatal(err)
	}

	begin = time.Now()
	s = openStore(t, raftstore.Config{Name: "a", Dir: dir, BootstrapExpect: 1})

	kv, err = s.Get(ctx, "k")
	if err != nil || string(kv.Value) != "v" {
		t.Fatal(kv, err)
	}

	t.Logf("restarted after %v", time.Since(begin))
}

func TestThreeNodes(t *testing.T) {
	leak.Check(t)
	ctx := timeoutContext(t, realTimeout)
	begin := time.Now()

	var stores []*raftstore.Store
	var join []string
	for i := range 3 {
		s := openStore(t, raftstore.Config{Name: fmt.Sprint("n", i), BootstrapExpect: 3, Join: join})
		join = append(join, s.Addr().String())
		stores = append(stores, s)
	}

	for _, s := range stores {
		if err := s.WaitReady(ctx); err != nil {
			t.Fatal(err)
		}
	}

	t.Logf("ready after %v", time.Since(begin))
	for i, s := range stores {
		begin = time.Now()
		if _, err := s.Put(ctx, fmt.Sprint("k", i), []byte("v")); err != nil {
			t.Fatal(err)
		}

		t.Logf("put through %d (leads: %v) %v", i, s.Stats().Leading, time.Since(begin))
		for j, o := range stores {
			begin = time.Now()
			if _, err := o.Get(ctx, fmt.Sprint("k", i)); err != nil {
				t.Fatal(i, j, err)
			}
			t.Logf("  get through %d %v", j, time.Since(begin))
		}
	}

	begin = time.Now()
	for _, s := range stores {
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}

	t.Logf("closed after %v", time.Since(begin))
}

// After Close no goroutine of the node remains, except those of Raft's transport that are about to exit.
func TestCloseLeavesNothing(t *testing.T) {
	for range seedCount(10) {
		ctx := timeoutContext(t, realTimeout)
		before := runtime.NumGoroutine()

		var stores []*raftstore.Store
		var join []string
		for i := range 3 {
			s := openStore(t, raftstore.Config{Name: fmt.Sprint("n", i), BootstrapExpect: 3, Join: join})
			join = append(join, s.Addr().String())
			stores = append(stores, s)
		}

		for i, s := range stores {
			mustPut(t, ctx, s, fmt.Sprint("k", i), "v")
		}

		for _, s := range stores {
			if err := s.Close(); err != nil {
				t.Error(err)
			}
		}

		waitInRealTime(t, "the goroutines exit", func() bool { return runtime.NumGoroutine() <= before })
	}
}

// Close waits for no timeout.
func TestCloseIsPrompt(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		stores := raftstoretest.New(t, 3).Stores()
		for i, s := range stores {
			mustPut(t, ctx, s, fmt.Sprint("k", i), "v")
		}

		begin := time.Now()
		for _, s := range stores {
			if err := s.Close(); err != nil {
				t.Error(err)
			}
		}

		if took := time.Since(begin); took > 100*time.Millisecond {
			t.Errorf("closing three nodes took %v", took)
		}
	})
}

func TestOpenFails(t *testing.T) {
	leak.Check(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	dir := t.TempDir()
	if _, err := raftstore.Open(raftstore.Config{
		Name:   "a",
		Dir:    dir,
		Listen: l.Addr().String(),
	}); !errors.Is(err, raftstore.ErrAddrInUse) || !errors.Is(err, raftstore.ErrListen) {
		t.Errorf("a port in use: %v", err)
	}

	if _, err := raftstore.Open(raftstore.Config{
		Name:     "a",
		Dir:      dir,
		Listen:   "192.0.2.1:0",
		Insecure: true,
	}); !errors.Is(err, raftstore.ErrListen) || errors.Is(err, raftstore.ErrAddrInUse) {
		t.Errorf("an address that is not here: %v", err)
	}

	for _, cfg := range []raftstore.Config{{Name: "b", Dir: dir}, {Name: "a", Dir: dir, Cluster: "other"}} {
		_, err := raftstore.Open(cfg)
		if !errors.Is(err, raftstore.ErrForeignDir) || errors.Is(err, raftstore.ErrStorage) {
			t.Errorf("another node's directory: %v", err)
		}
	}

	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := raftstore.Open(raftstore.Config{
		Name: "a",
		Dir:  filepath.Join(file, "x"),
	}); !errors.Is(err, raftstore.ErrStorage) {
		t.Errorf("a directory that cannot be made: %v", err)
	}

	if err := os.WriteFile(filepath.Join(dir, "node"), []byte("garbage"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := raftstore.Open(raftstore.Config{Name: "a", Dir: dir}); !errors.Is(err, raftstore.ErrStorage) {
		t.Errorf("a damaged identity: %v", err)
	}

	dir = t.TempDir()
	s := openStore(t, raftstore.Config{Name: "a", Dir: dir, BootstrapExpect: 1})
	mustPut(t, timeoutContext(t, realTimeout), s, "k", "v")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}

	seg, err := filepath.Glob(filepath.Join(dir, "wal", "*.wal"))
	if err != nil || len(seg) == 0 {
		seg, _ = filepath.Glob(filepath.Join(dir, "wal", "*"))
	}

	for _, f := range seg {
		if b, err := os.ReadFile(f); err == nil && len(b) > 5000 {
			b[200] ^= 0xff
			_ = os.WriteFile(f, b, 0o600)
			break
		}
	}

	if _, err := raftstore.Open(raftstore.Config{
		Name:            "a",
		Dir:             dir,
		BootstrapExpect: 1,
	}); !errors.Is(err, raftstore.ErrStorage) {
		t.Errorf("a rotten log: %v", err)
	}
}

// Err is nil until Done is closed.
func TestErrAfterDone(t *testing.T) {
	leak.Check(t)
	s := openStore(t, raftstore.Config{Name: "a", BootstrapExpect: 1})
	mustPut(t, timeoutContext(t, realTimeout), s, "k", "v")
	closed := make(chan error)
	go func() { closed <- s.Close() }()

	for s.Err() == nil {
		runtime.Gosched()
	}

	select {
	case <-s.Done():
	default:
		t.Error("Err came before Done")
	}

	if err := <-closed; err != nil {
		t.Error(err)
	}
}

// A store that has stopped waits for nothing.
func TestStoppedWaitsForNothing(t *testing.T) {
	formed := openStore(t, raftstore.Config{Name: "a", BootstrapExpect: 1})
	alone := openStore(t, raftstore.Config{Name: "b"})
	if err := formed.WaitReady(timeoutContext(t, realTimeout)); err != nil {
		t.Fatal(err)
	}

	if alone.Stats().Waiting == "" {
		t.Error("it waits, and does not say so")
	}

	for _, s := range []*raftstore.Store{formed, alone} {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
		if w := s.Stats().Waiting; w != "" {
			t.Errorf("%s waits %s", s.Stats().Name, w)
		}
	}
}

// WaitReady reports a mismatch of cluster names.
func TestWaitReadySaysWhy(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1)
		other := c.Add(func(cfg *raftstore.Config) { cfg.Cluster = "another" })

		err := c.Node(other).WaitReady(timeoutContext(t, 10*time.Second))
		if !errors.Is(err, raftstore.ErrNoLeader) || !errors.Is(err, raftstore.ErrCluster) ||
			errors.Is(err, raftstore.ErrCertificate) {
			t.Error(err)
		}

		if n := c.Node(other).Stats().RefusedClusters; n == 0 {
			t.Error("it was not counted")
		}
	})
}

func TestEveryNodeServes(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		for i, s := range c.Stores() {
			key := fmt.Sprint("k", i)
			rev := mustPut(t, ctx, s, key, "v")
			for _, o := range c.Stores() {
				wantValue(t, ctx, o, key, "v")
				wantValue(t, ctx, o, key, "v", raftstore.MinRevision(rev))
			}
			wantValue(t, ctx, s, key, "v", raftstore.Local()) // one's own write
		}
	})
}

// Shutdown does not wait for a transfer if there is no other voter.
func TestShutdownOfTheOnlyVoter(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1)
		c.Add(func(cfg *raftstore.Config) { cfg.Learner = true })
		c.Ready()
		begin := time.Now()
		if err := c.Leader().Shutdown(ctx); err != nil || time.Since(begin) > 100*time.Millisecond {
			t.Errorf("%v after %v", err, time.Since(begin))
		}
	})
}

func TestShutdownHandsOver(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		lead, follower := c.Leader(), c.Follower()
		begin := time.Now()
		if err := lead.Shutdown(ctx); err != nil {
			t.Fatal(err)
		}

		mustPut(t, ctx, follower, "k", "v")
		if d := time.Since(begin); d > 200*time.Millisecond { // an election by silence takes 500 ms at least
			t.Errorf("no leader for %v", d)
		}

		next := c.Leader()
		to := ""
		for _, s := range c.Stores() {
			if s.Err() == nil && s != next {
				to = s.Stats().Name
			}
		}

		if err := next.TransferLeadership(ctx, to); err != nil {
			t.Fatal(err)
		}

		mustPut(t, ctx, next, "k2", "v")
		if got := c.Leader().Stats().Name; got != to {
			t.Errorf("%s leads, not %s", got, to)
		}
		if err := next.TransferLeadership(ctx, ""); !errors.Is(err, raftstore.ErrNotLeader) {
			t.Errorf("a follower cannot: %v", err)
		}
	})
}

func TestRestartAll(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		for i := range 100 {
			mustPut(t, ctx, c.Any(), fmt.Sprint("k", i), fmt.Sprint(i))
		}

		for range 3 {
			for _, n := range c.Names() {
				c.Kill(n)
			}

			for _, n := range c.Names() {
				c.Restart(n)
			}

			c.Ready()
			for i := range 100 {
				wantValue(t, ctx, c.Any(), fmt.Sprint("k", i), fmt.Sprint(i))
			}
		}
	})
}
