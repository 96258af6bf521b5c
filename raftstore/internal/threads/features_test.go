package threads

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// A feature makes some calls on a store, which may stop meanwhile. So errors are no failures, but wrong results are.
type feature func(*trial, context.Context, *raftstore.Store)

var features = []feature{
	(*trial).putBurst, (*trial).putWithTTL, (*trial).letExpire, (*trial).add, (*trial).update, (*trial).read,
	(*trial).revokeLease, (*trial).lock, (*trial).lead, (*trial).readHistory, (*trial).backUp, (*trial).compact,
	(*trial).readStatus,
}

func (c *trial) put(
	ctx context.Context, s *raftstore.Store, opts ...raftstore.WriteOption,
) (key string, rev raftstore.Revision, err error) {
	key = c.newKey()
	rev, err = s.Put(ctx, key, make([]byte, rand.IntN(2000)), opts...)
	c.recordPut(key, rev, err)
	return key, rev, err
}

func (c *trial) putBurst(ctx context.Context, s *raftstore.Store) {
	for range 12 {
		_, _, _ = c.put(ctx, s)
	}
}

func (c *trial) putWithTTL(ctx context.Context, s *raftstore.Store) {
	_, _, _ = c.put(ctx, s, raftstore.TTL(time.Hour))
}

func (c *trial) letExpire(ctx context.Context, s *raftstore.Store) {
	key := c.newKey()
	_, _ = s.Put(ctx, key, nil, raftstore.TTL(time.Millisecond+rand.N(30*time.Millisecond)))
	_, _ = s.Put(ctx, key+"/seen", nil, raftstore.If(raftstore.Exists(key)))
}

func (c *trial) add(ctx context.Context, s *raftstore.Store) {
	n, err := s.Add(ctx, "added", 1)
	c.recordIncrement("added", n, err)
}

func readCounter(kv raftstore.KV, err error) (int64, error) {
	switch {
	case errors.Is(err, raftstore.ErrNotFound):
		return 0, nil
	case err != nil:
		return 0, err
	}
	return kv.Int()
}

func (c *trial) update(ctx context.Context, s *raftstore.Store) {
	var n int64
	_, err := s.Update(ctx, func(tx *raftstore.Tx) (err error) {
		n, err = readCounter(tx.Get("updated"))
		tx.Put("updated", fmt.Append(nil, n+1))
		return err
	})
	c.recordIncrement("updated", n+1, err)
}

func (c *trial) read(ctx context.Context, s *raftstore.Store) {
	due := c.newestRevision()
	if _, err := readCounter(s.Get(ctx, "added")); err == nil && s.Revision() < due {
		c.t.Errorf("a read at revision %d follows a write at %d", s.Revision(), due)
	}
}

func (c *trial) revokeLease(ctx context.Context, s *raftstore.Store) {
	lease, err := s.Grant(ctx, time.Minute)
	if err != nil {
		return
	}

	key := c.newKey()
	_, _ = s.Put(ctx, key, nil, raftstore.OnLease(lease.ID()))
	if lease.Revoke(ctx) != nil {
		return
	}
	if _, err := s.Get(ctx, key); err == nil {
		c.t.Errorf("%s outlives its lease", key)
	}
}

func (c *trial) lock(ctx context.Context, s *raftstore.Store) {
	if held, err := s.Lock(ctx, "lock", raftstore.HoldTTL(time.Second/2)); err == nil {
		c.incrementUnder(ctx, s, held, "locked")
		_ = held.Release(ctx)
	}
}

func (c *trial) lead(ctx context.Context, s *raftstore.Store) {
	_ = s.Lead(ctx, "lead", nil, func(ctx context.Context, held *raftstore.Held) error {
		c.incrementUnder(ctx, s, held, "led")
		return nil
	}, raftstore.HoldTTL(time.Second/2))
}

func (c *trial) incrementUnder(ctx context.Context, s *raftstore.Store, held *raftstore.Held, key string) {
	if n, err := readCounter(s.Get(ctx, key)); err == nil {
		_, err = s.Put(ctx, key, fmt.Append(nil, n+1), raftstore.If(held.Fence()))
		c.recordIncrement(key, n+1, err)
	}
}

func (c *trial) readHistory(ctx context.Context, s *raftstore.Store) {
	from := s.Revision() + 1
	key, rev, err := c.put(ctx, s)
	if err != nil {
		return
	}

	found := 0
	for batch, err := range s.History(ctx, raftstore.Range{}, from) {
		if err != nil {
			return
		}

		for _, change := range batch.Changes {
			if change.KV.Key == key {
				found++
			}
		}
		if batch.Revision >= rev {
			break
		}
	}

	if found != 1 {
		c.t.Errorf("the history has %s %d times", key, found)
	}
}

func (c *trial) backUp(ctx context.Context, s *raftstore.Store) {
	var backup bytes.Buffer
	due := c.newestRevision()
	if _, err := s.Backup(ctx, &backup); err != nil {
		return
	}

	if info, err := raftstore.VerifyBackup(&backup); err != nil || info.Revision < due {
		c.t.Errorf("a backup has revision %d after a write at %d: %v", info.Revision, due, err)
	}
}

func (c *trial) compact(ctx context.Context, s *raftstore.Store) {
	_ = s.Compact(ctx, max(s.Revision(), 1))
}

func (c *trial) readStatus(ctx context.Context, s *raftstore.Store) {
	for range 20 {
		_, _, _, _ = s.Stats(), s.Quorum().Advice(), s.Peers(), s.IOStats()
		time.Sleep(time.Millisecond)
	}
	_, _ = s.CheckQuorum(ctx)
}

func (c *trial) useClient(ctx context.Context, _ *raftstore.Store) {
	var servers []string
	for _, name := range c.Names() {
		servers = append(servers, c.Addr(name))
	}

	remote, err := client.Open(client.Config{Servers: servers, Network: c.Network("client")})
	if err != nil {
		c.t.Errorf("opening a client: %v", err)
		return
	}
	defer remote.Close()

	key := c.newKey()
	rev, err := remote.Put(ctx, key, nil)
	c.recordPut(key, rev, err)

	n, err := remote.Add(ctx, "added", 1)
	c.recordIncrement("added", n, err)
}
