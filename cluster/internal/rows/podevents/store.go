package podevents

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// ToStore returns the Sender of a server. It writes nothing in a cluster that has never had an API server.
func ToStore(store *raftstore.Store) Sender {
	return func(ctx context.Context, batch []Event) (bool, error) {
		if !hasReader(ctx, store) {
			return false, nil
		}

		data, err := json.Marshal(batch)
		if err != nil {
			return false, fmt.Errorf("encoding the events of pods: %w", err)
		}
		if _, err := store.Put(ctx, schema.PodEvents, data); err != nil {
			return false, fmt.Errorf("storing the events of pods: %w", err)
		}

		return true, nil
	}
}

func hasReader(ctx context.Context, store *raftstore.Store) bool {
	first := raftstore.Range{Prefix: schema.APIServer, KeysOnly: true, Limit: 1}
	for _, err := range store.Range(ctx, first, raftstore.Local()) {
		return err == nil
	}
	return false
}
