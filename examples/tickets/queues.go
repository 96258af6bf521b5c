package main

import (
	"context"
	"errors"

	"github.com/clusterparts/clusterparts/raftstore"
)

// A queue is a key. The store counts the puts of each key in its Version, which is the queue's last number. So callers
// never conflict, however many take from one queue.
const queuePrefix = "queues/"

func takeTicket(ctx context.Context, store *raftstore.Store, queue string) (uint64, error) {
	result, err := store.Txn(ctx, raftstore.Txn{Then: []raftstore.Op{
		{Kind: raftstore.PutKey, Key: queuePrefix + queue},
		{Kind: raftstore.GetKey, Key: queuePrefix + queue},
	}})
	if err != nil {
		return 0, err
	}

	return result.Results[1].KVs[0].Version, nil
}

func lastTicket(ctx context.Context, store *raftstore.Store, queue string) (uint64, error) {
	kv, err := store.Get(ctx, queuePrefix+queue)
	if errors.Is(err, raftstore.ErrNotFound) {
		return 0, nil
	}
	return kv.Version, err
}

func countTickets(ctx context.Context, store *raftstore.Store) (total uint64, _ error) {
	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: queuePrefix}) {
		if err != nil {
			return 0, err
		}
		total += kv.Version
	}
	return total, nil
}
