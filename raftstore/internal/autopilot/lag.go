package autopilot

import "time"

// appliedSample is this node's applied index at a time.
type appliedSample struct {
	at    time.Time
	index uint64
}

// maxAppliedSamples bounds the samples that are kept, however many peers announce themselves.
const maxAppliedSamples = 32

// AppliedBefore notes this node's applied index, and estimates what the index was a delay ago, but at most ttl ago.
//
// A peer's status is compared with that index. A distant peer that keeps up lacks the entries of a few round trips,
// which under load are more than any fixed number that would still detect a stuck peer on a LAN.
func (t *PeerTable) AppliedBefore(now time.Time, applied uint64, delay, ttl time.Duration) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()

	for len(t.applied) > 0 && now.Sub(t.applied[0].at) > ttl {
		t.applied = t.applied[1:]
	}
	if n := len(t.applied); n == 0 || now.Sub(t.applied[n-1].at) > ttl/maxAppliedSamples {
		t.applied = append(t.applied, appliedSample{now, applied})
	}

	then, later := now.Add(-delay), appliedSample{now, applied}
	for i := len(t.applied) - 1; i >= 0 && later.at.After(then); i-- {
		earlier := t.applied[i]
		if earlier.at.Before(then) && earlier.index < later.index {
			share := float64(then.Sub(earlier.at)) / float64(later.at.Sub(earlier.at))
			return earlier.index + uint64(share*float64(later.index-earlier.index))
		}
		later = earlier
	}

	return min(later.index, applied)
}
