package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/raftstore"
)

// sessions is enough keys for the nodes' buffers not to matter.
const sessions = 500_000

// measureKeyBytes measures a node's memory for a key of 16 bytes with a value of 16 bytes, on and off the heap. Its
// arguments are TTL, which is 0s for none, and DIR.
func measureKeyBytes(ctx context.Context, args []string) (f contender.Figures, err error) {
	if len(args) != 2 {
		return f, errors.New("want TTL DIR")
	}
	ttl, err := time.ParseDuration(args[0])
	if err != nil {
		return f, err
	}

	c, err := startAndAwaitLeader(ctx, args[1], leader)
	if err != nil {
		return f, err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	before := c.bytesPerNode()
	if err := c.putSessions(ctx, ttl); err != nil {
		return f, err
	}
	if err := c.verifySessions(ctx, ttl); err != nil {
		return f, err
	}

	f.KeyBytes = (c.bytesPerNode() - before) / sessions
	return f, nil
}

func (c *cluster) bytesPerNode() float64 {
	total := contender.HeapMB() * 1e6
	for _, s := range c.stores {
		total += float64(s.Stats().Memory)
	}
	return total / float64(len(c.stores))
}

func sessionKey(i int) string { return fmt.Sprintf("session/%08d", i) }

func (c *cluster) putSessions(ctx context.Context, ttl time.Duration) error {
	puts, value := make([]raftstore.Op, 500), make([]byte, 16)
	for first := 0; first < sessions; first += len(puts) {
		for i := range puts {
			puts[i] = raftstore.Op{Kind: raftstore.PutKey, Key: sessionKey(first + i), Value: value, TTL: ttl}
		}
		if _, err := c.call.Txn(ctx, raftstore.Txn{Then: puts}); err != nil {
			return fmt.Errorf("putting the keys: %w", err)
		}
	}
	return nil
}

func (c *cluster) verifySessions(ctx context.Context, ttl time.Duration) error {
	for _, s := range c.stores {
		// The get waits until this replica has all keys.
		if _, err := s.Get(ctx, sessionKey(sessions-1)); err != nil {
			return fmt.Errorf("reading the last key: %w", err)
		}

		stats := s.Stats()
		if stats.Keys != sessions || ttl != 0 && stats.Expiring != sessions {
			return fmt.Errorf("%s has %d of %d keys, %d with a TTL", stats.Name, stats.Keys, sessions, stats.Expiring)
		}
	}
	return nil
}
