package autoscaling

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/podview"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// period is that of Kubernetes' autoscalers, and the default of a workload.Autoscale.
const period = 15 * time.Second

// worker serves one version of an autoscaler.
type worker struct {
	*Controller
	*autoscaler
	api      *api
	hasRival bool // another autoscaler scales the target

	selection podview.Selection // of the last evaluation of a target that is no set
}

func (w *worker) run(ctx context.Context) error {
	step := w.fetchForSet
	if w.isForeign() {
		step = w.scaleTarget
	}

	for {
		if err := step(ctx); err != nil {
			return err
		}
		if !retry.Sleep(ctx, period) {
			return ctx.Err()
		}
	}
}

var errNoSelector = errors.New("the HPA target's scale is missing a selector")

// fetchForSet writes nothing while the same failures go on, as for metrics that are reported from Go.
func (w *worker) fetchForSet(ctx context.Context) error {
	selectPods := sync.OnceValues(func() (string, error) {
		s, err := w.api.readScale(ctx, w.name.Namespace, w.spec.ScaleTargetRef)
		if err != nil {
			return "", err
		}
		if s.Status.Selector == "" {
			return "", errNoSelector
		}
		return s.Status.Selector, nil
	})

	began := time.Now().UTC()
	fetched := keys.Fetched{Of: w.row.Mod, Metrics: w.fetchMetrics(ctx, selectPods)}
	if slices.ContainsFunc(fetched.Metrics, func(m keys.FetchedMetric) bool {
		return m.Total != nil || m.Pods != nil
	}) {
		fetched.Time = began
	}

	if stored := w.readRow(ctx, w.fetchedKey(), new(keys.Fetched)); bytes.Equal(stored, kube.Encode(fetched)) {
		return nil
	}

	return w.update(ctx, func(tx *raftstore.Tx) { tx.Put(w.fetchedKey(), kube.Encode(fetched)) })
}

func (w *worker) fetchedKey() string { return keys.FetchedPrefix + w.row.Key }
func (w *worker) reportKey() string  { return keys.Reports + w.row.Key }

// readRow decodes a row of the replica as far as it can, and returns the row's value.
func (w *worker) readRow(ctx context.Context, key string, into any) []byte {
	row, _ := w.Store.Get(ctx, key, raftstore.Local()) // it may be missing
	_ = json.Unmarshal(row.Value, into)
	return row.Value
}

// update writes only while the autoscaler is still this version, and waits for the replica.
func (w *worker) update(ctx context.Context, write func(*raftstore.Tx)) error {
	rev, err := w.Store.Update(ctx, func(tx *raftstore.Tx) error {
		if row, err := tx.Get(w.row.Key); err == nil && row.Mod == w.row.Mod { // other errors fail the transaction
			write(tx)
		}
		return nil
	})

	if err == nil {
		err = w.Store.WaitRevision(ctx, rev)
	}
	if err != nil {
		return fmt.Errorf("storing what it has found: %w", err)
	}

	return nil
}
