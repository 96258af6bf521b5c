package raftstoretest_test

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestMain(m *testing.M) { leak.Main(m) }

func get(s *raftstore.Store, d time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	_, err := s.Get(ctx, "k")
	return err
}

// Each fault and each repair takes effect, in real and in virtual time.
func TestCluster(t *testing.T) {
	t.Run("virtual", func(t *testing.T) { synctest.Test(t, func(t *testing.T) { injectEveryFault(t) }) })
	t.Run("virtual, real disks", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { injectEveryFault(t, raftstoretest.OnDisk()) })
	})
	if !testing.Short() {
		t.Run("real", func(t *testing.T) { t.Parallel(); injectEveryFault(t) })
		t.Run("real, real disks", func(t *testing.T) { t.Parallel(); injectEveryFault(t, raftstoretest.OnDisk()) })
	}
}

func injectEveryFault(t *testing.T, opts ...raftstoretest.Option) {
	// With short timeouts, a busy disk would never finish a vote.
	c := raftstoretest.New(t, 3, append(opts, raftstoretest.Seed(7))...)
	ctx := context.Background()
	if _, err := c.Any().Put(ctx, "k", nil); err != nil {
		t.Fatal(err)
	}

	name := c.Follower().Stats().Name
	var rest []string
	for _, n := range c.Names() {
		if n != name {
			rest = append(rest, n)
		}
	}

	broken := func(what string) {
		t.Helper()
		if err := get(c.Node(name), 500*time.Millisecond); !errors.Is(err, raftstore.ErrNoLeader) {
			t.Errorf("%s: %v", what, err)
		}
	}

	repaired := func(what string) {
		t.Helper()
		if err := get(c.Node(name), raftstoretest.Patience); err != nil {
			t.Errorf("after %s: %v", what, err)
		}
	}

	c.Partition([]string{name}, rest)
	broken("a partition")
	c.Heal()
	repaired("a partition")

	for _, n := range rest {
		c.Cut(name, n)
	}

	broken("a cut")
	c.Heal()
	repaired("a cut")

	for _, n := range rest {
		c.Delay(n, name, time.Second)
	}

	broken("a delay")
	c.Heal()
	repaired("a delay")
	c.Pause(name)
	broken("a pause")
	c.Resume(name)
	repaired("a pause")

	for what, end := range map[string]func(string){"a crash": c.Crash, "a kill": c.Kill, "a stop": c.Stop} {
		end(name)
		if c.Node(name) != nil || len(c.Stores()) != 2 {
			t.Errorf("%s leaves it up", what)
		}
		c.Restart(name)
		repaired(what)
	}

	c.SlowDisk(name, 20*time.Millisecond)
	begin := time.Now()
	if _, err := c.Node(name).Put(ctx, "k", nil); err != nil || time.Since(begin) < 20*time.Millisecond {
		t.Errorf("a slow disk: %v after %v", err, time.Since(begin)) // a write returns only once the node has stored it
	}

	c.SlowDisk(name, 0)
	c.FailDisk(name, syscall.EIO)
	if _, err := c.Node(rest[0]).Put(ctx, "k", nil); err != nil { // the failing node may have become the leader
		t.Fatal(err)
	}

	<-c.Node(name).Done()
	c.FailDisk(name, nil)
	c.Stop(name)
	c.Wipe(name)
	if d := c.Disk(name); d != nil && d.Used() != 0 {
		t.Error("a wiped disk")
	}

	c.Move(name)
	c.Restart(name)
	repaired("all that")
	if n := c.Add(nil); n != "n3" {
		t.Error(n)
	}

	c.Ready()
	n := 0
	for ev, err := range c.Peers()(ctx) {
		if err != nil || ev.Key == "" {
			break
		}
		n++
	}

	if n != 4 {
		t.Error(fmt.Sprint(n, " peers"))
	}
}
