package main

import (
	"cmp"
	"context"
	"strconv"

	"github.com/clusterparts/clusterparts/bench/contender"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
)

// startCounter starts a cluster with a client in process for each node.
func startCounter(ctx context.Context, dir string) (contender.Counter, error) {
	c, err := start(ctx, dir, "error")
	if err != nil {
		return nil, err
	}

	for _, n := range c.nodes {
		c.clients = append(c.clients, v3client.New(n.Server))
	}
	return c, nil
}

// Increment uses the STM with its default isolation, whose failed commit also fetches the value for the next attempt.
func (c *cluster) Increment(ctx context.Context, caller int) (n int64, _ error) {
	increment := func(stm concurrency.STM) error {
		old, err := strconv.ParseInt(cmp.Or(stm.Get(contender.CounterKey), "0"), 10, 64)
		if err != nil {
			return err
		}

		n = old + 1
		stm.Put(contender.CounterKey, strconv.FormatInt(n, 10))
		return nil
	}

	_, err := concurrency.NewSTM(c.clients[caller%len(c.clients)], increment, concurrency.WithAbortContext(ctx))
	return n, err
}
