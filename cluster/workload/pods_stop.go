package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

func (s *PodStatus) askToStop(how Stop) {
	s.Stop, s.Stopping = how, cmp.Or(s.Stopping, time.Now().UTC().Truncate(time.Second))
}

func (p *Pod) markEvicted(why string) {
	p.Status.Evicted, p.Status.Message = true, why
	if p.DeleteOnEviction {
		p.Status.askToStop(Delete)
	} else {
		p.Status.askToStop(Move)
	}
}

// DeleteWithinTx is DeleteTx with another time to stop than the pod's Grace, which a later call can only shorten. It
// obeys [Pods.HoldTx]. With 0 or less the row goes at once, while the pod may still run; one with AtMostOne is killed,
// and its row waits for that.
func (t *Pods) DeleteWithinTx(tx *raftstore.Tx, key string, grace time.Duration) error {
	return t.deletePodTx(tx, key, func(p *Pod) bool {
		if s, now := &p.Status, cmp.Or(p.Status.Grace, p.GracePeriod()); grace < now || grace > now && s.Stop == "" {
			s.Grace = min(max(grace, atOnce), maxDuration)
		}
		if p.Finished() {
			return p.Origin.Kind != Job
		}
		return grace <= 0 && !p.AtMostOne
	})
}

// HoldTx says whether the row of a pod without a set stays once the pod is deleted and has stopped, as for Kubernetes'
// finalizers. Such a pod has finished, and holds nothing of its node. Delete ends the hold.
// Errors: raftstore.ErrNotFound; *clusterparts.FieldError for a pod of a set.
func (t *Pods) HoldTx(tx *raftstore.Tx, key string, held bool) error {
	isDeleted := false
	err := t.raw.UpdateTx(tx, key, func(p *Pod) error {
		if p.Origin.Kind != "" {
			return fieldError("Pod", key, "", "belongs to "+p.Owner+", and cannot be held")
		}
		p.Status.Held, isDeleted = held, p.Status.Stop == Delete
		return nil
	})

	if err != nil || held || !isDeleted {
		return err
	}

	return t.DeleteTx(tx, key)
}

// endHeldTx takes the place of the removal of the row.
func (p *Pod) endHeldTx(tx *raftstore.Tx) {
	s := &p.Status
	if !p.Finished() {
		s.Phase, s.Exit = Failed, &Exit{
			Code:    137,
			Reason:  "ContainerStatusUnknown",
			Message: "it was deleted",
			Started: s.Started,
			Time:    time.Now().UTC(),
		}
	}

	s.Placement, s.Ready, s.Started, s.Addrs, s.Ports = 0, false, time.Time{}, nil, nil
	tx.Delete(placementPrefix + p.Key())
}

// disruptionsKey is written with each eviction that a budget has allowed, so that two cannot both take its last pod.
const disruptionsKey = Prefix + "disruptions"

// DisruptTx evicts a pod within its disruption budgets, on any server. One of a set, one with DeleteOnEviction, and one
// that does not run are deleted as by [Pods.DeleteWithinTx]; any other is rescheduled. why becomes its message.
//
// If a budget selects the pod, all pods of its namespace are read. A pod that the leader stops at the same moment, for
// an update or a drain, may not be counted. Errors: ErrBudget; raftstore.ErrNotFound; those of the store.
func (t *Pods) DisruptTx(ctx context.Context, tx *raftstore.Tx, key, why string, grace time.Duration) error {
	moves := false
	err := t.raw.UpdateTx(tx, key, func(p *Pod) error {
		runs := p.Status.Node != "" && !p.Finished()
		moves = runs && p.Origin.Kind == "" && !p.DeleteOnEviction
		if !runs || p.Status.Stop != "" {
			return nil
		}

		err := t.checkBudgetsTx(ctx, tx, p)
		p.Status.Evicted, p.Status.Message = true, why
		if moves {
			p.Status.askToStop(Move)
		}

		return err
	})

	if err != nil || moves {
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

	_, _ = tx.Get(disruptionsKey) // only for the conflict
	tx.Put(disruptionsKey, []byte(p.Key()))

	// These reads are beside the transaction, which would never commit in a busy namespace.
	then, decode := raftstore.AtRevision(tx.Revision()), NewPodDecoder()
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

	if budget := l.spendOn(p, false); budget != "" {
		return fmt.Errorf("%w: %s", ErrBudget, budget)
	}

	return nil
}
