package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

const (
	shardCount = 12
	leaseTTL   = 5 * time.Second // how long the others wait for a copy that has crashed
	ownersKey  = "owners"
)

// service is one copy. The leader says who should work on a shard, and the shard's lock says who may.
type service struct {
	store      *raftstore.Store
	name, addr string
	log        *log.Logger
	// work runs while the copy holds a shard. It must fence its writes, and return when ctx ends.
	work func(ctx context.Context, shard int, held *raftstore.Held) error
}

// peers has the address of each copy that is alive, by name.
func (s *service) peers() *table.Table[string] { return table.New[string](s.store, "/peers/") }

// assignments has one row, ownersKey.
func (s *service) assignments() *table.Table[owners] {
	return table.New[owners](s.store, "/assignment/")
}

// run returns nil when ctx has ended and the copy has given up its shards, or else why the store has stopped.
func (s *service) run(ctx context.Context) error {
	lead := func(ctx context.Context) error {
		return s.store.Lead(ctx, "leader", []byte(s.name), s.assignShards, raftstore.HoldTTL(leaseTTL))
	}

	var wg sync.WaitGroup
	wg.Go(func() { s.repeat(ctx, "announcing itself", s.announce) })
	wg.Go(func() { s.repeat(ctx, "leading", lead) })
	wg.Go(func() { s.repeat(ctx, "following the assignment", s.followAssignment) })
	wg.Wait()

	return s.store.Err()
}

// repeat starts a task again after each failure, since any call can fail while the cluster has no majority.
func (s *service) repeat(ctx context.Context, what string, task func(context.Context) error) {
	for ctx.Err() == nil && s.store.Err() == nil {
		if err := task(ctx); err != nil && ctx.Err() == nil {
			s.log.Printf("%s: %v", what, err)
		}
		sleep(ctx, time.Second)
	}
}

// sleep reports whether the time has passed before ctx has ended.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// announce keeps the copy among the peers, until ctx ends or the lease is lost.
func (s *service) announce(ctx context.Context) error {
	lease, err := s.store.Grant(ctx, leaseTTL)
	if err != nil {
		return fmt.Errorf("getting a lease: %w", err)
	}
	defer func() {
		leaving, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		_ = lease.Revoke(leaving) // otherwise the lease expires
	}()

	if _, err := s.peers().Put(ctx, s.name, s.addr, raftstore.OnLease(lease.ID())); err != nil {
		return fmt.Errorf("writing its address: %w", err)
	}

	select {
	case <-ctx.Done():
		return nil
	case <-lease.Done():
		return lease.Err()
	}
}

// assignShards runs on the leader, and evens the shards out after each change of the peers.
func (s *service) assignShards(ctx context.Context, held *raftstore.Held) error {
	stored, err := s.assignments().Get(ctx, ownersKey)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return fmt.Errorf("reading the assignment: %w", err)
	}

	peers, err := table.OpenCache(ctx, s.peers())
	if err != nil {
		return fmt.Errorf("reading the peers: %w", err)
	}
	defer peers.Close()

	current := stored.Value
	for _, err := range peers.Watch(ctx) {
		if err != nil {
			return fmt.Errorf("watching the peers: %w", err)
		}

		var names []string
		for _, peer := range peers.All() {
			names = append(names, peer.Key)
		}
		slices.Sort(names)

		next := current.evenOut(names)
		if next == current {
			continue
		}
		if _, err := s.assignments().Put(ctx, ownersKey, next, raftstore.If(held.Fence())); err != nil {
			return fmt.Errorf("writing the assignment: %w", err)
		}

		s.log.Printf("assigns the shards to %v", next)
		current = next
	}

	return nil
}

// followAssignment starts and stops the work on this copy's shards.
func (s *service) followAssignment(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()

	ctx, stopAll := context.WithCancel(ctx)
	defer stopAll()

	var stop [shardCount]context.CancelFunc
	for ev, err := range s.assignments().Watch(ctx) {
		if err != nil {
			return err
		}
		if ev.Op != clusterparts.Put {
			continue
		}

		for shard, owner := range ev.Value {
			switch {
			case owner == s.name && stop[shard] == nil:
				assigned, cancel := context.WithCancel(ctx)
				stop[shard] = cancel
				wg.Go(func() { s.holdShard(assigned, shard) })
			case owner != s.name && stop[shard] != nil:
				stop[shard]()
				stop[shard] = nil
			}
		}
	}

	return nil
}

// holdShard waits until the shard's last owner has finished or has lost its lease, and then works until ctx ends.
func (s *service) holdShard(ctx context.Context, shard int) {
	lock := fmt.Sprint("shard-", shard)
	work := func(ctx context.Context, held *raftstore.Held) error { return s.work(ctx, shard, held) }

	s.repeat(ctx, "working on "+lock, func(ctx context.Context) error {
		return s.store.Lead(ctx, lock, []byte(s.addr), work, raftstore.HoldTTL(leaseTTL))
	})
}
