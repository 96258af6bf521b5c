package storage

import (
	"context"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/raftstore"
)

// advancedKey has the time at which [Store.Advance] last wrote.
const advancedKey = kube.Prefix + "advanced"

// Advance gives an idle store a new revision, unless Advance has done so within the last interval, on any server. No
// object changes.
func (s *Store) Advance(ctx context.Context, interval time.Duration) error {
	_, err := s.kv.Update(ctx, func(tx *raftstore.Tx) error {
		row, _ := tx.Get(advancedKey) // an error of the store also fails the transaction
		last, err := time.Parse(time.RFC3339, string(row.Value))
		if err != nil || time.Since(last).Abs() >= interval {
			tx.Put(advancedKey, []byte(time.Now().Format(time.RFC3339)))
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("advancing the store's revision: %w", err)
	}

	return nil
}
