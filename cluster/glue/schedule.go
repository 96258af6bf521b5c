package glue

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

// PodTable tells [Schedule] how the rows of a table stand for pods. The functions are called concurrently, and perhaps
// several times for one change, so they must have no effect beyond the row.
type PodTable[T any] struct {
	// Table has the rows, under any keys. Required. To bind and evict also the rows that were stored under laxer rules
	// than T's Validate has now, pass a table with SkipValidation.
	Table *table.Table[T]
	// Pod returns a row as the scheduler sees it, or false to leave the row out. Each row's pod needs a Namespace and
	// Name of its own. Pod must not modify the row's maps and slices. Required.
	Pod func(row T) (scheduler.Pod, bool)
	// Bind records a placement in the row of a pending pod, so that Pod reports the node. Required.
	Bind func(row *T, to scheduler.Placement)
	// Evict clears the row's node, so that the pod is placed again, or marks the row so that Pod leaves it out. why is
	// a reason for people. Default: without EvictFor no pod is evicted, not even from a lost node.
	Evict func(row *T, why string)
	// EvictFor replaces Evict, and also gets the reason as a value. It may mark the row so that Pod reports it as
	// Terminating, and leave the rest to the pod's node. For [loop.NodeLost] it must do what Evict does, also to a row
	// that is marked already, since that node will not. Default: Evict is used.
	EvictFor func(row *T, reason loop.Reason, why string)
}

// Schedule runs the scheduler's loop on a table, while held is held. Call Schedule from the function of Store.Lead. cfg
// needs Nodes, such as those of [SchedulerNodes]. Leave its Pods, and the functions that bind and evict, nil. Its
// AwaitPods is not used.
//
// The loop starts once it has seen all placements of earlier holders. Each of its writes depends on the fence, so a
// former leader that has not noticed its loss changes nothing. Pods of equal priority start in the order in which their
// rows were created.
//
// A binding is stored only while the pod is pending as it was planned, and fits beside the pods on its node. An
// eviction is stored only while the pod is unchanged and the reason holds. If Nodes is the watch of a table in the same
// store, also through clusterparts.Map or Merge, each write depends on the node's row too. The same holds for Gangs,
// and for the quotas that Quotas has delivered. Another writer that binds pods or revives finished ones is seen only up
// to the revision that the write has read, so it should leave placing to the loop.
//
// A budget may lag ConfirmWithin behind an eviction, also one of an earlier holder. So no eviction spends a budget in
// the first ConfirmWithin. After that it depends on the rows of its budgets, as on the node's.
//
// The members of a gang are bound in one transaction, unless they exceed the store's limit. If a gang is below its
// minimum and its pending members do not fit, the others are evicted, also without cfg.Preempt.
//
// If the table is on a raftstore.Store whose Quorum reports the disk of a voter, or that the voter lags, the node with
// that name gets no new pods: it has the taint node.kubernetes.io/store-unavailable:NoSchedule.
//
// If the table is on a store that runs [Discover], and this machine's gossip stays degraded for LostAfter and ten more
// seconds while that of another voter is not, Schedule passes the lock to a waiting candidate. The lock then ends with
// raftstore.ErrLost, so Lead campaigns again.
//
// Schedule returns nil when ctx ends. Otherwise Schedule returns Held.Err (nil after Release), the error of a watch, or
// joined *clusterparts.FieldErrors for the arguments.
func Schedule[T any](ctx context.Context, held *raftstore.Held, pods PodTable[T], cfg loop.Config) error {
	if err := checkSchedule(held, pods, &cfg); err != nil {
		return err
	}

	group, running := errgroup.WithContext(ctx)
	group.Go(func() error { return runLoop(running, held, pods, cfg) })
	if store, isReplica := table.StoreOf(pods.Table).(*raftstore.Store); isReplica && cfg.LostAfter != loop.Never {
		group.Go(func() error { return yieldIfDegraded(running, store, held, cfg) })
	}
	group.Go(func() error {
		select {
		case <-held.Done():
			return raftstore.ErrLost
		case <-running.Done():
			return nil
		}
	})

	switch err := group.Wait(); {
	case ctx.Err() != nil:
		return nil
	case chans.IsClosed(held.Done()):
		return held.Err()
	default:
		return err
	}
}

func checkSchedule[T any](held *raftstore.Held, pods PodTable[T], cfg *loop.Config) error {
	errs := validation.FieldErrors{Object: "glue.Schedule"}
	if held == nil {
		errs.Add("held", "is nil")
	}

	if pods.Table == nil {
		errs.Add("pods.Table", "is required")
	}
	if pods.Pod == nil {
		errs.Add("pods.Pod", "is required")
	}
	if pods.Bind == nil {
		errs.Add("pods.Bind", "is required")
	}
	if pods.Evict != nil && pods.EvictFor != nil {
		errs.Add("pods.EvictFor", "cannot be set together with Evict")
	}

	hasWrites := cfg.Bind != nil || cfg.Evict != nil || cfg.CommitBindings != nil || cfg.CommitEviction != nil
	if cfg.Pods != nil || hasWrites {
		errs.Add("cfg", "must leave Pods, Bind, Evict, CommitBindings and CommitEviction to the PodTable")
	}
	if cfg.Nodes == nil {
		errs.Add("Nodes", "required")
	}
	return errs.Err()
}

// defaultConfirmWithin is the default of loop.Config.ConfirmWithin.
const defaultConfirmWithin = 10 * time.Second

// tableScheduler is the state of one call of Schedule.
type tableScheduler[T any] struct {
	pods    PodTable[T]
	held    *raftstore.Held
	cache   *table.Cache[T]
	rows    *rowIndex
	nodes   *premiseRows[scheduler.Node]
	gangs   *premiseRows[scheduler.Gang]
	quotas  *premiseRows[scheduler.Quota]
	budgets *premiseRows[scheduler.Budget]
	stalled *stalledNodes // nil for a client of the store

	state            *scheduler.State
	budgetsCurrentAt time.Time // from then on, the budgets show the evictions of earlier holders
}

func runLoop[T any](ctx context.Context, held *raftstore.Held, pods PodTable[T], cfg loop.Config) error {
	store, prefix := table.StoreOf(pods.Table), pods.Table.Prefix()
	cache, err := table.OpenCache(ctx, pods.Table)
	if err != nil {
		return fmt.Errorf("glue: loading the pods of %s: %w", prefix, err)
	}
	defer cache.Close()

	// A table that reads locally may lack placements, and the loop would give their room away again.
	if err := cache.WaitRevision(ctx, held.Since()); err != nil {
		return fmt.Errorf("glue: waiting for the placements of earlier leaders: %w", err)
	}

	arrival, err := readArrivals(ctx, store, prefix)
	if err != nil {
		return fmt.Errorf("glue: reading the order of the pods of %s: %w", prefix, err)
	}

	if cfg.State == nil {
		cfg.State, _ = scheduler.New(cfg.Scheduler) // loop.Run reports the error
	}

	s := &tableScheduler[T]{
		pods: pods, held: held, cache: cache, rows: newRowIndex(prefix),
		nodes:   newPremiseRows(store, "node", scheduler.Node.Key),
		gangs:   newPremiseRows(store, "gang", scheduler.Gang.Key),
		quotas:  newPremiseRows(store, "the quotas of", func(q scheduler.Quota) string { return q.Namespace }),
		budgets: newPremiseRows(store, "budget", scheduler.Budget.Key),
		state:   cfg.State, budgetsCurrentAt: time.Now().Add(cmp.Or(cfg.ConfirmWithin, defaultConfirmWithin)),
	}

	cfg.Pods = s.rows.observe(watch.SortSnapshot(clusterparts.Map(cache.Watch, pods.Pod), arrival))
	cfg.Nodes, cfg.Budgets = s.nodes.observe(cfg.Nodes), s.budgets.observe(cfg.Budgets)
	cfg.Gangs, cfg.Quotas = s.gangs.observe(cfg.Gangs), s.quotas.observe(cfg.Quotas)
	if replica, isReplica := store.(*raftstore.Store); isReplica {
		s.stalled = newStalledNodes(replica)
		cfg.Nodes = s.stalled.taint(cfg.Nodes)
	}

	cfg.CommitBindings, cfg.AwaitPods, cfg.EvictIncompleteGangs = s.bind, s.awaitOutcomes, true
	if pods.Evict != nil {
		s.pods.EvictFor = func(row *T, _ loop.Reason, why string) { pods.Evict(row, why) }
	}
	if s.pods.EvictFor != nil {
		cfg.CommitEviction = s.evict
	}
	return loop.Run(ctx, cfg)
}

// readArrivals returns a function that ranks the rows by their creation. Rows that are created later come last.
func readArrivals(ctx context.Context, store table.Store, prefix string) (func(string, scheduler.Pod) uint64, error) {
	created := map[string]raftstore.Revision{}
	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: prefix, KeysOnly: true}) {
		if err != nil {
			return nil, err
		}
		created[strings.TrimPrefix(kv.Key, prefix)] = kv.Create
	}

	return func(key string, _ scheduler.Pod) uint64 { return cmp.Or(created[key], math.MaxUint64) }, nil
}
