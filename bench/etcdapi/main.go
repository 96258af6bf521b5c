// Etcdapi is our side of the rows of raftstore-etcdapi, and the empty gRPC server that shows what gRPC itself allows.
// Both are called through etcd's client, in the way that the peer is. It is a module of its own, so that gRPC stays out
// of the other rows' programs.
package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/bench/contender/apiserver"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
)

func main() {
	works := map[string]contender.Work{"apiserver": apiserver.TimeStart(startOurs)}
	for suffix, start := range map[string]apiserver.StartServers{"": startOurs, "-empty": startEmpty} {
		called := func(ctx context.Context, dir string) (contender.Cluster, error) { return connect(ctx, dir, start) }
		watched := func(ctx context.Context, dir string) (contender.Watched, error) { return connect(ctx, dir, start) }
		works["puts"+suffix], works["gets"+suffix] = contender.Puts(called), contender.Gets(called)
		works["watch-one-slowly"+suffix] = contender.WatchOne(50, watched)
		works["watch-rate"+suffix] = contender.WatchRate(watched)
	}
	contender.Main(works)
}

// startOurs returns the leader's address first.
func startOurs(ctx context.Context, dir string) (addrs []string, stop func() error, err error) {
	var stores []*raftstore.Store
	var join []string
	stop = func() (err error) {
		for _, store := range stores {
			err = errors.Join(err, store.Close()) // its server stops with it
		}
		return err
	}

	for i := range 3 {
		store, err := raftstore.Open(raftstore.Config{
			Name:            fmt.Sprint("n", i),
			Dir:             filepath.Join(dir, fmt.Sprint(i)),
			BootstrapExpect: 3,
			Join:            join,
		})
		if err != nil {
			return nil, nil, errors.Join(err, stop())
		}

		stores, join = append(stores, store), append(join, store.AdvertisedHost())
	}

	for i, store := range stores {
		server, err := etcdapi.Open(etcdapi.Config{Store: store, Listen: "127.0.0.1:0"})
		if err := errors.Join(err, store.WaitReady(ctx)); err != nil {
			return nil, nil, errors.Join(err, stop())
		}
		addrs = append(addrs, server.Addr().String())
		if store.Stats().Leading {
			addrs[0], addrs[i] = addrs[i], addrs[0]
		}
	}

	return addrs, stop, nil
}

// clients has eight connections to one server, because a single one would be the bottleneck.
type clients struct {
	all     [8]*clientv3.Client
	calls   atomic.Uint64
	watches sync.WaitGroup
	stop    func() error
}

func connect(ctx context.Context, dir string, start apiserver.StartServers) (*clients, error) {
	addrs, stop, err := start(ctx, dir)
	c := &clients{stop: stop}
	for i := 0; i < len(c.all) && err == nil; i++ {
		c.all[i], err = clientv3.New(clientv3.Config{Endpoints: addrs[:1]})
	}
	return c, err
}

func (c *clients) nextClient() *clientv3.Client { return c.all[c.calls.Add(1)%uint64(len(c.all))] }

func (c *clients) Put(ctx context.Context, key string, value []byte) error {
	_, err := c.nextClient().Put(ctx, key, string(value))
	return err
}

func (c *clients) Get(ctx context.Context, key string) ([]byte, error) {
	response, err := c.nextClient().Get(ctx, key)
	if err != nil || len(response.Kvs) == 0 {
		return nil, err
	}
	return response.Kvs[0].Value, nil
}

func (c *clients) Watch(ctx context.Context, prefix string, saw func([]byte)) error {
	responses := c.nextClient().Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	if first := <-responses; !first.Created {
		return errors.Join(errors.New("the watch was not made"), first.Err())
	}

	c.watches.Go(func() {
		for response := range responses {
			for _, event := range response.Events {
				saw(event.Kv.Value)
			}
		}
	})

	return nil
}

func (c *clients) Close() error {
	for _, client := range c.all {
		client.Close()
	}
	c.watches.Wait()
	return c.stop()
}
