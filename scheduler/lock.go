package scheduler

// A State and all its forks share one mutex, and every method holds it exclusively: even a read may have to switch the
// shared data to the caller's version. The three ways to take it differ in what they do about the undo log (undo.go)
// and in where the engine's events go.

// lockForRead locks mu and switches to the version of s. The last plan may still be applied, so the caller may read
// only what tentative changes leave alone: which objects exist and where pods are bound, but not free resources or
// nominations.
func (s *State) lockForRead() {
	s.mu.Lock()
	s.lockedBy = s
	if !s.version.isCheckedOut() {
		s.eng.Events = &s.simulatedEvents // nothing changes from the point of view of s
		s.rollbackAll()
		s.checkOutVersion(s.version)
	}
	s.eng.Events = &s.events
}

// lockForWrite is lockForRead with the undo log rolled back. The caller may read anything and call applyMutation; the
// resulting events are reported by [State.Changed].
func (s *State) lockForWrite() {
	s.lockForRead()
	s.rollbackAll()
}

// lockForSimulation is lockForWrite for a caller that makes only tentative changes, whose events must wake no pod.
// Unlock with endSimulation.
func (s *State) lockForSimulation() {
	s.lockForWrite()
	s.eng.Events = &s.simulatedEvents
}

// endSimulation rolls back all tentative changes and unlocks mu.
func (s *State) endSimulation() {
	s.rollbackAll()
	s.mu.Unlock()
}
