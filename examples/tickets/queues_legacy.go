package main

import (
	"context"
	"errors"
	"strconv"

	"github.com/clusterparts/clusterparts/raftstore"
)

// stored: v0.5.0
//
// That release leaves a queue's value empty, and uses the key's Version as the last number. A new service needs none
// of this file.

// takeAndConvert makes a counter of an old queue.
func takeAndConvert(ctx context.Context, store *raftstore.Store, queue string) (int64, error) {
	old, err := store.Get(ctx, queuePrefix+queue)
	if err != nil {
		return 0, err
	}

	number := int64(old.Version) + 1
	_, err = store.Put(ctx, old.Key, strconv.AppendInt(nil, number, 10), raftstore.IfRevision(old.Mod))
	if !errors.Is(err, raftstore.ErrConflict) {
		return number, err
	}

	return takeTicket(ctx, store, queue) // another caller was first
}

// lastNumber is KV.Int, but also reads an old queue.
func lastNumber(queue raftstore.KV) (int64, error) {
	if len(queue.Value) == 0 {
		return int64(queue.Version), nil
	}
	return queue.Int()
}
