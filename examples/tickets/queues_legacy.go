package main

import (
	"context"
	"errors"
	"strconv"

	"github.com/clusterparts/clusterparts/raftstore"
)

// compat: v0.5.0
//
// That release leaves a queue's value empty, and uses the key's Version as the last number. Every write of a queue
// takes exactly one ticket, so a counter always equals its Version, and both kinds of writes can mix in any order.
// A new service needs none of this file.

// takeLegacyTicket takes the ticket if an old replica or an old queue has made Add fail. Otherwise it returns addErr.
func takeLegacyTicket(ctx context.Context, store *raftstore.Store, queue string, addErr error) (int64, error) {
	switch {
	case errors.Is(addErr, raftstore.ErrUnknownOutcome):
		return 0, addErr
	case errors.Is(addErr, raftstore.ErrVersion):
		return takeByVersion(ctx, store, queue)
	case errors.Is(addErr, raftstore.ErrNotNumber):
		return takeAndConvert(ctx, store, queue)
	}
	return 0, addErr
}

// takeByVersion writes without a condition, so that the writes of old replicas cannot starve it.
func takeByVersion(ctx context.Context, store *raftstore.Store, queue string) (int64, error) {
	result, err := store.Txn(ctx, raftstore.Txn{Then: []raftstore.Op{
		{Kind: raftstore.PutKey, Key: queuePrefix + queue},
		{Kind: raftstore.GetKey, Key: queuePrefix + queue},
	}})
	if err != nil {
		return 0, err
	}
	return lastNumber(result.Results[1].KVs[0])
}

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
