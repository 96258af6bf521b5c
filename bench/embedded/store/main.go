// Store is our side of the rows of embed and raftstore: a store of three nodes in one process.
package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

func main() {
	contender.Main(map[string]contender.Work{
		"embed": func(ctx context.Context, _ []string) (contender.Figures, error) {
			return contender.Embed(func(dir string) (func() error, error) {
				c, err := start(dir, 0)
				if err != nil {
					return nil, err
				}
				return c.Close, c.Put(ctx, "key", make([]byte, 256))
			})
		},
		"series":               contender.RunSeries(clusterStarter(leader)),
		"series-least-history": contender.RunSeries(startWithLeastHistory),
		"series-loads":         contender.RunLoads(clusterStarter(leader)),
		"plain-writers-loads":  measurePlainWriters,
		"puts":                 contender.Puts(clusterStarter(leader)),
		"gets":                 contender.Gets(clusterStarter(leader)),
		"puts-follower":        contender.Puts(clusterStarter(follower)),
		"gets-follower":        contender.Gets(clusterStarter(follower)),
		"keepalives":           contender.KeepAlives(leaserStarter(leader)),
		"keepalives-follower":  contender.KeepAlives(leaserStarter(follower)),
		"watch-one":            contender.WatchOne(100, startWatched),
		"watch-many":           contender.WatchMany(1000, startWatched),
		"watch-rate":           contender.WatchRate(startWatched),
		"seen-p50":             contender.Seen(0.5, startObserved),
		"seen-p99":             contender.Seen(0.99, startObserved),
		"puts-client":          contender.Puts(fromOutside),
		"gets-client":          contender.Gets(fromOutside),
		"watch-rate-client":    contender.WatchRate(watchedFromOutside),
		"adds":                 contender.Increments(overNodes().adder),
		"adds-client":          contender.Increments(overSockets(1).adder),
		"adds-clients":         contender.Increments(overSockets(64).adder),
		"updates":              contender.Contend(overNodes().updater),
		"puts-spread":          contender.PutsWithTTL(0, overNodes().expirer),
		"ttl-puts":             contender.PutsWithTTL(contender.LongTTL, overNodes().expirer),
		"ttl-puts-client":      contender.PutsWithTTL(contender.LongTTL, overSockets(1).expirer),
		"key-bytes":            measureKeyBytes,
		"killed":               contender.Killed,
		"node":                 contender.OneNode(startSingleNode),
		"fill":                 contender.Fill(startLargeStore),
		"state":                contender.OfState(startLargeStore),
	})
}

// cluster is three stores. Requests go to call.
type cluster struct {
	stores []*raftstore.Store
	call   *raftstore.Store
	client *client.Client   // set: it calls that node
	other  *raftstore.Store // one that is not called
	wg     sync.WaitGroup   // goroutines that watch other
}

// The nodes that can be called.
const (
	leader   = true
	follower = false
)

// clusterStarter returns a function that starts a cluster whose requests go to the leader, or to a follower.
func clusterStarter(lead bool) func(context.Context, string) (contender.Cluster, error) {
	return func(ctx context.Context, dir string) (contender.Cluster, error) {
		return startAndAwaitLeader(ctx, dir, lead)
	}
}

func leaserStarter(lead bool) func(context.Context, string) (contender.Leaser, error) {
	return func(ctx context.Context, dir string) (contender.Leaser, error) {
		return startAndAwaitLeader(ctx, dir, lead)
	}
}

func startObserved(ctx context.Context, dir string) (contender.Seer, error) {
	return startAndAwaitLeader(ctx, dir, leader)
}

func startWatched(ctx context.Context, dir string) (contender.Watched, error) {
	return startAndAwaitLeader(ctx, dir, leader)
}

func startWithLeastHistory(ctx context.Context, dir string) (contender.Cluster, error) {
	c, err := start(dir, 64<<10)
	if err != nil {
		return nil, err
	}
	return c, c.chooseNodes(ctx, leader)
}

func startAndAwaitLeader(ctx context.Context, dir string, lead bool) (*cluster, error) {
	c, err := start(dir, 0)
	if err != nil {
		return nil, err
	}
	return c, c.chooseNodes(ctx, lead)
}

// chooseNodes sets call and other once there is a leader. If that fails, it closes the cluster.
func (c *cluster) chooseNodes(ctx context.Context, lead bool) error {
	tick := time.NewTicker(10 * time.Millisecond) // the leader may have changed while we looked
	defer tick.Stop()

	for c.call = nil; c.call == nil || c.other == nil; {
		c.call, c.other = nil, nil
		for _, s := range c.stores {
			if err := s.WaitReady(ctx); err != nil {
				return errors.Join(err, c.Close())
			}
			if s.Stats().Leading == lead {
				c.call = s
			} else {
				c.other = s
			}
		}

		<-tick.C
	}

	return nil
}

// See watches another node than the one that is called.
func (c *cluster) See(ctx context.Context) (<-chan string, error) {
	keys, synced := make(chan string, 16), make(chan struct{})
	c.wg.Go(func() {
		defer close(keys)
		for e, err := range c.other.Watch(ctx, raftstore.Range{Prefix: "seen/"}) {
			switch {
			case err != nil:
				return
			case e.Op == clusterparts.Synced:
				close(synced)
			case e.Op == clusterparts.Put:
				keys <- e.Key
			}
		}
	})

	select {
	case <-synced:
		return keys, nil
	case <-keys:
		return nil, errors.New("the watch ended")
	}
}

func (c *cluster) Watch(ctx context.Context, prefix string, saw func([]byte)) error {
	synced := make(chan error, 2)
	c.wg.Go(func() {
		for e, err := range c.called().Watch(ctx, raftstore.Range{Prefix: prefix}) {
			switch {
			case err != nil:
				synced <- err // or nobody reads it any more
				return
			case e.Op == clusterparts.Synced:
				synced <- nil
			case e.Op == clusterparts.Put:
				saw(e.Value.Value)
			}
		}
	})

	return <-synced
}

func (c *cluster) Put(ctx context.Context, key string, value []byte) error {
	_, err := c.called().Put(ctx, key, value)
	return err
}

func (c *cluster) Get(ctx context.Context, key string) ([]byte, error) {
	kv, err := c.called().Get(ctx, key)
	return kv.Value, err
}

func (c *cluster) Grant(ctx context.Context, ttl time.Duration) (int64, error) {
	l, err := c.call.GrantLease(ctx, 0, ttl)
	return int64(l.ID), err
}

func (c *cluster) KeepAlive(ctx context.Context, id int64) error {
	_, err := c.call.KeepAlive(ctx, raftstore.LeaseID(id))
	return err
}

func (c *cluster) Close() (err error) {
	if c.client != nil {
		err = c.client.Close()
	}
	for _, s := range c.stores {
		err = errors.Join(err, s.Close())
	}
	c.wg.Wait()
	return err
}

// start opens three nodes in one process. The lines between the markers are counted as the user's setup code.
func start(dir string, historyBytes int64) (*cluster, error) {
	var stores []*raftstore.Store
	var join []string

	// SETUP
	for i := range 3 {
		store, err := raftstore.Open(raftstore.Config{Name: fmt.Sprint("n", i), Dir: filepath.Join(dir, fmt.Sprint(i)),
			Cluster: "c", BootstrapExpect: 3, Join: join, HistoryBytes: historyBytes})
		if err != nil {
			return nil, err
		}
		stores, join = append(stores, store), append(join, store.Addr().String())
	}

	// END
	return &cluster{stores: stores, call: stores[0]}, nil
}
