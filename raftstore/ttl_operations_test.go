package raftstore_test

import (
	"bytes"
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestExpiryFreesAFullQuota(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		const quota = 100 << 10
		c := raftstoretest.New(t, 1, raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.Quota = quota }))
		s, ttl := c.Leader(), raftstore.TTL(5*time.Second)
		c.Until("the quota is in force", func() bool { return s.Stats().Quota == quota })

		var err error
		for i := 0; i < 20 && err == nil; i++ {
			_, err = s.Put(ctx, fmt.Sprint(i), make([]byte, quota/10), ttl)
		}
		wantError(t, "Put", err, raftstore.ErrQuota)
		wantError(t, "Add", onlyError(s.Add(ctx, "n", 1)), raftstore.ErrQuota)
		wantError(t, "Touch", onlyError(s.Touch(ctx, "0", ttl)), raftstore.ErrQuota)

		time.Sleep(6 * time.Second)
		if n, err := s.Add(ctx, "n", 1); n != 1 || err != nil || s.Stats().Expiring != 0 {
			t.Errorf("after the expiry: %d, %v, with %d expiring keys", n, err, s.Stats().Expiring)
		}
	})
}

func TestTTLsAndAddsNeedThePermissionToWrite(t *testing.T) {
	reader := raftstore.Permissions{{Name: "r", Read: []string{""}}}
	add := raftstore.Txn{Else: []raftstore.Op{{Kind: raftstore.AddKey, Key: "k"}}}
	wantDenied(t, "an add of 0", reader.Check([]string{"r"}, add))

	withPermissionedCluster(t, func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster, s *raftstore.Store) {
		ttl := raftstore.TTL(time.Second)
		wantError(t, "Add", onlyError(s.Add(ctx, "edge/n", 1, ttl)), nil)
		wantExpiry(t, ctx, s, "edge/n", time.Now().Add(time.Second))

		mustPut(t, ctx, c.Leader(), "k", "1")
		wantDenied(t, "Add", onlyError(s.Add(ctx, "k", 1)))
		wantDenied(t, "Put", onlyError(s.Put(ctx, "k", nil, ttl)))
		wantDenied(t, "Touch", onlyError(s.Touch(ctx, "k", ttl)))
	})
}

func TestExpiriesHoldInANewCluster(t *testing.T) {
	restore := func(c *raftstoretest.Cluster, backup *bytes.Buffer, advance bool) error {
		c.Wipe("n1")
		options := raftstore.RestoreOptions{KeepRevisions: !advance}
		return onlyError(raftstore.RestoreWith(dirOf(c, "n1"), backup, options))
	}

	for name, rebuild := range map[string]func(*raftstoretest.Cluster, *bytes.Buffer) error{
		"Restore": func(c *raftstoretest.Cluster, b *bytes.Buffer) error { return restore(c, b, false) },
		"BackupDir": func(c *raftstoretest.Cluster, b *bytes.Buffer) error {
			b.Reset()
			if _, err := raftstore.BackupDir(dirOf(c, "n1"), b); err != nil {
				return err
			}
			return restore(c, b, true)
		},
		"Recover": func(c *raftstoretest.Cluster, _ *bytes.Buffer) error {
			return onlyError(raftstore.Recover(dirOf(c, "n1")))
		},
	} {
		for _, firstCall := range []string{"Get", "Add"} {
			t.Run(name+"/"+firstCall, func(t *testing.T) { testExpiriesAfterRebuild(t, rebuild, firstCall) })
		}
	}
}

func testExpiriesAfterRebuild(t *testing.T, rebuild func(*raftstoretest.Cluster, *bytes.Buffer) error, call string) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		s := c.Node("n1")
		mustPut(t, ctx, s, "k", "5", raftstore.TTL(30*time.Second))
		wantError(t, "Add", onlyError(s.Add(ctx, "later", 7, raftstore.TTL(70*time.Second))), nil)
		expires := time.Now().Add(70 * time.Second)

		var backup bytes.Buffer
		wantError(t, "Backup", onlyError(s.Backup(ctx, &backup)), nil)
		for _, name := range c.Names() {
			c.Kill(name)
		}
		time.Sleep(time.Minute)

		wantError(t, "rebuilding", rebuild(c, &backup), nil)
		c.SlowDisk("n1", 20*time.Millisecond) // so that the deletion is still under way
		c.Restart("n1")
		s = c.Node("n1")
		if !absenceChecks(ctx)[call](s) {
			t.Error("the overdue key was found")
		}

		wantValue(t, ctx, s, "later", "7")
		wantExpiry(t, ctx, s, "later", expires)
	})
}

func TestHashCoversExpiries(t *testing.T) {
	hashes := map[uint64]bool{}
	ttls := []raftstore.WriteOption{raftstore.NoTTL(), raftstore.TTL(time.Hour), raftstore.TTL(time.Minute)}
	for _, ttl := range ttls {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 3)
			c.SkewClock("n1", time.Hour)
			rev := mustPut(t, ctx, c.Leader(), "k", "v", ttl)

			before := len(hashes)
			for _, s := range c.Stores() {
				hash, _, err := s.Hash(ctx, rev)
				wantError(t, "Hash", err, nil)
				hashes[hash] = true
			}
			if added := len(hashes) - before; added != 1 {
				t.Errorf("the nodes have %d new hashes, want 1", added)
			}
		})
	}
}
