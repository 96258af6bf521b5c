package scheduler

import (
	"runtime"
	"slices"

	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// newState returns another State that shares s.
func (s *sharedState) newState(at *version, count uint64) *State {
	st := &State{
		sharedState: s,
		version:     at,
		changeCount: count,

		changedGangs: map[string]struct{}{},
		waitingGangs: map[string]struct{}{},
		unfitGangs:   map[string]*unfitGang{},
		released:     map[PodRef]struct{}{},
	}
	s.liveStates.Add(1)
	runtime.AddCleanup(st, func(s *sharedState) { s.liveStates.Add(-1) }, s)
	return st
}

// Fork returns an independent copy of s for what-if questions: changes to one are not visible in the other. Fork takes
// constant time and needs no cleanup. Plans made on a fork can be committed to s.
//
// A State and its forks share one lock and one copy of the data. Switching from one to another takes time proportional
// to the changes that separate them.
func (s *State) Fork() *State {
	s.lockForWrite()
	defer s.mu.Unlock()
	return s.newState(s.version, s.changeCount)
}

// version is a point in the history of a State and its forks. Only the current version, whose fields are nil, exists as
// data. Every other one is stored as its difference from a neighbor that is one step closer to the current one (Baker,
// Shallow Binding Makes Functional Arrays Fast, 1991). Versions that no State can reach are garbage collected.
type version struct {
	diff mutation // turns next into this version
	next *version
}

func (v *version) isCheckedOut() bool { return v.next == nil }

// appendMutation records that m was just applied to v, the current version. It returns the new current version.
func (v *version) appendMutation(m mutation) *version {
	v.diff, v.next = m, &version{}
	return v.next
}

// checkOutVersion makes v the current version, reversing the links on the way. The undo log must be empty.
func (s *sharedState) checkOutVersion(v *version) {
	var path []*version
	for ; !v.isCheckedOut(); v = v.next {
		path = append(path, v)
	}
	for _, to := range slices.Backward(path) {
		to.diff.swapInto(s)
		s.doubts.hasChanged, s.doubts.reach = true, engine.AllCounters
		to.next.diff, to.next.next = to.diff, to
		to.diff, to.next = nil, nil
	}
}
