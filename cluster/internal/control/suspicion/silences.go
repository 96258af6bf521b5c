package suspicion

import (
	"cmp"
	"time"
)

// silences are the recent doubts about one node.
type silences struct {
	began, lastSeen time.Time // of the latest; began is zero once it has ended
	lastCheck       time.Time
	longest         time.Duration // that has ended
	tolerated       time.Duration // without a probe
}

// noteDoubt returns how long the current one has lasted.
func (s *silences) noteDoubt() time.Duration {
	s.lastSeen = time.Now()
	s.began = cmp.Or(s.began, s.lastSeen)
	return s.lastSeen.Sub(s.began)
}

func (s *silences) quietFor() time.Duration {
	return min(time.Since(s.lastSeen), time.Since(s.lastCheck))
}

// noteEnd tolerates no more than the node has needed, so that its death is noticed soon after its usual lag.
func (s *silences) noteEnd(margin time.Duration) {
	if !s.began.IsZero() {
		s.longest = max(s.longest, s.lastSeen.Sub(s.began))
		s.tolerated = min(s.tolerated, s.longest+margin)
		s.began = time.Time{}
	}
}
