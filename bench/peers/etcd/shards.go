package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// measureShards takes the arguments SHARDS DIR.
func measureShards(ctx context.Context, args []string) (f contender.Figures, err error) {
	if len(args) != 2 {
		return f, errors.New("want SHARDS DIR")
	}
	shards, err := strconv.Atoi(args[0])
	if err != nil {
		return f, err
	}

	c, err := start(ctx, args[1], "error")
	if err != nil {
		return f, err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	ledger := contender.NewShardLedger(shards)
	s := &mutexShards{
		cluster: c, own: ledger.Own, fail: fail, members: map[int]*mutexMember{}, tenures: make([]*tenure, shards),
		queued: make(chan struct{}, shards),
	}
	f.Handovers, err = contender.MeasureHandovers(ctx, s, ledger)
	return f, errors.Join(err, context.Cause(ctx))
}

// mutexShards has a Mutex for each shard, and a session for each member.
//
// A Mutex balances nothing, so the members learn the next assignment before each change, and at no cost. Only a shard's
// next owner waits for its Mutex, and is in the queue before the change begins. Both favour etcd.
type mutexShards struct {
	cluster *cluster
	own     contender.OwnFunc
	fail    context.CancelCauseFunc

	members  map[int]*mutexMember
	tenures  []*tenure     // by shard: that of its owner after the next change
	outgoing []*tenure     // those that the next change ends
	queued   chan struct{} // gets a value when a Lock waits, or has found its Mutex free
}

type mutexMember struct {
	session *concurrency.Session
	life    context.Context
	end     context.CancelFunc
	working sync.WaitGroup
}

type tenure struct {
	member int
	end    context.CancelFunc
}

// reportingWatcher tells when a Lock has begun to wait, which is its only use of Watch.
type reportingWatcher struct {
	clientv3.Watcher
	queued chan<- struct{}
}

func (w reportingWatcher) Watch(ctx context.Context, key string, opts ...clientv3.OpOption) clientv3.WatchChan {
	events := w.Watcher.Watch(ctx, key, opts...)
	w.queued <- struct{}{}
	return events
}

func (s *mutexShards) Prepare(ctx context.Context, members []int) error {
	for _, member := range members {
		if s.members[member] != nil {
			continue
		}
		if err := s.openSession(ctx, member); err != nil {
			return fmt.Errorf("opening a session: %w", err)
		}
	}

	s.outgoing = nil
	moving, room := s.planMoves(members)

	// In batches, since etcd's requests time out behind thousands of others on a busy machine.
	for batch := range slices.Chunk(moving, 128) {
		for _, shard := range batch {
			for room[members[0]] == 0 {
				members = members[1:]
			}
			room[members[0]]--
			s.enqueue(members[0], shard)
		}

		for range batch {
			select {
			case <-s.queued:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}

	return nil
}

// planMoves returns the shards that need another owner, and how many of them each member takes. The remainder of an
// even split goes to the first members, who therefore never get a smaller share when another member goes.
func (s *mutexShards) planMoves(members []int) (moving []int, room map[int]int) {
	room = map[int]int{}
	for shard := range s.tenures {
		room[members[shard%len(members)]]++
	}

	for shard, t := range s.tenures {
		if t != nil && room[t.member] > 0 {
			room[t.member]--
		} else {
			moving = append(moving, shard)
		}
	}
	return moving, room
}

func (s *mutexShards) openSession(ctx context.Context, member int) error {
	c := s.cluster
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{c.urls[(c.lead+member)%len(c.urls)].String()}})
	if err != nil {
		return err
	}
	client.Watcher = reportingWatcher{client.Watcher, s.queued}
	c.clients = append(c.clients, client)

	m := &mutexMember{}
	m.life, m.end = context.WithCancel(ctx)
	m.session, err = concurrency.NewSession(client, concurrency.WithTTL(int(contender.ShardTTL/time.Second)))
	s.members[member] = m
	return err
}

// enqueue makes a member the next owner of a shard.
func (s *mutexShards) enqueue(member, shard int) {
	m, previous := s.members[member], s.tenures[shard]
	if previous != nil {
		s.outgoing = append(s.outgoing, previous)
	}

	ctx, end := context.WithCancel(m.life)
	s.tenures[shard] = &tenure{member, end}

	m.working.Go(func() {
		mutex := concurrency.NewMutex(m.session, fmt.Sprint("shards/", shard))
		if err := mutex.Lock(ctx); err != nil {
			s.fail(fmt.Errorf("locking shard %d: %w", shard, err))
			return
		}
		if previous == nil {
			s.queued <- struct{}{}
		}

		s.own(ctx, member, shard)
		if m.life.Err() != nil { // the end of the lease frees all its shards in one write
			return
		}

		if err := mutex.Unlock(m.session.Ctx()); err != nil {
			s.fail(fmt.Errorf("unlocking shard %d: %w", shard, err))
		}
	})
}

// Join has the owners unlock the shards for which the member waits.
func (s *mutexShards) Join(context.Context, int) error {
	for _, t := range s.outgoing {
		t.end()
	}
	return nil
}

func (s *mutexShards) Stop(_ context.Context, member int) error { return s.endWork(member).Close() }

func (s *mutexShards) Renew(ctx context.Context, member int) error {
	session := s.members[member].session
	_, err := session.Client().KeepAliveOnce(ctx, session.Lease())
	return err
}

func (s *mutexShards) Crash(_ context.Context, member int) error {
	s.endWork(member).Orphan()
	return nil
}

// endWork returns the member's session once its functions have returned.
func (s *mutexShards) endWork(member int) *concurrency.Session {
	m := s.members[member]
	delete(s.members, member)

	m.end()
	m.working.Wait()
	return m.session
}
