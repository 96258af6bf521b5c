package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/raftstore"
)

func (s *PodStatus) askToStop(how Stop) {
	s.Stop = how
	s.Stopping = cmp.Or(s.Stopping, time.Now().UTC().Truncate(time.Second))
}

func (p *Pod) markEvictedTx(tx *raftstore.Tx, code, why string) {
	p.Status.Evicted = true
	p.Status.Cause, p.Status.Message = code, why

	switch {
	case p.HoldsFiles():
		p.Status.Stop = Fail
	case p.DeleteOnEviction:
		p.markAbortedTx(tx)
		p.Status.askToStop(Delete)
	default:
		p.Status.askToStop(Move)
	}
}

// DeleteWithinTx is DeleteTx with a grace period that replaces the pod's Grace. A later call can only shorten the
// period. DeleteWithinTx respects [Pods.HoldTx]. With a period of 0 or less, the row is removed at once, while the pod
// may still be running. A pod with AtMostOne is killed instead, and its row stays until the pod has stopped. A held pod
// finishes only when its node has said how it has ended, or is lost.
func (t *Pods) DeleteWithinTx(tx *raftstore.Tx, key string, grace time.Duration) error {
	return t.deletePodTx(tx, key, func(p *Pod) bool {
		if s, now := &p.Status, cmp.Or(p.Status.Grace, p.GracePeriod()); grace < now || grace > now && s.Stop == "" {
			s.Grace = min(max(grace, atOnce), maxDuration)
		}
		if p.Finished() {
			return p.Origin.Kind != Job
		}
		return grace <= 0 && !p.AtMostOne && !p.Status.Held
	})
}

// HoldTx sets whether a pod's row stays after the pod is deleted and has stopped, as Kubernetes' finalizers need. A pod
// that is held in this way has finished, and uses no resources of its node. Delete ends the hold. Errors:
// raftstore.ErrNotFound.
//
// The API server calls this method for a pod with finalizers.
func (t *Pods) HoldTx(tx *raftstore.Tx, key string, held bool) error {
	var isDeleted, isForced bool
	err := t.raw.UpdateTx(tx, key, func(p *Pod) error {
		p.Status.Held = held
		isDeleted, isForced = p.Status.Stop == Delete, p.Status.Grace == atOnce
		return nil
	})

	if err != nil || held || !isDeleted {
		return err
	}

	if isForced {
		return t.DeleteWithinTx(tx, key, 0)
	}
	return t.DeleteTx(tx, key)
}

// exitOfDeletion is the Exit.Message of a deleted pod whose node has not said how the pod has ended.
const exitOfDeletion = "it was deleted"

// isAbortedRun reports whether a Job's pod has ended only by being deleted. The Job does not count the row of such a
// pod, but see countAbortedPods.
func (p *Pod) isAbortedRun() bool {
	s := &p.Status
	if p.Origin.Kind != Job || !p.Finished() || s.Stop != Delete {
		return false
	}
	if s.Aborted || s.Outcome != "" {
		return true
	}

	// stored: v0.4.0
	return s.Exit != nil && cause.OrEarlier(s.Exit.Cause, s.Exit.Message) == cause.Deleted
}

// endHeldTx takes the place of the removal of the row. Like any finished pod, the pod still shows its addresses, by
// which the owner of a finalizer may have registered it.
func (p *Pod) endHeldTx(tx *raftstore.Tx) {
	s := &p.Status
	switch {
	case p.Finished():
	case s.Outcome != "":
		s.Phase = s.Outcome
	default:
		s.Phase, s.Outcome = Failed, Failed
		s.Exit = &Exit{
			Code:    137,
			Reason:  "ContainerStatusUnknown",
			Message: exitOfDeletion,
			Cause:   cause.Deleted,
			Started: s.Started,
			Time:    time.Now().UTC(),
		}
	}

	s.Placement = 0
	s.Ready = false
	s.Started = time.Time{}
	s.Ports = nil
	s.HostAddrs = nil
	tx.Delete(placementPrefix + p.Key())
}

// disruptionsKey begins the guard keys of the budgets.
const disruptionsKey = Prefix + "disruptions"

// DisruptTx evicts a pod within its disruption budgets, and works on any server. A pod that belongs to a set, has
// DeleteOnEviction, or is not running is deleted as by [Pods.DeleteWithinTx]. Any other pod is rescheduled. The
// argument why becomes the pod's message. A pod with KeepFiles and no set is only stopped or saved.
//
// If a budget selects the pod, DisruptTx reads all pods of the namespace. The transaction conflicts with any eviction,
// update or drain that takes a pod from the same budget meanwhile. Errors: ErrBudget; ErrProtected;
// raftstore.ErrNotFound; the errors of the store.
//
// The API server calls this method for an Eviction.
func (t *Pods) DisruptTx(ctx context.Context, tx *raftstore.Tx, key, why string, grace time.Duration) error {
	var stays, isToBeSaved bool
	err := t.raw.UpdateTx(tx, key, func(p *Pod) error {
		isToBeSaved = p.HoldsFiles() && p.SaveAtExpiry
		runs := p.Status.Node != "" && !p.Finished()
		stays = p.isKept() || runs && p.Origin.Kind == "" && !p.DeleteOnEviction
		if p.Status.Node == "" && p.Status.Stop == "" && !stays { // a Job's rules ask for this
			p.Status.Evicted = true
		}
		if !runs || p.Status.Stop != "" {
			return nil
		}

		if err := p.checkUnprotected(); err != nil {
			return err
		}

		err := t.checkBudgetsTx(ctx, tx, p)
		p.Status.Evicted = true
		p.Status.Cause, p.Status.Message = cause.EvictedByAPI, why
		if stays {
			p.markEvictedTx(tx, cause.EvictedByAPI, why)
		}

		return err
	})

	if err == nil && isToBeSaved {
		return t.raw.UpdateTx(tx, key, func(p *Pod) error {
			p.askToSave(why)
			return nil
		})
	}
	if err != nil || stays {
		return err
	}

	return t.DeleteWithinTx(tx, key, grace)
}

func (t *Pods) checkBudgetsTx(ctx context.Context, tx *raftstore.Tx, p *Pod) error {
	l := newBudgetLedger()
	for kv := range tx.Range(raftstore.Range{Prefix: budgetPrefix + p.Namespace + "/"}) {
		if b := new(Budget); json.Unmarshal(kv.Value, b) == nil && b.Selector != nil && b.Selector.Matches(p.Labels) {
			l.observeBudget(b.Key(), b)
		}
	}

	if len(l.budgets) == 0 {
		return nil
	}

	for budget := range l.budgets {
		_, _ = tx.Get(guardKeyOf(budget))
		tx.Put(guardKeyOf(budget), []byte(budget))
	}

	// These reads are beside the transaction, which would never commit in a busy namespace.
	then := raftstore.AtRevision(tx.Revision())
	decode := NewPodDecoder()
	for kv, err := range t.store.Range(ctx, raftstore.Range{Prefix: podPrefix + p.Namespace + "/"}, then) {
		if err != nil {
			return err
		}
		if other, err := decode(kv.Value); err == nil && len(l.budgetsOf(other.forBudgets())) > 0 {
			l.observePod(other.Key(), other)
		}
	}

	for owner := range l.budgetsByOwner {
		kv, err := t.store.Get(ctx, statusPrefix+owner, then)
		if s := new(Status); ignoreNotFound(err) != nil {
			return err
		} else if json.Unmarshal(kv.Value, s) == nil {
			l.observeStatus(owner, s)
		}
	}

	if budget := l.spendOn(&disruptions{taken: takenPods{}}, p, false); budget != "" {
		return budgetError(budget)
	}

	return nil
}
