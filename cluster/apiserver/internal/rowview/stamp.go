package rowview

import (
	"context"
	"fmt"

	"golang.org/x/sync/errgroup"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/raftstore"
)

const stampsPerWrite = 256

// Stamp records the creation time of each row below the prefixes that has no side row yet. It runs until ctx ends or it
// fails.
func Stamp(ctx context.Context, store *raftstore.Store, prefixes ...string) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, prefix := range prefixes {
		g.Go(func() error { return stampRows(ctx, store, prefix) })
	}
	return g.Wait()
}

func stampRows(ctx context.Context, store *raftstore.Store, prefix string) error {
	var due []string
	for ev, err := range store.Watch(ctx, raftstore.Range{Prefix: prefix, KeysOnly: true}, raftstore.Local()) {
		if err != nil {
			return err
		}
		if ev.Op == clusterparts.Put {
			if side, _ := store.Get(ctx, storage.SidePrefix+ev.Key, raftstore.Local()); side.Mod < ev.Value.Create {
				due = append(due, ev.Key)
			}
		}

		if len(due) == stampsPerWrite || len(due) > 0 && ev.Op != clusterparts.Put {
			_, err := store.Update(ctx, func(tx *raftstore.Tx) error {
				stampTx(tx, due)
				return nil
			})
			if err != nil {
				return fmt.Errorf("recording the creation times of rows below %s: %w", prefix, err)
			}
			due = nil
		}
	}

	return clusterparts.ErrWatchEnded
}

func stampTx(tx *raftstore.Tx, keys []string) {
	r := kube.TxReader{Tx: tx}
	for _, key := range keys {
		row, _ := r.Get(key)
		if side, _ := r.Get(storage.SidePrefix + key); side.Mod < row.Create {
			storage.Side{Metadata: metav1.ObjectMeta{CreationTimestamp: metav1.Now()}}.PutTx(tx, key)
		}
	}
}
