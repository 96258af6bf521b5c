package raftstore_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// restoreOnlyNode replaces the store of a cluster of one.
func restoreOnlyNode(
	t *testing.T, c *raftstoretest.Cluster, backup []byte, o raftstore.RestoreOptions,
) *raftstore.Store {
	t.Helper()
	c.Stop("n0")
	c.Wipe("n0")
	wantError(t, "Restore", onlyError(raftstore.RestoreWith(dirOf(c, "n0"), bytes.NewReader(backup), o)), nil)
	c.Restart("n0")
	return c.Leader()
}

func TestRestoresInAnyOrderRepeatNoToken(t *testing.T) {
	// The last two revisions are ahead of the clock.
	for _, first := range []raftstore.Revision{1, 1 << 50, 1 << 62} {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 1)
			s := c.Leader()
			wantError(t, "AdvanceRevision", s.AdvanceRevision(ctx, first), nil)

			var backups [][]byte
			var last raftstore.Revision
			for _, restored := range []int{0, 0, 2, 1, 0, 4, 0} {
				var backup bytes.Buffer
				wantError(t, "Backup", onlyError(s.Backup(ctx, &backup)), nil)
				backups = append(backups, backup.Bytes())

				held, err := s.Lock(ctx, "lock")
				wantError(t, "Lock", err, nil)
				if held.Token() <= last {
					t.Fatalf("from revision %d on: the token %d follows revision %d", first, held.Token(), last)
				}
				wantError(t, "Release", held.Release(ctx), nil)
				last = s.Revision()

				time.Sleep(time.Millisecond)
				s = restoreOnlyNode(t, c, backups[restored], raftstore.RestoreOptions{})
				_, err = firstBatch(s.History(ctx, raftstore.Range{}, last+1))
				if !errors.As(err, new(*raftstore.CompactedError)) {
					t.Fatalf("from revision %d on: resuming gives %v", first, err)
				}
			}
		})
	}
}

func TestBackupHasOnlyLiveKeys(t *testing.T) {
	for _, form := range []string{"Backup", "BackupLocal", "BackupDir"} {
		for _, opts := range [][]raftstore.BackupOption{nil, {raftstore.KeepHistory()}} {
			t.Run(fmt.Sprint(form, opts), func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, ctx context.Context) { testBackupContents(t, ctx, form, opts) })
			})
		}
	}
}

func testBackupContents(t *testing.T, ctx context.Context, form string, opts []raftstore.BackupOption) {
	c := raftstoretest.New(t, 1)
	s := c.Leader()
	wantError(t, "GrantLease", onlyError(s.GrantLease(ctx, 7, time.Hour)), nil)
	mustPut(t, ctx, s, "leased", "old, overwritten")
	mustPut(t, ctx, s, "leased", "v", raftstore.OnLease(7))
	mustPut(t, ctx, s, "lasting", "v", raftstore.TTL(time.Hour))
	live := allKeyValues(t, ctx, s, s.Revision())

	mustPut(t, ctx, s, "due", "old, due", raftstore.TTL(time.Second))
	before := mustPut(t, ctx, s, "deleted", "old, deleted")
	wantError(t, "Delete", onlyError(s.Delete(ctx, "deleted")), nil)

	backUp := map[string]func(context.Context, io.Writer, ...raftstore.BackupOption) (raftstore.BackupInfo, error){
		"Backup":      s.Backup,
		"BackupLocal": s.BackupLocal,
		"BackupDir": func(_ context.Context, w io.Writer, o ...raftstore.BackupOption) (raftstore.BackupInfo, error) {
			return raftstore.BackupDir(dirOf(c, "n0"), w, o...)
		},
	}[form]

	// The key becomes due, and is not deleted yet.
	if form == "BackupDir" {
		c.Stop("n0")
	} else {
		c.SlowDisk("n0", 200*time.Millisecond)
	}
	time.Sleep(1050 * time.Millisecond)

	var backup bytes.Buffer
	info, err := backUp(ctx, &backup, opts...)
	wantError(t, form, err, nil)

	wantOld, wantKeys := 0, 2
	if len(opts) > 0 {
		wantOld, wantKeys = 3, 3
	} else if form == "BackupDir" { // no quorum has confirmed that the key is due
		wantOld, wantKeys = 1, 3
	}
	if old := bytes.Count(backup.Bytes(), []byte("old, ")); old != wantOld || info.Keys != wantKeys {
		t.Errorf("the backup has %d old values and %d keys", old, info.Keys)
	}

	if form == "BackupDir" {
		c.Restart("n0")
	}
	c.SlowDisk("n0", 0)
	wantError(t, "reading the history", onlyError(c.Leader().Get(ctx, "deleted", raftstore.AtRevision(before))), nil)
	if len(opts) > 0 {
		return
	}

	s = restoreOnlyNode(t, c, backup.Bytes(), raftstore.RestoreOptions{KeepRevisions: true})
	wantError(t, "reading the due key", onlyError(s.Get(ctx, "due")), raftstore.ErrNotFound)
	if got := allKeyValues(t, ctx, s, s.Revision()); !reflect.DeepEqual(got, live) {
		t.Errorf("the restored store has %v, want %v", got, live)
	}
	wantError(t, "TimeToLive", onlyError(s.TimeToLive(ctx, 7)), nil)

	_, err = firstBatch(s.History(ctx, raftstore.Range{}, before))
	if !errors.As(err, new(*raftstore.CompactedError)) {
		t.Errorf("History from before the backup: %v", err)
	}
	batch, err := firstBatch(s.History(ctx, raftstore.Range{}, info.Revision))
	if !strings.Contains(batch, "deleted") {
		t.Errorf("History from the backup's revision: %+v, %v", batch, err)
	}
}

func TestFastClockDropsNoKeyFromABackup(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		s := c.Follower()
		mustPut(t, ctx, s, "k", "v", raftstore.TTL(time.Hour))
		c.SkewClock(s.Stats().Name, 8*time.Hour)

		if info, err := s.BackupLocal(ctx, io.Discard); err != nil || info.Keys != 1 {
			t.Errorf("BackupLocal: %+v, %v", info, err)
		}
		if info, err := s.Backup(ctx, io.Discard); err != nil || info.Keys != 1 {
			t.Errorf("Backup: %+v, %v", info, err)
		}
	})
}

func TestFastClockDropsNoKeyWithoutAQuorum(t *testing.T) {
	type tool = func(context.Context, *raftstoretest.Cluster, raftstore.Config, *bytes.Buffer) error
	backUpDir := func(_ context.Context, _ *raftstoretest.Cluster, cfg raftstore.Config, b *bytes.Buffer) error {
		return onlyError(raftstore.BackupDir(cfg, b))
	}

	for name, backUp := range map[string]tool{
		"BackupDir": backUpDir,
		"Recover": func(ctx context.Context, c *raftstoretest.Cluster, cfg raftstore.Config, b *bytes.Buffer) error {
			return errors.Join(onlyError(raftstore.Recover(cfg)), backUpDir(ctx, c, cfg, b))
		},
		"BackupLocal": func(ctx context.Context, c *raftstoretest.Cluster, _ raftstore.Config, b *bytes.Buffer) error {
			c.SkewClock("n1", 8*time.Hour)
			c.Restart("n1")
			defer c.Kill("n1")
			return onlyError(c.Node("n1").BackupLocal(ctx, b))
		},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, ctx context.Context) {
				c := raftstoretest.New(t, 3)
				mustPut(t, ctx, c.Node("n1"), "k", "v", raftstore.TTL(time.Hour))
				time.Sleep(time.Second)
				for _, name := range c.Names() {
					c.Kill(name)
				}

				ahead := dirOf(c, "n1")
				ahead.Now = func() time.Time { return time.Now().Add(8 * time.Hour) }
				var backup bytes.Buffer
				wantError(t, name, backUp(ctx, c, ahead, &backup), nil)

				c.Wipe("n1")
				ahead.FS = dirOf(c, "n1").FS
				wantError(t, "Restore", onlyError(raftstore.Restore(ahead, &backup)), nil)
				c.SkewClock("n1", 0)
				c.Restart("n1")
				wantValue(t, ctx, c.Node("n1"), "k", "v")
			})
		})
	}
}

func TestClientsBackupHasTheHistoryOnlyOnRequest(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1)
		mustPut(t, ctx, c.Leader(), "k", "overwritten")
		mustPut(t, ctx, c.Leader(), "k", "v")

		remote := clientOf(t, c, "n0")
		for _, opts := range [][]raftstore.BackupOption{nil, {raftstore.KeepHistory()}} {
			var backups bytes.Buffer
			wantError(t, "Backup", onlyError(remote.Backup(ctx, &backups, opts...)), nil)
			wantError(t, "BackupLocal", onlyError(remote.BackupLocal(ctx, &backups, opts...)), nil)
			if old := bytes.Count(backups.Bytes(), []byte("overwritten")); old != 2*len(opts) {
				t.Errorf("with the options %v, %d backups have the old value", opts, old)
			}
		}
	})
}
