package eventlog

import (
	"context"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/raftstore"
)

// MaxWarnings is how many events [StoreWarnings] takes at once.
const MaxWarnings = maxPerWrite

// Warning is an event of the type Warning from one of the server's controllers.
type Warning struct {
	About           corev1.ObjectReference
	Reason, Message string
}

// StoreWarnings stores at most [MaxWarnings] events in one write.
func StoreWarnings(ctx context.Context, store *raftstore.Store, warnings []Warning) error {
	var all []record
	for _, w := range warnings {
		all = append(all, record{
			About: w.About, Time: time.Now(), Reason: w.Reason, Message: events.Shorten(w.Message), Warning: true,
		})
	}

	return storeRecords(ctx, store, all)
}

func storeRecords(ctx context.Context, store *raftstore.Store, all []record) error {
	if len(all) == 0 {
		return nil
	}

	_, err := store.Update(ctx, func(tx *raftstore.Tx) error {
		appendBatch(tx, all)
		return nil
	})
	if err != nil {
		return fmt.Errorf("storing events: %w", err)
	}

	return nil
}
