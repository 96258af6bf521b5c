package main

import (
	"context"
	"errors"

	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

func fromOutside(ctx context.Context, dir string) (contender.Cluster, error) {
	return startWithClient(ctx, dir)
}

func watchedFromOutside(ctx context.Context, dir string) (contender.Watched, error) {
	return startWithClient(ctx, dir)
}

// startWithClient returns a cluster whose leader is called from outside.
func startWithClient(ctx context.Context, dir string) (*cluster, error) {
	c, err := startAndAwaitLeader(ctx, dir, leader)
	if err != nil {
		return nil, err
	}

	c.client, err = client.Open(client.Config{
		Servers:     []string{c.call.AdvertisedHost()},
		OnlyServers: true,
		Cluster:     "c",
	})
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}

	return c, nil
}

// called returns the client, or else the node that is called.
func (c *cluster) called() table.Store {
	if c.client != nil {
		return c.client
	}
	return c.call
}
