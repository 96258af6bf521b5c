package glue

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/validation"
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
	// a reason for people. Default: no pod is evicted, not even from a lost node.
	Evict func(row *T, why string)
}

// Schedule runs the scheduler's loop on a table, while held is held. Call Schedule from the function of Store.Lead. cfg
// needs Nodes, such as those of [SchedulerNodes]. Leave its Pods, Bind and Evict nil.
//
// The loop starts once it has seen all placements of earlier holders. Each of its writes depends on the fence, so a
// former leader that has not noticed its loss changes nothing. The loop never revives a deleted row, and never binds a
// pod that another writer has bound.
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

	s := &tableScheduler[T]{pods: pods, held: held, rows: newRowIndex()}
	group, running := errgroup.WithContext(ctx)
	group.Go(func() error { return s.runLoop(running, cfg) })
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

	if cfg.Pods != nil || cfg.Bind != nil || cfg.Evict != nil {
		errs.Add("cfg", "must leave Pods, Bind and Evict to the PodTable")
	}
	return errs.Err()
}

// tableScheduler is the state of one call of Schedule.
type tableScheduler[T any] struct {
	pods PodTable[T]
	held *raftstore.Held
	rows *rowIndex
}

func (s *tableScheduler[T]) runLoop(ctx context.Context, cfg loop.Config) error {
	cache, err := table.OpenCache(ctx, s.pods.Table)
	if err != nil {
		return fmt.Errorf("glue: loading the pods of %s: %w", s.pods.Table.Prefix(), err)
	}
	defer cache.Close()

	// A table that reads locally may lack placements, and the loop would give their room away again.
	if err := cache.WaitRevision(ctx, s.held.Since()); err != nil {
		return fmt.Errorf("glue: waiting for the placements of earlier leaders: %w", err)
	}

	cfg.Pods = s.rows.observe(clusterparts.Map(cache.Watch, s.pods.Pod))
	cfg.Bind = s.bind
	if s.pods.Evict != nil {
		cfg.Evict = s.evict
	}
	return loop.Run(ctx, cfg)
}

// errOvertaken ends the update of a row that has changed since the loop's decision.
var errOvertaken = errors.New("glue: the row has changed")

func (s *tableScheduler[T]) bind(ctx context.Context, to scheduler.Placement) error {
	return s.updateRow(ctx, to.Pod, func(row *T, pod scheduler.Pod) error {
		if !pod.Pending() {
			return errOvertaken
		}
		s.pods.Bind(row, to)
		return nil
	})
}

func (s *tableScheduler[T]) evict(ctx context.Context, ref scheduler.PodRef, why string) error {
	return s.updateRow(ctx, ref, func(row *T, pod scheduler.Pod) error {
		if pod.Node == "" {
			return errOvertaken
		}
		s.pods.Evict(row, why)
		return nil
	})
}

// updateRow changes a pod's row under the fence, if the pod is still where the loop has seen it. If not, there is
// nothing to retry: the watch brings the news.
func (s *tableScheduler[T]) updateRow(
	ctx context.Context, ref scheduler.PodRef, change func(*T, scheduler.Pod) error,
) error {
	seen, exists := s.rows.find(ref)
	if !exists {
		return nil
	}

	_, err := s.pods.Table.Update(ctx, seen.key, func(row *T) error {
		pod, isPod := s.pods.Pod(*row)
		if !isPod || pod.Ref() != ref || pod.Node != seen.node {
			return errOvertaken
		}
		return change(row, pod)
	}, raftstore.If(s.held.Fence()))

	if errors.Is(err, errOvertaken) || errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}
	return err
}
