package workload

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// The leader writes a schema.Report for each budget and autoscaler. Nothing here reads them back: they are for the API
// server.

func reportBudgets(ctx context.Context, env *Env) error {
	caches := cachesOf(env)
	return table.Reconcile(ctx, caches.budgets, env.reportBudget, table.ReconcileConfig{
		Held: env.Held, Workers: 2, MaxBackoff: 5 * time.Second, Logger: env.Logger,
		Also: []func(context.Context, func(string)) error{
			env.queueReported(budgetPrefix),
			table.Mapped(caches.ledger.counts.Watch, func(key string, _ budgetCounts) []string {
				return []string{key}
			}),
		},
	})
}

func (e *Env) reportBudget(ctx context.Context, key string) (time.Duration, error) {
	row, err := e.Store.Get(ctx, budgetPrefix+key, raftstore.Local())
	if err != nil {
		return 0, e.dropReport(ctx, budgetPrefix+key, err)
	}

	before := e.readReport(ctx, row)
	if age := time.Since(before.Written); before.Puts == row.Version && 0 <= age && age < countsInterval {
		return countsInterval - age, nil
	}
	if err := e.awaitLedger(ctx); err != nil {
		return 0, err
	}

	counts, ok := cachesOf(e).ledger.counts.Get(key)
	if !ok { // it is changing, and will be queued again
		return 0, nil
	}

	now := before
	now.Current = counts.healthy
	now.Wanted = counts.needed
	now.Expected = counts.expected
	if (now.Current > now.Wanted) != (before.Current > before.Wanted) {
		now.Changed = time.Now().UTC()
	}

	return 0, e.writeReport(ctx, row, before, now)
}

// reportAutoscaler takes the result of judgeAutoscaler.
func (e *Env) reportAutoscaler(ctx context.Context, row raftstore.KV, judged Status) error {
	a, invalid := decodeAutoscaler(row.Value) // judged has both errors
	if a.isForeign && invalid == nil {
		return nil
	}

	target, _ := findLocalTarget(ctx, e.Store, a.target)
	status, hasStatus := cachesOf(e).statuses.Get(target.Key)
	before := e.readReport(ctx, row)
	s := status.Value
	now := before
	now.Current = s.Active
	now.Wanted = s.Replicas
	now.Unable = judged.Message

	now.Inactive, now.Reason = s.Memory.Unscaled, ""
	if s.Memory.Autoscaler != a.key || s.Memory.Evaluated.IsZero() {
		now.Current = 0
		now.Wanted = 0
		now.Inactive, now.Reason = a.explainIdleness(s, hasStatus)
		s.Memory = Memory{}
	}

	now.Decision = (*schema.Decision)(s.Memory.Decision)
	now.Metrics, now.Failures = a.describeMetrics(s, loadFetched(ctx, e.Store, a.key, row.Mod))
	if i := slices.Index(now.Metrics, nil); i >= 0 {
		now.Inactive = cmp.Or(now.Inactive,
			"there is no reading of "+a.Targets[i].Metric+", or the pods do not request it")
	}

	if n := len(s.Memory.Scalings); n > 0 {
		now.Scaled = s.Memory.Scalings[n-1].Time
	}

	now.NoteTransitions(before, time.Now().UTC())
	return e.writeReport(ctx, row, before, now)
}

// explainIdleness says why the status of the autoscaler's target has no evaluation of this autoscaler.
func (a autoscaler) explainIdleness(target Status, exists bool) (message, reason string) {
	switch {
	case exists && target.Replicas == 0:
		return schema.MessageDisabled, schema.ReasonDisabled
	case !target.Memory.Evaluated.IsZero():
		return schema.MessageAmbiguous, schema.ReasonAmbiguous
	}
	return "its target has not been evaluated yet", schema.ReasonDisabled
}

// describeMetrics returns Report.Metrics and Report.Failures.
func (a autoscaler) describeMetrics(s Status, fetched schema.Fetched) (metrics []*schema.Metric, failures []string) {
	metrics = make([]*schema.Metric, len(a.Targets))
	d := s.Memory.Decision
	if d == nil || len(d.Read) != len(s.Memory.Current) {
		return metrics, nil
	}

	for i, met := range s.Memory.Current {
		// The evaluation may have been of an earlier version of the manifest.
		if at := d.Read[i]; 0 <= at && at < len(metrics) && a.Targets[at].Metric == met.Metric {
			metrics[at] = &schema.Metric{Value: met.Value, PerPod: met.PerPod, Utilization: met.Utilization}
		}
	}

	failures = make([]string, len(a.Targets))
	for i, t := range a.Targets {
		switch {
		case metrics[i] != nil:
		case t.isFetched:
			failures[i] = t.fetchedMetric(fetched).Failure
		case slices.Contains(s.Unread, a.describeMissingRequest(t)):
			failures[i] = schema.MessageNoRequest + t.Metric
		default:
			failures[i] = schema.MessageNoUsage
		}
	}

	return metrics, failures
}

// readReport begins a new one if the row has none.
func (e *Env) readReport(ctx context.Context, row raftstore.KV) (r schema.Report) {
	kv, err := e.Store.Get(ctx, reportPrefix+row.Key, raftstore.Local())
	if err != nil || json.Unmarshal(kv.Value, &r) != nil || r.Created != row.Create {
		now := time.Now().UTC()
		return schema.Report{Created: row.Create, Started: now, Changed: now}
	}
	return r
}

func (e *Env) writeReport(ctx context.Context, row raftstore.KV, before, now schema.Report) error {
	now.Puts = row.Version
	if bytes.Equal(encodeTree(before), encodeTree(now)) {
		return nil
	}
	now.Written = time.Now().UTC()
	_, err := e.Store.Put(ctx, reportPrefix+row.Key, encodeTree(now), e.Fenced())
	return err
}

// dropReport deletes that of a row, if the error of reading the row says that it is gone.
func (e *Env) dropReport(ctx context.Context, owner string, err error) error {
	if errors.Is(err, raftstore.ErrNotFound) {
		_, err = e.Store.Delete(ctx, reportPrefix+owner, e.Fenced())
	}
	return ignoreNotFound(err)
}

// queueReported queues the rows that have a report, since some may have gone while nobody led.
func (e *Env) queueReported(prefix string) func(context.Context, func(string)) error {
	return func(ctx context.Context, due func(string)) error {
		for kv, err := range e.Store.Range(ctx, raftstore.Range{Prefix: reportPrefix + prefix, KeysOnly: true},
			raftstore.Local()) {
			if err != nil {
				return err
			}
			due(kv.Key[len(reportPrefix+prefix):])
		}
		<-ctx.Done()
		return ctx.Err()
	}
}
