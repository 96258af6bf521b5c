package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

// ErrReplacing means that a pod of a drained node stays until its successor is available.
var ErrReplacing = errors.New("workload: the pod's successor is not available yet")

const (
	// firstPlanPatience is how long a drain waits for a new leader's first plan of a set. A leader may lack the set's
	// controller.
	firstPlanPatience = 5 * time.Second
	// placementPatience is how long a successor may have neither a node nor a reason, which a foreign scheduler need
	// not give.
	placementPatience = 10 * time.Second
)

// Drain is [Env.Evict] for a pod on one of the nodes in Config.Draining, except that a Deployment starts the new pod
// first if it may. A Deployment may do so within its MaxSurge, while no rollout is under way, and for ready pods
// without Claims or a Gang. If no node takes the new pod, or the new pod is not available within ProgressDeadline, the
// old pod is evicted after all.
//
// Errors: ErrReplacing while the Deployment is replacing the pod, so call Drain again; the errors of Evict.
func (e *Env) Drain(ctx context.Context, key, why string) error {
	if err := e.awaitLedger(ctx); err != nil {
		return err
	}

	caches := cachesOf(e)
	if row, ok := e.PodCache.Get(key); ok && row.Value.Origin.Kind == Deployment && row.Value.isHealthy() {
		if budget := caches.ledger.pinnedBy(row.Value); budget != "" {
			// Evict would look again, and go ahead if the budget has just gone.
			return budgetError(budget)
		}
		surges, planned := caches.surges.Load(row.Value.Owner)
		if surges == true || !planned && time.Since(caches.began) < firstPlanPatience {
			return fmt.Errorf("%w: %s", ErrReplacing, key)
		}
	}

	return e.Evict(ctx, key, why)
}

// LeavingPods returns the sorted names of the pods that a Deployment stops once their successors are available, in a
// drain or for Set.Rebalance. owner is the Pod.Owner of its pods. The names are known before a successor is created,
// and a scheduler passes them as the Replaces of that [scheduler.Pod]. The result is nil until this leader has planned
// the set. LeavingPods is safe for concurrent use.
func (e *Env) LeavingPods(owner string) []string {
	stored, _ := cachesOf(e).leaving.Load(owner)
	names, _ := stored.([]string)
	return slices.Clone(names)
}

// replaceLeavingPods remembers nothing: the successors are the youngest pods, as many as the set has beyond its
// replicas.
func (r *plan) replaceLeavingPods(surge int) {
	s, pod := r.status, &r.set.Pod
	settled := hasNewestTemplate(*s, r.hash) && s.Templates[len(s.Templates)-1].Replicas == s.Replicas &&
		s.Updated == s.Active

	r.out.Surges = settled && surge > 0 && len(pod.Claims) == 0 && pod.Gang == ""
	var leaving []*indexedPod
	for _, name := range r.in.Leaving {
		if p := r.pods.byName[name]; p != nil && p.isHealthy() {
			leaving = append(leaving, p)
		}
	}

	if !r.out.Surges || len(leaving) == 0 {
		return
	}

	for _, p := range leaving {
		r.out.leaving = append(r.out.leaving, p.Name)
	}
	slices.Sort(r.out.leaving)

	left := len(leaving)
	for _, successor := range r.listSuccessors(leaving) {
		switch {
		case !successor.available:
			r.out.Surges = r.out.Surges && r.hasHopeFor(successor)
		case r.replacePod(leaving[left-1]):
			left--
		}
	}

	r.successors = min(left, surge)
	if left > 0 {
		s.addMessage("replaces " + pluralize(left, "pod") + chooseWord(r.in.evensOut, " to even out", " for a drain"))
	}
}

// listSuccessors returns at most one pod for each that is leaving.
func (r *plan) listSuccessors(leaving []*indexedPod) []*indexedPod {
	n := min(r.status.Active-r.status.Replicas, len(leaving))
	if n <= 0 {
		return nil
	}

	isLeaving := map[*indexedPod]bool{}
	for _, p := range leaving {
		isLeaving[p] = true
	}

	staying := slices.DeleteFunc(r.pods.templates[r.hash].byValue.Items(), func(p *indexedPod) bool {
		return isLeaving[p] || p.Status.Stop != ""
	})

	slices.SortStableFunc(staying, func(a, b *indexedPod) int { return b.Status.Created.Compare(a.Status.Created) })
	return staying[:min(n, len(staying))]
}

// hasHopeFor reports whether a drain is to wait for a pod that is not available. One without a node may need the very
// room, port or quota that the old one holds.
func (r *plan) hasHopeFor(p *indexedPod) bool {
	patience := cmp.Or(max(r.set.ProgressDeadline, 0), max(10*time.Minute, 2*r.set.MinReady))
	isUnplaced := p.Status.Node == "" && p.Status.Nomination.Node == ""
	if isUnplaced {
		patience = placementPatience
	}

	age := r.in.Now.Sub(p.Status.Created).Abs() // a clock that was ahead must not hold up the drain
	if isUnplaced && p.Status.Message != "" || age >= patience {
		return false
	}

	r.planAgainAt(p.Status.Created.Add(patience))
	return true
}

func (r *plan) successorsOf(t TemplateStatus) int {
	if t.Hash != r.hash {
		return 0
	}
	return r.successors
}

// watchDrains queues the rows that have pods on a node whose drain begins or ends.
func (c *ownerController) watchDrains(ctx context.Context, due func(string)) error {
	note := func(node string, draining bool) {
		c.mu.Lock()
		delete(c.draining, node)
		if draining {
			c.draining[node] = true
		}
		c.mu.Unlock()

		for _, pod := range c.PodCache.By(ByNode, node) {
			for _, key := range c.rowsOf(pod.Value.Owner) {
				due(key)
			}
		}
	}

	return clusterparts.Follow(ctx, func(rev uint64) error {
		c.drainsRead.Set(rev)
		return nil
	}, clusterparts.In(c.Draining,
		func(n scheduler.Node) error { note(n.Name, true); return nil }, func(node string) error {
			note(node, false)
			return nil
		}))
}

// listLeavingPods returns Input.Leaving.
func (c *ownerController) listLeavingPods(ctx context.Context, m *managedSet) (names []string, err error) {
	if err := c.drainsRead.Wait(ctx, 0); err != nil { // or a new leader would take the successors for surplus
		return nil, err
	}

	var pods []*Pod
	c.mu.Lock()
	if len(c.draining) > 0 && len(m.planner.pods.byName) < 100*len(c.draining) { // whichever are likely to be fewer
		for _, p := range m.planner.pods.byName {
			if c.draining[p.Status.Node] {
				pods = append(pods, p.Pod)
			}
		}
	} else {
		for node := range c.draining {
			for _, row := range c.PodCache.By(ByNode, node) {
				if m.ownsPod(row.Value) {
					pods = append(pods, row.Value)
				}
			}
		}
	}
	c.mu.Unlock()

	m.pinned = false
	if len(pods) == 0 {
		return nil, nil
	}

	if err := c.awaitLedger(ctx); err != nil {
		return nil, err
	}

	for _, p := range pods {
		if c.ledger.pinnedBy(p) == "" {
			names = append(names, p.Name)
		}
	}

	slices.Sort(names)
	m.pinned = len(names) < len(pods)
	return names, nil
}

// forgetSurges keeps drains from waiting for a controller that has ended.
func (c *ownerController) forgetSurges() {
	for owner := range c.surges.Range {
		if c.rowsOf(owner.(string)) != nil {
			c.surges.Delete(owner)
			c.leaving.Delete(owner)
		}
	}
}
