package pressure

// findHog returns the pod that has clearly caused a shortage, and so goes before pods that are larger or have a lower
// priority. It has taken most of the room that was lost, and without its excess there would be no shortage. The result
// is nil if there is no such pod, or if it is critical.
func (s *shortage) findHog(holders []*holder, lost int64) *holder {
	var takers []*holder
	for _, h := range holders {
		if h.grown > max(lost/2, s.trifle()) {
			takers = append(takers, h)
		}
	}
	if len(takers) != 1 {
		return nil
	}

	hog := takers[0]
	if hog.isClaim() || IsCritical(hog.pods[0].Pod) || hog.beyond < s.least {
		return nil
	}

	for _, h := range holders {
		if s.answersFor(h, hog) {
			return nil
		}
	}

	return hog
}

// answersFor reports whether last has only taken the last of the room, while h has taken more before, and grows on.
func (s *shortage) answersFor(h, last *holder) bool {
	return last.grown < s.least && h.beyond > last.beyond && h.grown > s.trifle()
}

// hasMoved reports whether the free room has changed enough for a new census or baseline.
func hasMoved(then, now int64) bool { return max(then-now, now-then) > then/4 }

// baseline is to memory and process IDs what a census is to a disk.
type baseline struct {
	free int64 // 0 until there has been enough room
	used map[placement]int64
}

// renewBaseline measures no pod while the free room stays about the same.
func (s *shortage) renewBaseline(listPods func() []Pod, use func(Pod) int64) {
	if s.least == 0 || !s.isAmple() || !hasMoved(s.baseline.free, s.free) {
		return
	}

	isFirst := s.baseline.free == 0
	s.baseline = baseline{free: s.free, used: map[placement]int64{}}
	if isFirst { // the node is still taking its pods back
		return
	}

	for _, p := range listPods() {
		s.baseline.used[placementOf(p.Pod)] = use(p)
	}
}

// findCauseByUse is the search for memory and for process IDs.
func (s *shortage) findCauseByUse(
	pods []Pod, resource string, use func(Pod) int64, explain func(used int64) string,
) *cause {
	lost := s.baseline.free - s.free

	var holders []*holder
	for _, p := range pods {
		h := &holder{pods: []Pod{p}, used: use(p)}
		h.beyond = h.used - p.Requests[resource]

		// A pod that seems to have taken far more than was lost is one that the baseline has missed.
		if grown := h.used - s.baseline.used[placementOf(p.Pod)]; grown < lost+s.least {
			h.grown = grown
		}
		holders = append(holders, h)
	}

	if hog := s.findHog(holders, lost); hog != nil {
		return &cause{pod: hog.pods[0].Pod, why: explain(hog.used)}
	}

	return s.findVictim(pods, resource, use, explain)
}
