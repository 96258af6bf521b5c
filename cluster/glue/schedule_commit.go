package glue

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

// bind stores the bindings in one transaction, or in several if they are too large for one.
func (s *tableScheduler[T]) bind(ctx context.Context, bindings []loop.Binding) error {
	err := s.commit(ctx, func(tx *raftstore.Tx) error { return s.bindTx(ctx, tx, bindings) })
	if !errors.Is(err, raftstore.ErrTooLarge) || len(bindings) == 1 {
		return err
	}

	half := len(bindings) / 2
	if err := s.bind(ctx, bindings[:half]); err != nil {
		return err
	}
	if err := s.bind(ctx, bindings[half:]); err != nil {
		// The error must not say that nothing was written, since the first half was.
		return errors.New("glue: binding the rest of a gang: " + err.Error())
	}
	return nil
}

func (s *tableScheduler[T]) bindTx(ctx context.Context, tx *raftstore.Tx, bindings []loop.Binding) error {
	if s.stalled != nil {
		s.stalled.catchUp(ctx)
	}

	// The guards come before the checks: whatever the loop has not seen by its check is a conflict.
	guards, err := s.guardNodes(ctx, tx, bindings)
	if err != nil {
		return err
	}

	if err := s.guardGangAndQuotas(ctx, tx, bindings[0].Pod); err != nil { // a call has one gang or one pod
		return err
	}
	s.rows.guardMembers(tx, bindings[0].Pod)

	for _, b := range bindings {
		if err := s.rows.expectBinding(tx, b.Placement); err != nil {
			return err
		}

		err := s.updateRow(tx, b.Pod, guards, func(row *T, pod scheduler.Pod) error {
			if err := b.Check(pod); err != nil {
				return err
			}
			s.pods.Bind(row, b.Placement)
			return nil
		})
		if err != nil {
			return err
		}
		guards = nil // once is enough
	}

	return nil
}

// guardNodes makes the transaction depend on the rows of the bindings' nodes, and of the pods on those nodes.
func (s *tableScheduler[T]) guardNodes(
	ctx context.Context, tx *raftstore.Tx, bindings []loop.Binding,
) (guards []raftstore.Cond, _ error) {
	isGuarded := map[string]bool{}
	for _, b := range bindings {
		if isGuarded[b.Node] {
			continue
		}
		isGuarded[b.Node] = true

		if err := s.nodes.guard(ctx, tx, b.Node); err != nil {
			return nil, err
		}
		guards = append(guards, s.rows.guardPodsOn(tx, b.Node)...)
	}

	return guards, nil
}

func (s *tableScheduler[T]) guardGangAndQuotas(ctx context.Context, tx *raftstore.Tx, pod scheduler.PodRef) error {
	if err := s.gangs.guard(ctx, tx, s.rows.gangOf(pod)); err != nil {
		return err
	}
	return s.quotas.guard(ctx, tx, pod.Namespace)
}

func (s *tableScheduler[T]) evict(ctx context.Context, e loop.Eviction) error {
	var budgets []string
	if e.Reason != loop.NodeLost && e.Reason != loop.Tainted {
		budgets = s.state.BudgetsOf(e.Pod)
	}
	if len(budgets) > 0 && time.Now().Before(s.budgetsCurrentAt) {
		return fmt.Errorf("%w: an earlier leader may have spent the budget %s", loop.ErrOutdated, budgets[0])
	}

	return s.commit(ctx, func(tx *raftstore.Tx) error {
		if err := s.nodes.guard(ctx, tx, e.Node); err != nil {
			return err
		}
		for _, key := range budgets {
			if err := s.budgets.guard(ctx, tx, key); err != nil {
				return err
			}
		}

		if key := s.rows.find(e.For); key != "" {
			_, _ = tx.Get(s.rows.prefix + key) // only so that a change is a conflict
		}
		if err := s.guardGangAndQuotas(ctx, tx, e.For); err != nil {
			return err
		}
		if err := s.gangs.guard(ctx, tx, s.rows.gangOf(e.Pod)); err != nil { // with a lower Min, it may stay
			return err
		}

		return s.updateRow(tx, e.Pod, nil, func(row *T, pod scheduler.Pod) error {
			if pod.Node != e.Node {
				return loop.ErrOutdated
			}
			if err := e.Check(); err != nil {
				return err
			}
			s.pods.EvictFor(row, e.Reason, e.Why)
			return nil
		})
	})
}

// updateRow changes the row of a pod, if the guards hold at the commit.
func (s *tableScheduler[T]) updateRow(
	tx *raftstore.Tx, ref scheduler.PodRef, guards []raftstore.Cond, change func(*T, scheduler.Pod) error,
) error {
	key := s.rows.find(ref)
	if key == "" {
		return loop.ErrOutdated
	}

	return s.pods.Table.UpdateTx(tx, key, func(row *T) error {
		pod, isPod := s.pods.Pod(*row)
		if !isPod || pod.Ref() != ref {
			return loop.ErrOutdated
		}
		return change(row, pod)
	}, raftstore.If(guards...))
}

// commit runs a transaction under the fence. f starts once the loop has seen the pods of the transaction's revision.
func (s *tableScheduler[T]) commit(ctx context.Context, f func(*raftstore.Tx) error) error {
	_, err := table.StoreOf(s.pods.Table).Update(ctx, func(tx *raftstore.Tx) error {
		if err := s.awaitPods(ctx, tx.Revision()); err != nil {
			return err
		}
		return f(tx)
	}, raftstore.If(s.held.Fence()))

	switch {
	case err == nil, errors.Is(err, raftstore.ErrUnknownOutcome), errors.Is(err, loop.ErrOutdated):
		return err
	case errors.Is(err, raftstore.ErrConflict):
		return fmt.Errorf("%w: %w", loop.ErrOutdated, err)
	default:
		return fmt.Errorf("%w: %w", clusterparts.ErrNotWritten, err)
	}
}

func (s *tableScheduler[T]) awaitPods(ctx context.Context, rev raftstore.Revision) error {
	if err := s.cache.WaitRevision(ctx, rev); err != nil { // which asks the store for progress
		return err
	}
	return s.rows.delivered.Wait(ctx, rev)
}

// awaitOutcomes is the loop's AwaitPods. A write with an unknown outcome, as on a full disk, may still be applied until
// a later one has passed through the log. The second transaction then reads a revision that includes it.
func (s *tableScheduler[T]) awaitOutcomes(ctx context.Context) error {
	writeNothing := func(*raftstore.Tx) error { return nil }
	if err := s.commit(ctx, writeNothing); err != nil {
		return err
	}
	return s.commit(ctx, writeNothing)
}
