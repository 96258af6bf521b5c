package main

import (
	"context"

	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/raftstore"
)

// singleNode is a node in a process of its own.
type singleNode struct{ *raftstore.Store }

func (s singleNode) Leads() bool { return s.Stats().Leading }

func (s singleNode) Put(ctx context.Context, key string, value []byte) error {
	_, err := s.Store.Put(ctx, key, value)
	return err
}

func startSingleNode(_ context.Context, dir string, index int, peers, _ []string) (contender.Node, error) {
	s, err := raftstore.Open(raftstore.Config{
		Name:            string(rune('a' + index)),
		Dir:             dir,
		Listen:          peers[index],
		Cluster:         "c",
		BootstrapExpect: len(peers),
		Join:            peers,
	})
	if err != nil {
		return nil, err
	}

	return singleNode{s}, nil
}
