package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/raftstore"
)

func startLargeStore(ctx context.Context, dir string) (contender.Big, error) {
	return startAndAwaitLeader(ctx, dir, leader)
}

func (c *cluster) PutAll(ctx context.Context, keys []string, value []byte) error {
	var t raftstore.Txn
	for _, k := range keys {
		t.Then = append(t.Then, raftstore.Op{Kind: raftstore.PutKey, Key: k, Value: value})
	}
	_, err := c.call.Txn(ctx, t)
	return err
}

func (c *cluster) Range(ctx context.Context, from, to string, limit int) (n int, err error) {
	for kv, err := range c.call.Range(ctx, raftstore.Range{From: from, To: to, Limit: limit}) {
		if err != nil {
			return n, err
		}
		if len(kv.Value) != 256 {
			return n, fmt.Errorf("a value of %d bytes", len(kv.Value))
		}
		n++
	}

	return n, nil
}

// Snapshot writes enough entries to trigger a snapshot on all three nodes at once, which is more work than a backup of
// one node.
func (c *cluster) Snapshot(ctx context.Context, _ string, begun func()) error {
	before := map[*raftstore.Store]raftstore.Stats{}
	for _, s := range c.stores {
		before[s] = s.Stats()
	}

	log := before[c.call].LogBytes
	chunk := make([]byte, 256<<10)
	for i := 0; ; i++ {
		now := c.call.Stats()
		if now.LogBytes < log || now.Snapshots > before[c.call].Snapshots {
			break
		}
		log = now.LogBytes
		if _, err := c.call.Put(ctx, fmt.Sprint("log/", i%4), chunk); err != nil {
			return err
		}
	}

	begun()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()

	for _, s := range c.stores {
		for s.Stats().Snapshots == before[s].Snapshots {
			select {
			case <-tick.C:
			case <-ctx.Done():
				return errors.Join(errors.New("a node does not save its state"), ctx.Err())
			}
		}
	}

	return nil
}

// Reclaim compacts the history. Memory is then reclaimed incrementally with each write.
func (c *cluster) Reclaim(ctx context.Context) error {
	return c.call.Compact(ctx, c.call.Stats().Revision)
}
