package scheduler

import (
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// mutation is a permanent change to a State. For tentative changes, see undo.go.
type mutation interface {
	// swapInto exchanges the mutation's value with the one in s, so a second call reverses the first.
	swapInto(s *sharedState)
}

// applyMutation makes a permanent change to s. If forks exist, it also extends the version history. The undo log must
// be empty.
func (s *State) applyMutation(m mutation) {
	if change, isPod := m.(*podMutation); isPod {
		next, reach := change.pod, s.doubts.reach|s.reachOf(s.lookupPod(change.ref))
		m.swapInto(s.sharedState)
		s.doubts.reach = reach | s.reachOf(next)
	} else {
		m.swapInto(s.sharedState)
		s.doubts.reach = engine.AllCounters
	}

	s.doubts.hasChanged = true
	s.eng.TrimChangeLog()
	s.changeCount++
	if s.liveStates.Load() > 1 {
		s.version = s.version.appendMutation(m)
	}
}

// applyIfValid applies a mutation if the validation error is nil, and otherwise counts the rejection.
func (s *State) applyIfValid(err error, m mutation) error {
	s.lockForWrite()
	defer s.mu.Unlock()
	if err != nil {
		s.refused++
		return err
	}
	s.applyMutation(m)
	return nil
}

// valueMutation is a mutation that replaces one value through put.
type valueMutation[T any] struct {
	value T
	put   func(*sharedState, T) (old T)
}

func (m *valueMutation[T]) swapInto(s *sharedState) { m.value = m.put(s, m.value) }

// podMutation adds, replaces or deletes a pod.
type podMutation struct {
	ref     PodRef
	pod     *engine.Pod    // nil deletes the pod
	volumes []VolumeChoice // bindings to assume for its claims

	assumed    []VolumeChoice // the bindings that the last swap has assumed
	wasApplied bool
}

func (m *podMutation) swapInto(s *sharedState) {
	next, old := m.pod, s.lookupPod(m.ref)
	if next != nil {
		if next.IsReleased() { // no pod has used the template in the meantime
			v := exportPod(next)
			next.Template = s.internTemplate(&v)
		}
		s.eng.RetainTemplate(next.Template) // before the release below, so that shared data survives
	}

	if old != nil {
		s.accountPod(old, -1)
		s.eng.ReleaseTemplate(old.Template)
	}

	// A later swap reverses exactly the last one, whichever other pods use the claims.
	volumes := m.volumes
	m.volumes = m.assumed
	s.binder.forgetBindings(m.assumed)

	leaves := old != nil && old.Node != "" && !old.Finished && (next == nil || next.Node != old.Node || next.Finished)
	if leaves && !m.wasApplied {
		m.volumes = s.releaseAssumedVolumes(old)
	}
	m.assumed, m.wasApplied = volumes, true

	if old != nil && next == nil {
		s.dropUnusedClaims(old)
		delete(s.lockedBy.released, m.ref)
	}

	s.pods.Set(m.ref.Namespace, m.ref.Name, next)
	if next != nil {
		s.accountPod(next, 1)
	}

	s.binder.assumeBindings(volumes)
	m.pod = old
}

// nodeMutation sets a node, or deletes it if n is nil.
func nodeMutation(name string, n *Node) mutation {
	return &valueMutation[*Node]{n, func(s *sharedState, n *Node) *Node {
		old := swapEntry(s.nodes, name, n)
		s.doubtNode(name)
		delete(s.evictingNodes, name)
		if n == nil {
			s.eng.DeleteNode(name)
			return old
		}

		if slices.ContainsFunc(n.Taints, func(t Taint) bool { return t.Effect == NoExecute }) {
			s.evictingNodes[name] = struct{}{}
		}

		soft := slices.ContainsFunc(n.Taints, func(t Taint) bool { return t.Effect == PreferNoSchedule })
		s.eng.SetNode(name, staticFilter{n, s.cfg.Filter}, n.Labels, n.Allocatable, soft)
		return old
	}}
}

func namespaceMutation(name string, labels clusterparts.Labels) mutation {
	return &valueMutation[clusterparts.Labels]{labels, func(s *sharedState, l clusterparts.Labels) clusterparts.Labels {
		return s.eng.SetNamespaceLabels(name, l)
	}}
}

// swapEntry sets a key, or deletes it if value is nil, and returns the old value.
func swapEntry[T any](in map[string]*T, key string, value *T) (old *T) {
	old = in[key]
	if value == nil {
		delete(in, key)
	} else {
		in[key] = value
	}
	return old
}

// applyIf applies a mutation if a condition holds under the lock. It returns nil, for the Delete methods to return.
func (s *State) applyIf(holds func() bool, m mutation) error {
	s.lockForWrite()
	defer s.mu.Unlock()
	if holds() {
		s.applyMutation(m)
	}
	return nil
}
