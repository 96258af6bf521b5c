package netpolicy

import (
	"context"
	"fmt"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// Drift is one difference between the desired and the actual table.
type Drift struct {
	What string // one line, such as "- rule in4 17"; '-' marks a surplus item, '+' a missing one
}

// Verify compares the kernel's table with the desired table. Verify changes nothing, so it is safe to call on a system
// that may be broken; the next Apply, change or periodic check repairs the drift. Verify finds nothing before the first
// policies are applied.
func (e *Enforcer) Verify(ctx context.Context) (found []Drift, err error) {
	err = e.owner.Do(ctx, func(ctx context.Context) error {
		if e.elements == nil {
			return nil
		}

		lines, err := e.owner.Verify(ctx, e.desiredPlan())
		if err != nil {
			return fmt.Errorf("netpolicy: verifying: %w", err)
		}

		for _, line := range lines {
			found = append(found, Drift{line})
		}

		return nil
	})

	return found, err
}

// desiredPlan returns the complete desired table. The caller holds the table's lock, and a commit has begun.
func (e *Enforcer) desiredPlan() *nft.Plan {
	plan, _ := snapshotOf(e.noted).compileUnsorted(rules.Target(e.target), e.sourceCheck)
	e.past.fillSets(plan)
	e.local.fillSets(plan)
	return sortPlan(plan)
}

// repairDrift undoes outside changes to the table.
func (e *Enforcer) repairDrift(ctx context.Context) error {
	return e.owner.Do(ctx, func(ctx context.Context) error {
		if e.elements == nil {
			return nil
		}
		result, err := e.owner.Repair(ctx, e.desiredPlan())
		if err != nil {
			return fmt.Errorf("netpolicy: verifying: %w", err)
		}
		e.countCommit(result)
		return nil
	})
}
