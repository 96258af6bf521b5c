package leader

import (
	"context"
	"iter"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/scheduler"
)

// successors gives the pending pods of a Deployment the names of the pods that they replace. Nothing of that is stored.
type successors struct {
	view *view.View
	env  *workload.Env

	isSynced bool
	drained  map[string][]string      // by owner, sorted; made on demand, and only for the snapshot
	pending  map[string]scheduler.Pod // those with Replaces, by key
}

// markSuccessors sets Replaces in a watch of the table's pods.
func markSuccessors(
	pods clusterparts.Watch[scheduler.Pod], v *view.View, env *workload.Env,
) clusterparts.Watch[scheduler.Pod] {
	return func(ctx context.Context) iter.Seq2[podEvent, error] {
		return func(yield func(podEvent, error) bool) {
			s := &successors{view: v, env: env, pending: map[string]scheduler.Pod{}}
			for ev, err := range pods(ctx) {
				for _, unmarked := range s.update(&ev) {
					if !yield(unmarked, nil) {
						return
					}
				}
				if !yield(ev, err) {
					return
				}
			}
		}
	}
}

// update completes an event, and returns the changes to other pods that must precede it.
func (s *successors) update(ev *podEvent) (unmarked []podEvent) {
	if ev.Op == clusterparts.Synced {
		s.isSynced, s.drained = true, nil
	}
	if ev.Op != clusterparts.Put && ev.Op != clusterparts.Delete {
		return nil
	}

	// A pod keeps its list while it waits, since a change would cost it its nomination.
	replaces := s.pending[ev.Key].Replaces
	delete(s.pending, ev.Key)
	if ev.Op == clusterparts.Put && ev.Value.Node != "" {
		return nil
	}

	unmarked = s.unmarkSuccessorsOf(scheduler.ParseRef(ev.Key))
	if ev.Op == clusterparts.Delete {
		return unmarked
	}

	if replaces == nil {
		replaces = s.listReplaced(ev.Key)
	}
	if len(replaces) > 0 {
		ev.Value.Replaces = replaces
		s.pending[ev.Key] = ev.Value
	}
	return unmarked
}

// unmarkSuccessorsOf is for a pod that has left its node. Its name may return on a pod that stays, and must count.
func (s *successors) unmarkSuccessorsOf(old scheduler.PodRef) (unmarked []podEvent) {
	for key, p := range s.pending {
		if _, isNamed := slices.BinarySearch(p.Replaces, old.Name); isNamed && p.Namespace == old.Namespace {
			delete(s.pending, key)
			p.Replaces = nil
			unmarked = append(unmarked, podEvent{Op: clusterparts.Put, Key: key, Value: p})
		}
	}
	return unmarked
}

// listReplaced returns the sorted names for a pending pod. The default spread needs none: it is over nodes, and no
// successor goes to the node that its predecessor leaves.
func (s *successors) listReplaced(key string) []string {
	row, ok := s.view.Pods.Get(key)
	if !ok || row.Value.Origin.Kind != workload.Deployment || len(row.Value.Spread) == 0 {
		return nil
	}
	if s.isSynced {
		return s.env.LeavingPods(row.Value.Owner)
	}

	// The previous leader has made this pod, and this leader may not have planned its set yet.
	if s.drained == nil {
		s.drained = listDrainedPods(s.view)
	}
	return s.drained[row.Value.Owner]
}

// listDrainedPods returns the sorted names of the pods that drains are to remove, by owner.
func listDrainedPods(v *view.View) map[string][]string {
	byOwner := map[string][]string{}
	for _, node := range v.Nodes.All() {
		if !node.Value.IsDraining() {
			continue
		}
		for _, row := range v.Pods.By(workload.ByNode, node.Key) {
			byOwner[row.Value.Owner] = append(byOwner[row.Value.Owner], row.Value.Name)
		}
	}

	for _, names := range byOwner {
		slices.Sort(names)
	}
	return byOwner
}
