package main

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// endpoint is a node or a client.
type endpoint interface {
	table.Store
	Add(ctx context.Context, key string, delta int64, opts ...raftstore.WriteOption) (int64, error)
}

// spreadCluster spreads its callers over endpoints.
type spreadCluster struct {
	endpoints []endpoint
	closers   []func() error // in the order of opening
}

// spreadStarter starts a spreadCluster. Its methods adapt it to the workloads.
type spreadStarter func(ctx context.Context, dir string) (*spreadCluster, error)

func (start spreadStarter) adder(ctx context.Context, dir string) (contender.Counter, error) {
	return start(ctx, dir)
}

func (start spreadStarter) updater(ctx context.Context, dir string) (contender.Counter, error) {
	c, err := start(ctx, dir)
	return updatedCounter{c}, err
}

func (start spreadStarter) expirer(ctx context.Context, dir string) (contender.Expirer, error) {
	return start(ctx, dir)
}

// overNodes calls the three nodes in process. The leader is the first endpoint.
func overNodes() spreadStarter {
	return func(ctx context.Context, dir string) (*spreadCluster, error) {
		nodes, err := startAndAwaitLeader(ctx, dir, leader)
		if err != nil {
			return nil, err
		}

		c := &spreadCluster{endpoints: []endpoint{nodes.call}, closers: []func() error{nodes.Close}}
		for _, s := range nodes.stores {
			if s != nodes.call {
				c.endpoints = append(c.endpoints, s)
			}
		}
		return c, nil
	}
}

// overSockets runs each node in a process of its own, and calls the leader through n clients.
func overSockets(n int) spreadStarter {
	return func(ctx context.Context, dir string) (*spreadCluster, error) {
		addr, stop, err := contender.StartNodes(ctx, dir)
		if err != nil {
			return nil, err
		}

		c := &spreadCluster{closers: []func() error{stop}}
		for range n {
			remote, err := client.Open(client.Config{Servers: []string{addr}, OnlyServers: true, Cluster: "c"})
			if err != nil {
				return nil, errors.Join(err, c.Close())
			}
			c.endpoints = append(c.endpoints, remote)
			c.closers = append(c.closers, remote.Close)
		}
		return c, nil
	}
}

func (c *spreadCluster) endpointOf(caller int) endpoint { return c.endpoints[caller%len(c.endpoints)] }

func (c *spreadCluster) Increment(ctx context.Context, caller int) (int64, error) {
	return c.endpointOf(caller).Add(ctx, contender.CounterKey, 1)
}

func (c *spreadCluster) PutWithTTL(ctx context.Context, caller int, key string, value []byte, ttl time.Duration) error {
	var opts []raftstore.WriteOption
	if ttl != 0 {
		opts = append(opts, raftstore.TTL(ttl))
	}

	_, err := c.endpointOf(caller).Put(ctx, key, value, opts...)
	return err
}

func (c *spreadCluster) GetWithTTL(ctx context.Context, key string) ([]byte, time.Duration, error) {
	kv, err := c.endpointOf(0).Get(ctx, key)
	if err != nil || kv.Expires.IsZero() {
		return kv.Value, 0, err
	}
	return kv.Value, time.Until(kv.Expires), nil
}

func (c *spreadCluster) Close() (err error) {
	for _, closeOne := range slices.Backward(c.closers) {
		err = errors.Join(err, closeOne())
	}
	return err
}

// updatedCounter increments by a read and a put in an Update.
type updatedCounter struct{ *spreadCluster }

func (c updatedCounter) Increment(ctx context.Context, caller int) (n int64, _ error) {
	_, err := c.endpointOf(caller).Update(ctx, func(tx *raftstore.Tx) (err error) {
		n, err = tx.Add(contender.CounterKey, 1)
		return err
	})
	return n, err
}
