package workload

import (
	"cmp"
	"context"
	"strconv"
)

// AnnotationDeletionCost on a pod says what losing the pod costs, as a 32-bit integer. Among pods that are equally
// ready, a Deployment or ReplicaSet that shrinks deletes the cheapest first. The annotation may change at any time. A
// missing or malformed value counts as 0, as in Kubernetes.
const AnnotationDeletionCost = "controller.kubernetes.io/pod-deletion-cost"

func (p *Pod) deletionCost() int32 {
	text := p.Annotations[AnnotationDeletionCost]
	if p.Origin.Kind != Deployment || text == "" || text[0] == '+' || text[0] == '0' {
		return 0
	}

	cost, err := strconv.ParseInt(text, 10, 32)
	if err != nil {
		return 0
	}
	return int32(cost)
}

// compareByCost orders pods that have come equally far for a scale-down.
func compareByCost(a, b *indexedPod) int {
	return cmp.Or(cmp.Compare(a.cost, b.cost), compareByAvailability(a, b))
}

func compareByAvailability(a, b *indexedPod) int { return signOf(a.available) - signOf(b.available) }

// awaitDeletionCosts makes a scale-down see the costs that were written before it.
func (c *ownerController) awaitDeletionCosts(ctx context.Context, m *managedSet) error {
	shrinks := m.status.Observed != m.row.Mod && m.set.Replicas < m.status.Replicas
	if !shrinks || m.status.Kind != Deployment {
		return nil
	}
	return c.awaitPods(ctx, m.row.Mod)
}
