package proposals

import "slices"

// A log entry costs as much CPU as dozens of puts, and the leader sends a follower one request at a time. So a group
// that leaves too early makes the calls that just miss it wait for a whole round. This file decides when a group is
// worth sending. It uses no timer, so a single caller never waits.

// AddAwaited is Add for a caller that waits for the call. Unless there is an error, the caller must call EndWait as
// soon as it stops waiting: the next group may be held back until then.
func (q *Queue) AddAwaited(c *Call) error {
	c.awaited = true
	return q.Add(c)
}

// EndWait notes that the caller of AddAwaited runs again.
func (q *Queue) EndWait(c *Call) {
	q.mu.Lock()
	wasLast := c.resuming && q.resuming == 1
	if c.resuming {
		q.resuming--
	}
	c.awaited, c.resuming = false, false
	isDue := wasLast && len(q.waiting) > 0
	q.mu.Unlock()

	if isDue {
		q.Wake()
	}
}

// expectCallers notes the callers that a group's outcome is about to wake. They often call again at once. The caller
// holds mu.
func (q *Queue) expectCallers(g *sentGroup) {
	for _, c := range g.calls {
		if c.awaited {
			c.resuming = true
			q.resuming++
		}
	}
}

// IsGathering reports whether the next group should wait for more calls. If so, Ready is signaled when the wait ends.
// remoteLeader means that another node leads; a group then travels to the leader while the last one is replicated.
func (q *Queue) IsGathering(remoteLeader bool) bool {
	q.mu.Lock()
	defer q.mu.Unlock()

	if q.session == 0 || q.needsProbe || q.isUrgent {
		return false
	}
	return q.resuming > 0 || !remoteLeader && q.burstsInFlight() > 0 && !q.hasFullGroup()
}

// StopGatheringBehind lets further calls leave although this group is in flight, because the leader gathers them.
func (q *Queue) StopGatheringBehind(seq uint64) {
	q.mu.Lock()
	for _, b := range slices.Backward(q.inFlight) {
		if b.seq == seq {
			b.isGathered = true
			break
		}
	}
	isDue := len(q.waiting) > 0
	q.mu.Unlock()

	if isDue {
		q.Wake()
	}
}

// manyCalls is the number from which the next group is not worth deferring a commit for. The value is an estimate.
const manyCalls = 128

// ExpectsGroupSoon reports whether another group is likely to follow at once: several calls are in progress, but not
// many. While many callers come back, the followers do better to apply the last group.
func (q *Queue) ExpectsGroupSoon() bool {
	q.mu.Lock()
	defer q.mu.Unlock()

	calls := len(q.waiting) + q.resuming + q.callsInFlight()
	return calls > 1 && calls < manyCalls
}

// hasFullGroup reports whether the waiting calls fill a group. The caller holds mu.
func (q *Queue) hasFullGroup() bool { return q.waitingBytes >= MaxGroupBytes }
