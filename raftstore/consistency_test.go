package raftstore_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/internal/snapshots"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// corruptSnapshotValue flips a bit of a value in a node's newest snapshot, and makes all its checksums right again.
func corruptSnapshotValue(t *testing.T, d *disk.Disk, value string) {
	t.Helper()
	s, err := snapshots.Open(d, "data/snapshots", slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}

	list, err := s.List()
	if err != nil || len(list) == 0 {
		t.Fatal(list, err)
	}

	m, r, err := s.Open(list[0].ID)
	if err != nil {
		t.Fatal(err)
	}

	b, err := io.ReadAll(r)
	if err := errors.Join(err, r.Close()); err != nil {
		t.Fatal(err)
	}

	i := bytes.Index(b, []byte(value))
	if i < 0 {
		t.Fatalf("%q is not in the snapshot", value)
	}

	b[i] ^= 1
	end := len(b) - 6 // type, length, checksum
	binary.LittleEndian.PutUint32(b[end+2:], crc32.Checksum(b[:end], crc32.MakeTable(crc32.Castagnoli)))

	k, err := s.Create(m.Version, m.Index, m.Term, m.Configuration, m.ConfigurationIndex, nil)
	if err != nil {
		t.Fatal(err)
	}

	if _, err := k.Write(b); err != nil {
		t.Fatal(err)
	}
	if err := k.Close(); err != nil {
		t.Fatal(err)
	}
}

// clusterWithSnapshot makes a cluster whose nodes have a value in their snapshots, and not in their logs.
func clusterWithSnapshot(t *testing.T, ctx context.Context, value string, log io.Writer) *raftstoretest.Cluster {
	t.Helper()
	c := raftstoretest.New(t, 3, raftstoretest.Configure(func(cfg *raftstore.Config) {
		cfg.Logger = slog.New(slog.NewTextHandler(log, nil))
		cfg.SnapshotBytes = 4 << 10
	}))

	mustPut(t, ctx, c.Leader(), "precious", value)
	c.Until("snapshots", func() bool {
		mustPut(t, ctx, c.Leader(), "other", strings.Repeat("x", 1<<10))
		for _, s := range c.Stores() {
			if s.Stats().Snapshots < 2 {
				return false
			}
		}
		return true
	})

	return c
}

// A node whose state differs from that of most voters stops, and the others continue.
func TestConsistencyCheck(t *testing.T) {
	raftstore.SetHashCheckInterval(t, 10*time.Second)
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := clusterWithSnapshot(t, ctx, "the true value", io.Discard)
		time.Sleep(fullOrQuick(time.Minute, 15*time.Second))

		hashes := map[uint64]bool{}
		at := c.Leader().Revision()
		for _, s := range c.Stores() {
			if err := s.WaitRevision(ctx, at); err != nil {
				t.Fatal(err)
			}
			h, rev, err := s.Hash(ctx, at)
			hashes[h] = true
			if err != nil || rev != at {
				t.Fatal(rev, err)
			}
		}

		if len(hashes) != 1 {
			t.Errorf("hashes of equal states: %v", hashes)
		}

		bad := c.Follower().Stats().Name
		c.Stop(bad)
		corruptSnapshotValue(t, c.Disk(bad), "the true value")
		c.Restart(bad)

		s := c.Node(bad)
		select {
		case <-s.Done():
		case <-time.After(time.Minute):
			t.Fatal("it was not found out")
		}

		err := s.Err()
		if !errors.Is(err, raftstore.ErrCorrupt) || !errors.Is(err, raftstore.ErrStorage) ||
			!strings.Contains(err.Error(), bad) {
			t.Errorf("stopped with %v", err)
		}

		mustPut(t, ctx, c.Leader(), "precious", "still taken")
		// With an empty directory it gets the state of the others.
		c.Stop(bad)
		c.Wipe(bad)
		c.Restart(bad)
		c.Ready()
		time.Sleep(fullOrQuick(time.Minute, 15*time.Second))

		for _, s := range c.Stores() {
			if err := s.Err(); err != nil {
				t.Errorf("%s: %v", s.Stats().Name, err)
			}
		}
	})
}

// If three nodes have three states there is no majority. That is logged, and no node stops.
func TestConsistencyCheckWithoutMajority(t *testing.T) {
	raftstore.SetHashCheckInterval(t, 10*time.Second)
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		var said lockedBuffer
		c := clusterWithSnapshot(t, ctx, "the true value", &said)
		for _, n := range c.Names() {
			c.Stop(n)
		}

		corruptSnapshotValue(t, c.Disk("n1"), "the true value")
		corruptSnapshotValue(t, c.Disk("n2"), "true value")
		for _, n := range c.Names() {
			c.Restart(n)
		}

		c.Ready()
		time.Sleep(fullOrQuick(time.Minute, 25*time.Second))
		for _, s := range c.Stores() {
			if err := s.Err(); err != nil {
				t.Errorf("%s: %v", s.Stats().Name, err)
			}
		}

		if !strings.Contains(said.String(), "no majority agrees on one") {
			t.Error("nobody said so")
		}
	})
}
