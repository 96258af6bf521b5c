package workload

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Each budget has a guard key. A transaction that takes pods from the budget writes the key, and commits only if nobody
// else has written the key since the pods were counted. So such transactions follow each other, whichever server makes
// them, and each one counts what the earlier ones have taken.

// guardKeys is how many keys the budgets share. Sharing costs a rare repetition, and no key ever has to be deleted.
const guardKeys = 256

func guardKeyOf(budget string) string {
	return fmt.Sprintf("%s/%02x", disruptionsKey, crc32.ChecksumIEEE([]byte(budget))%guardKeys)
}

// disruptions are what one transaction takes from the budgets of one namespace.
type disruptions struct {
	namespace string
	// counted is a revision that the ledger had reached before the first pod was taken. It is 0 until then.
	counted raftstore.Revision
	taken   takenPods
	// unready are the keys of the pods that a budget selects, and that go for free because they are not ready.
	unready []string
}

// takenPods has an entry for each budget that selects a pod which is stopped, with the number of the healthy ones.
type takenPods map[string]int

// spendInto adds a pod to the disruptions, or returns the key of a budget that forbids it.
func (e *Env) spendInto(ctx context.Context, d *disruptions, p *Pod, forUpdate bool) (exhausted string, err error) {
	if d.counted == 0 {
		rev := e.Store.Revision()
		if err := e.awaitLedger(ctx); err != nil {
			return "", err
		}
		d.namespace, d.counted, d.taken = p.Namespace, rev, takenPods{}
	}

	return cachesOf(e).ledger.spendOn(d, p, forUpdate), nil
}

// commitTx lets a transaction commit only while the decisions hold, and otherwise returns errOutdated. d may be nil.
func (d *disruptions) commitTx(tx *raftstore.Tx, pods *Pods) error {
	if d == nil {
		return nil
	}

	for _, key := range d.unready { // an eviction may have relied on one that has become ready
		if row, err := pods.raw.GetTx(tx, key); err == nil && row.Value.isHealthy() {
			return errOutdated
		}
	}

	if d.counted == 0 {
		return nil
	}

	for budget := range tx.Range(raftstore.Range{Prefix: budgetPrefix + d.namespace + "/", KeysOnly: true}) {
		if budget.Mod > d.counted {
			return errOutdated
		}
	}

	for budget := range d.taken {
		guard, _ := tx.Get(guardKeyOf(budget)) // an error of the store also fails the transaction
		if guard.Mod > d.counted {
			return errOutdated
		}
		tx.Put(guardKeyOf(budget), []byte(budget))
	}

	return nil
}

// planWithinBudgets plans the next changes of a set. Their transaction has to call commitTx of Changes.disruptions.
func (c *ownerController) planWithinBudgets(ctx context.Context, m *managedSet, in Input) (Changes, error) {
	var failure error
	d := new(disruptions)
	changes := m.planner.planChanges(in, func(p *Pod) string {
		exhausted, err := c.spendInto(ctx, d, p, true)
		if err != nil {
			failure = err
			return "that cannot be read"
		}
		return exhausted
	})

	for i := range changes.Delete {
		p := &changes.Delete[i]
		if p.isActive() && !p.isHealthy() && len(c.ledger.listBudgetsOf(p)) > 0 {
			d.unready = append(d.unready, p.Key())
		}
	}

	if len(changes.Delete) > 0 {
		changes.disruptions = d
	}

	return changes, failure
}

// ErrProtected means that a pod is not evicted because of Pod.Protected.
var ErrProtected = errors.New("workload: the pod is protected")

// checkUnprotected belongs into the transaction that evicts the pod, which may have been taken since it was chosen.
func (p *Pod) checkUnprotected() error {
	switch {
	case !p.Protected:
		return nil
	case p.Expires.IsZero():
		return fmt.Errorf("%w: %s, which has no expiry", ErrProtected, p.Key())
	}
	return fmt.Errorf("%w: %s, which expires at %s", ErrProtected, p.Key(), p.Expires.Format(time.RFC3339))
}

// Evict is [Pods.Evict] within the disruption budgets. Errors: ErrBudget, with the budget's key; ErrProtected; the
// errors of the store.
func (e *Env) Evict(ctx context.Context, key, why string) error {
	return e.evict(ctx, key, eviction{cause.Evicted, why})
}

// Preempt evicts a pod to make room for one of higher priority: like [Env.Evict] if withinBudgets is set, and otherwise
// like [Env.ForceEvict], with the same errors. The pod's status names preemption as the cause. A pod that keeps files
// is spared, with ErrProtected.
func (e *Env) Preempt(ctx context.Context, key, why string, withinBudgets bool) error {
	if withinBudgets {
		return e.evict(ctx, key, eviction{cause.Preempted, why})
	}
	return e.forceEvict(ctx, key, eviction{cause.Preempted, why})
}

// eviction is what the status of an evicted pod says.
type eviction struct{ cause, message string }

func (e *Env) evict(ctx context.Context, key string, why eviction) error {
	for {
		if err := e.evictWithinBudgets(ctx, key, why); !errors.Is(err, errOutdated) {
			return err
		}
	}
}

func (e *Env) evictWithinBudgets(ctx context.Context, key string, why eviction) error {
	p, err := e.findPlacedPod(ctx, key)
	if p == nil {
		return err
	}

	var d disruptions
	exhausted, err := e.spendInto(ctx, &d, p, false)
	if err != nil {
		return err
	}
	if exhausted != "" {
		return budgetError(exhausted)
	}

	return e.commitEviction(ctx, p, why, func(tx *raftstore.Tx) error { return d.commitTx(tx, e.Pods) })
}

// ForceEvict is [Env.Evict] for a pod that has to go even if that exceeds a disruption budget. Unlike [Pods.Evict],
// ForceEvict makes the evictions and updates that are under way count the pod. Errors: ErrProtected, and the errors
// of the store.
func (e *Env) ForceEvict(ctx context.Context, key, why string) error {
	return e.forceEvict(ctx, key, eviction{cause.Evicted, why})
}

func (e *Env) forceEvict(ctx context.Context, key string, why eviction) error {
	p, err := e.findPlacedPod(ctx, key)
	if p == nil {
		return err
	}

	return e.commitEviction(ctx, p, why, func(tx *raftstore.Tx) error {
		for _, budget := range cachesOf(e).ledger.listBudgetsOf(p) {
			tx.Put(guardKeyOf(budget), []byte(budget))
		}
		return nil
	})
}

// findPlacedPod returns nil for a pod that is gone or has no node.
func (e *Env) findPlacedPod(ctx context.Context, key string) (*Pod, error) {
	if err := e.awaitLedger(ctx); err != nil {
		return nil, err
	}

	row, found := e.PodCache.Get(key)
	if !found || row.Value.Status.Node == "" {
		return nil, nil
	}

	return row.Value, nil
}

// commitEviction evicts one placement of a pod, and calls guard in the same transaction.
func (e *Env) commitEviction(ctx context.Context, p *Pod, why eviction, guard func(*raftstore.Tx) error) error {
	_, err := e.Store.Update(ctx, func(tx *raftstore.Tx) error {
		return ignoreNotFound(e.Pods.raw.UpdateTx(tx, p.Key(), func(stored *Pod) error {
			if stored.Status.Node == "" || stored.Status.Stop != "" || stored.Finished() {
				return nil
			}
			if err := stored.checkUnprotected(); err != nil {
				return err
			}
			if stored.isKept() && why.cause == cause.Preempted { // planned before the pod was taken
				return fmt.Errorf("%w: %s, which keeps its files", ErrProtected, p.Key())
			}

			stored.markEvictedTx(tx, why.cause, why.message)
			return guard(tx)
		}))
	}, e.Fenced(), raftstore.If(p.PlacementFence()))

	return err
}
