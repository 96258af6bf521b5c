package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

// leasingStore is a node or a client.
type leasingStore interface {
	shards.Store
	KeepAlive(ctx context.Context, id raftstore.LeaseID) (raftstore.LeaseInfo, error)
}

// service is a [contender.Sharded].
type service struct {
	shards  int
	stores  []leasingStore // by member
	own     contender.OwnFunc
	crash   func(member int) error
	members map[int]*member
}

type member struct {
	leasingStore
	lease atomic.Int64

	group    *shards.Group
	stop     context.CancelFunc
	returned chan error // what Run has returned
}

// Register notes the member's lease, which a group does not show.
func (m *member) Register(
	ctx context.Context, key string, value []byte, f func(context.Context, *raftstore.Held) error,
	opts ...raftstore.HoldOption,
) error {
	return m.leasingStore.Register(ctx, key, value, func(ctx context.Context, held *raftstore.Held) error {
		m.lease.Store(int64(held.Lease()))
		return f(ctx, held)
	}, opts...)
}

func (m *member) close() error {
	m.stop()
	return errors.Join(<-m.returned, m.group.Close())
}

func measureService(
	ctx context.Context, count int, stores []leasingStore, crash func(member int) error,
) (contender.Handovers, error) {
	ledger := contender.NewShardLedger(count)
	s := &service{shards: count, stores: stores, own: ledger.Own, crash: crash, members: map[int]*member{}}
	h, err := contender.MeasureHandovers(ctx, s, ledger)

	for number, m := range s.members {
		if closeErr := m.close(); number != contender.CrashedMember { // which has lost its store
			err = errors.Join(err, closeErr)
		}
	}
	return h, err
}

// Prepare does nothing: the members find out by themselves.
func (s *service) Prepare(context.Context, []int) error { return nil }

func (s *service) Join(ctx context.Context, number int) (err error) {
	m := &member{leasingStore: s.stores[number], returned: make(chan error, 1)}
	m.group, err = shards.Open(ctx, m, shards.Config{Name: "bench", Shards: s.shards})
	if err != nil {
		return err
	}

	work := func(ctx context.Context, held *shards.Held) error {
		s.own(ctx, number, held.Shard())
		return ctx.Err()
	}
	self := shards.Member{Name: fmt.Sprint("m", number), Addr: fmt.Sprint("m", number, ":80"), TTL: contender.ShardTTL}

	ctx, m.stop = context.WithCancel(ctx)
	go func() { m.returned <- m.group.Run(ctx, self, work) }()
	s.members[number] = m
	return nil
}

func (s *service) Stop(_ context.Context, number int) error {
	m := s.members[number]
	delete(s.members, number)
	return m.close()
}

func (s *service) Renew(ctx context.Context, number int) error {
	m := s.members[number]
	_, err := m.KeepAlive(ctx, raftstore.LeaseID(m.lease.Load()))
	return err
}

func (s *service) Crash(_ context.Context, number int) error { return s.crash(number) }
