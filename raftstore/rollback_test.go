package raftstore_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

func copyDiskFiles(t *testing.T, d *disk.Disk) map[string][]byte {
	files := map[string][]byte{}
	for _, name := range d.Names() {
		data, err := d.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		files[name] = data
	}
	return files
}

func TestRolledBackDirectory(t *testing.T) {
	for role, pick := range map[string]func(*raftstoretest.Cluster) *raftstore.Store{
		"follower": (*raftstoretest.Cluster).Follower, "leader": (*raftstoretest.Cluster).Leader,
	} {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			var got noticeRecorder
			c := raftstoretest.New(t, 3, raftstoretest.Configure(got.attachTo))
			name := pick(c).Stats().Name
			time.Sleep(time.Second)
			older := copyDiskFiles(t, c.Disk(name))
			mustPut(t, ctx, c.Node(name), "k", "v")
			time.Sleep(time.Second)
			c.Kill(name)
			lead := c.Leader()
			c.Wipe(name)

			for file, data := range older {
				c.Disk(name).WriteFile(file, data)
			}

			c.Restart(name)
			c.Until("the former "+role+" stops", func() bool { return c.Node(name).Err() != nil })
			stopped := c.Node(name).Err()
			c.Stop(name)

			for _, err := range []error{stopped, c.TryRestart(name)} {
				if !errors.Is(err, raftstore.ErrRolledBack) || !errors.Is(err, raftstore.ErrStorage) ||
					!strings.Contains(err.Error(), "empty the directory") {
					t.Fatalf("%s: %v", role, err)
				}
			}

			if all := got.drain(); !slices.Contains(all, lead.Stats().Name+" rolled back "+name) {
				t.Errorf("%s: notices %q", role, all)
			}

			network := memnet.New(memnet.Config{})
			t.Cleanup(func() { _ = network.Close() })

			refused := raftstore.Config{
				Name:      name,
				Dir:       "data",
				FS:        c.Disk(name),
				Network:   network.Host("alone"),
				Listen:    ":7000",
				Advertise: "alone:7000",
			}

			c.Wipe(name)
			c.Restart(name)
			wantValue(t, ctx, c.Node(name), "k", "v")
			if _, err := raftstore.Recover(refused); err != nil {
				t.Fatal(err)
			}

			mustPut(t, ctx, openStore(t, refused), "k", "recovered")
		})
	}
}

// A follower is still writing a snapshot of its own when the leader's newer one arrives, and no entry follows.
func TestOverlappingSnapshotsAreNoRollback(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1)
		lead := c.Leader()
		s := addReadReplica(c)
		name := s.Stats().Name
		mustPut(t, ctx, lead, "fill", strings.Repeat("x", 20<<10))
		c.Ready()

		var writing atomic.Bool
		c.Disk(name).Intercept(func(op disk.Op) disk.Fault {
			if op.Kind == disk.Sync && strings.Contains(op.Name, "snapshots") && !writing.Swap(true) {
				time.Sleep(10 * time.Second)
			}
			return disk.Fault{}
		})

		raftstore.SnapshotEvery(s, 4<<10)
		c.Until("the follower takes a snapshot", writing.Load)
		c.Partition([]string{name})

		for _, v := range []string{"1", "2", "3"} {
			mustPut(t, ctx, lead, "k", v)
			time.Sleep(100 * time.Millisecond)
		}

		raftstore.SnapshotAndEmptyLog(t, lead)
		c.Heal()
		time.Sleep(5 * time.Second)
		if s.Stats().Restored > 0 {
			t.Error("the leader's snapshot was installed while the follower was taking an older one")
		}

		time.Sleep(7 * time.Second)
		if err, n := s.Err(), s.Stats().Restored; err != nil || n != 1 {
			t.Fatalf("after %d snapshots: %v", n, err)
		}

		wantValue(t, ctx, s, "k", "3")
	})
}
