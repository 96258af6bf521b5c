package uplink

import (
	"context"
	"iter"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Store is the servers' store as a worker may use it, as a table.Store. Most workers never do, so its client opens at
// the first call. It is safe for concurrent use.
type Store struct {
	uplink *Uplink
	opened atomic.Pointer[client.Client]
	client func() *client.Client
}

// NewStore does no I/O.
func NewStore(u *Uplink) *Store {
	s := &Store{uplink: u}
	s.client = sync.OnceValue(func() *client.Client {
		c, _ := client.Open(client.Config{ // each field is valid
			Servers:     []string{"server-of-worker:1"},
			OnlyServers: true,
			Network:     storeNetwork{uplink: u},
			Timeout:     min(u.timings.Lease, time.Minute),
		})
		s.opened.Store(c)
		return c
	})

	return s
}

// storeNetwork leads to the worker's server, whatever the address. A client only dials.
type storeNetwork struct {
	clusterparts.Network
	uplink *Uplink
}

func (n storeNetwork) DialContext(ctx context.Context, _, _ string) (net.Conn, error) {
	c, err := n.uplink.awaitConnection(ctx)
	if err != nil {
		return nil, err
	}
	return c.Open(workerapi.Store), nil
}

// Close ends all calls, also later ones.
func (s *Store) Close() error { return s.client().Close() }

// Revision returns the latest that the store's calls or the uplink know of.
func (s *Store) Revision() raftstore.Revision {
	if c := s.opened.Load(); c != nil {
		return max(c.Revision(), s.uplink.Revision())
	}
	return s.uplink.Revision()
}

// Get is that of table.Store.
func (s *Store) Get(ctx context.Context, key string, opts ...raftstore.ReadOption) (raftstore.KV, error) {
	return s.client().Get(ctx, key, opts...)
}

// Range is that of table.Store.
func (s *Store) Range(
	ctx context.Context, r raftstore.Range, opts ...raftstore.ReadOption,
) iter.Seq2[raftstore.KV, error] {
	return s.client().Range(ctx, r, opts...)
}

// Watch is that of table.Store.
func (s *Store) Watch(
	ctx context.Context, r raftstore.Range, opts ...raftstore.WatchOption,
) iter.Seq2[clusterparts.Event[raftstore.KV], error] {
	return s.client().Watch(ctx, r, opts...)
}

// Put is that of table.Store.
func (s *Store) Put(
	ctx context.Context, key string, value []byte, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	return s.client().Put(ctx, key, value, opts...)
}

// Delete is that of table.Store.
func (s *Store) Delete(ctx context.Context, key string, opts ...raftstore.WriteOption) (raftstore.Revision, error) {
	return s.client().Delete(ctx, key, opts...)
}

// Update is that of table.Store.
func (s *Store) Update(
	ctx context.Context, f func(*raftstore.Tx) error, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	return s.client().Update(ctx, f, opts...)
}

// ReadingShare returns a store that reads the worker's share, and writes as s does.
func (s *Store) ReadingShare() table.Store {
	type deeper struct{ table.Store } // so that the share's methods come first
	return &struct {
		*feed.Share
		deeper
	}{s.uplink.cfg.Share, deeper{s}}
}
