package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// reading is a stored number for autoscaling.
type reading struct {
	Value float64   `json:"value"`
	Time  time.Time `json:"time"`
}

// Report stores the current value of a metric of a row's set as a whole, such as the length of its queue: see
// [Autoscale]. Repeat the report within Autoscale.MaxAge. Errors: *clusterparts.FieldError for a value that is negative
// or not finite, or an invalid name; raftstore.ErrNotFound if the row does not exist; the errors of the store.
func (t *Table[T]) Report(ctx context.Context, key, metric string, value float64) error {
	return putReading(ctx, t.owned.store, t.owned.prefix+key, metric, "", value)
}

// ReportMetric is [Table.Report] for one pod of a set, such as the requests that it serves per second.
func (t *Pods) ReportMetric(ctx context.Context, p Pod, metric string, value float64) error {
	if p.Origin.Kind == "" {
		return fieldError("Pod", p.Key(), "", "belongs to no set")
	}
	return putReading(ctx, t.store, p.Owner, metric, p.Name, value)
}

func putReading(ctx context.Context, store table.Store, owner, metric, pod string, value float64) error {
	v := newValidator("Reading of", owner)
	v.Check("metric", manifest.LabelKey(metric))
	checkRange(v, "value", value, 0, math.MaxFloat64)
	if err := v.Err(); err != nil {
		return err
	}

	data, _ := json.Marshal(reading{value, time.Now().UTC()}) // the value is finite
	_, err := store.Put(ctx, readingPrefix+owner+"|"+metric+"|"+pod, data, raftstore.If(raftstore.Exists(owner)))
	if errors.Is(err, raftstore.ErrConflict) {
		return fmt.Errorf("workload: reporting for %s: %w", owner, raftstore.ErrNotFound)
	}

	return err
}

// loadReadings returns the current readings of an owner by metric, and the keys of some that are too old.
func loadReadings(
	ctx context.Context, store *raftstore.Store, owner string, a *Autoscale, now time.Time,
) (map[string]Readings, []string, error) {
	all := map[string]Readings{}
	prefix := readingPrefix + owner + "|"
	var expired []string
	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: prefix}, raftstore.Local()) {
		if err != nil {
			return nil, nil, err
		}

		var r reading
		if json.Unmarshal(kv.Value, &r) != nil || now.Sub(r.Time).Abs() > cmp.Or(a.MaxAge, 2*time.Minute) {
			if len(expired) < maxPodsPerWrite {
				expired = append(expired, kv.Key)
			}
			continue
		}

		metric, pod, _ := strings.Cut(kv.Key[len(prefix):], "|")
		of := all[metric]
		if of.Pods == nil {
			of.Pods = map[string]float64{}
		}

		if pod == "" {
			of.Set = &r.Value
		} else {
			of.Pods[pod] = r.Value
		}

		all[metric] = of
	}

	return all, expired, nil
}

// maxFetchedAge is how long fetched numbers count. The API server renews them four times as often.
const maxFetchedAge = time.Minute

// loadFetched returns what the API server has fetched for one version of an autoscaler's manifest, or nothing.
func loadFetched(
	ctx context.Context, store *raftstore.Store, key string, written raftstore.Revision,
) (f schema.Fetched) {
	if key == "" {
		return f
	}

	kv, err := store.Get(ctx, schema.FetchedPrefix+manifestPrefix+key, raftstore.Local())
	if err != nil || json.Unmarshal(kv.Value, &f) != nil || f.Of != written {
		return schema.Fetched{}
	}

	return f
}

func (t Target) fetchedMetric(f schema.Fetched) schema.FetchedMetric {
	if t.position > len(f.Metrics) {
		return schema.FetchedMetric{}
	}
	return f.Metrics[t.position-1]
}

func (t Target) fetchedReadings(f schema.Fetched, now time.Time) Readings {
	if now.Sub(f.Time).Abs() > maxFetchedAge {
		return Readings{}
	}
	metric := t.fetchedMetric(f)
	return Readings{Set: metric.Total, Pods: metric.Pods}
}
