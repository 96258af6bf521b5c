package main

import (
	"context"
	"errors"

	"github.com/clusterparts/clusterparts/raftstore"
)

// A queue is a counter with its last number. Adds never conflict, however many callers take from one queue.
const queuePrefix = "queues/"

func takeTicket(ctx context.Context, store *raftstore.Store, queue string) (int64, error) {
	number, err := store.Add(ctx, queuePrefix+queue, 1)
	if errors.Is(err, raftstore.ErrNotNumber) && !errors.Is(err, raftstore.ErrUnknownOutcome) {
		return takeAndConvert(ctx, store, queue)
	}
	return number, err
}

func lastTicket(ctx context.Context, store *raftstore.Store, queue string) (int64, error) {
	kv, err := store.Get(ctx, queuePrefix+queue)
	if errors.Is(err, raftstore.ErrNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	return lastNumber(kv)
}

func countTickets(ctx context.Context, store *raftstore.Store) (total int64, _ error) {
	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: queuePrefix}) {
		if err != nil {
			return 0, err
		}

		last, err := lastNumber(kv)
		if err != nil {
			return 0, err
		}
		total += last
	}
	return total, nil
}
