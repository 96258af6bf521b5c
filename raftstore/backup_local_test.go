package raftstore_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// The last write is acknowledged with the survivor's vote, but the survivor never learns that it is committed.
func TestBackupLocalHasTheWholeLog(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		t.Run(fmt.Sprint("restarts=", restarts), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, ctx context.Context) {
				c := raftstoretest.New(t, 3)
				leader, survivor := c.Leader().Stats().Name, c.Follower().Stats().Name
				third := slices.DeleteFunc(c.Names(), func(n string) bool { return n == leader || n == survivor })[0]

				mustPut(t, ctx, c.Node(survivor), "in the snapshot", "v", raftstore.TTL(time.Hour))
				raftstore.SnapshotAndEmptyLog(t, c.Node(survivor))
				c.Crash(third)
				c.Delay(survivor, leader, 100*time.Millisecond)
				time.Sleep(time.Second)

				// The link fails while the survivor's response is on its way.
				go func(s *raftstore.Store) {
					for !raftstore.HasUnappliedCommands(s) && ctx.Err() == nil {
						time.Sleep(10 * time.Millisecond)
					}
					c.Cut(leader, survivor)
				}(c.Node(survivor))

				acknowledged := mustPut(t, ctx, c.Node(leader), "last", "v")
				c.Crash(leader)
				if restarts {
					c.Crash(survivor)
					c.Restart(survivor)
				}

				s := c.Node(survivor)
				time.Sleep(10 * time.Second)
				if s.Revision() >= acknowledged {
					t.Fatal("the survivor has applied the last write")
				}

				_, err := s.Backup(timeoutContext(t, time.Second), io.Discard)
				if !errors.Is(err, raftstore.ErrNoLeader) {
					t.Errorf("Backup without a quorum: %v", err)
				}

				var backup bytes.Buffer
				info, err := s.BackupLocal(ctx, &backup)
				if err != nil || !info.Local || info.Revision != acknowledged || info.Node != survivor {
					t.Fatalf("BackupLocal = %+v, %v; want revision %d", info, err, acknowledged)
				}
				if s.Revision() >= acknowledged {
					t.Error("the backup has changed the replica")
				}

				c.Stop(survivor)
				c.Wipe(survivor)
				if got, err := raftstore.Restore(dirOf(c, survivor), &backup); err != nil || got != info {
					t.Fatalf("Restore = %+v, %v; want %+v", got, err, info)
				}

				c.Restart(survivor)
				wantValue(t, ctx, c.Node(survivor), "in the snapshot", "v")
				wantValue(t, ctx, c.Node(survivor), "last", "v")
			})
		})
	}
}

func TestBackupLocalRejectsAnEmptyReplica(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		mustPut(t, ctx, c.Any(), "k", "v")
		c.Crash("n1")
		c.Crash("n2")
		c.Wipe("n1")
		c.Restart("n1")

		// First it has no cluster, and then only the cluster's ID.
		for range 2 {
			var backup bytes.Buffer
			_, err := c.Node("n1").BackupLocal(ctx, &backup)
			if !errors.Is(err, raftstore.ErrNoStore) || backup.Len() > 0 {
				t.Errorf("BackupLocal has written %d bytes: %v", backup.Len(), err)
			}
			time.Sleep(10 * time.Second)
		}
	})
}

func TestBackupLocalDuringWritesAndSnapshots(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		leader, s := c.Leader(), c.Follower()
		raftstore.SnapshotEvery(s, 1)
		c.Delay(leader.Stats().Name, s.Stats().Name, 20*time.Millisecond)
		mustPut(t, ctx, s, "first", "v")

		for i := range 50 {
			mustPut(t, ctx, leader, fmt.Sprint("k", i), "v")
			time.Sleep(20 * time.Millisecond)

			var backup bytes.Buffer
			applied := s.Revision()
			info, err := s.BackupLocal(ctx, &backup)
			if err != nil || info.Revision < applied || info.Keys != int(info.Revision)-1 {
				t.Fatalf("BackupLocal at revision %d = %+v, %v", applied, info, err)
			}
			if got, err := raftstore.VerifyBackup(&backup); err != nil || got != info {
				t.Fatalf("VerifyBackup = %+v, %v; want %+v", got, err, info)
			}
		}

		if info, err := s.Backup(ctx, io.Discard); err != nil || info.Local {
			t.Errorf("Backup = %+v, %v", info, err)
		}

		c.Stop(s.Stats().Name)
		if _, err := s.BackupLocal(ctx, io.Discard); !errors.Is(err, s.Err()) {
			t.Errorf("BackupLocal after Close: %v", err)
		}
	})
}
