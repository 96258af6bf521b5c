package proposals

import (
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// requeueLostGroups moves the calls of groups that will never be applied to the front of the queue. The caller holds
// mu.
func (q *Queue) requeueLostGroups(bs []*sentGroup) {
	var again []*Call
	for _, b := range bs {
		for _, c := range b.calls {
			c.inFlight = false
			if c.abandoned {
				c.setOutcome(mvcc.Outcome{}, ErrUnknownOutcome) // as its caller was told
				continue
			}

			again = append(again, c)
			q.waitingBytes += len(c.op)
			q.retried++
		}
	}

	if len(again) > 0 {
		q.waiting = append(again, q.waiting...)
	}
}

// Rejected requeues a group that the leader did not and will not propose.
func (q *Queue) Rejected(seq uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()

	if seq == 0 {
		q.nonce = 0
		return
	}

	for i, b := range q.inFlight {
		if b.seq == seq {
			q.inFlight = append(q.inFlight[:i:i], q.inFlight[i+1:]...)
			q.requeueLostGroups([]*sentGroup{b})
			return
		}
	}

	// It was a probe, and the groups before it are still in doubt.
	q.needsProbe = q.needsProbe || len(q.inFlight) > 0
}

// Denied handles a group that the leader refused because of permissions. The calls whose positions are in why fail with
// those errors, and the others are sent again.
func (q *Queue) Denied(seq uint64, why map[int]error) {
	var ended []func()
	q.mu.Lock()
	for i, b := range q.inFlight {
		if b.seq != seq {
			continue
		}

		q.inFlight = append(q.inFlight[:i:i], q.inFlight[i+1:]...)
		var rest []*Call
		for k, c := range b.calls {
			if err := why[k]; err != nil {
				c.inFlight = false
				ended = append(ended, func() { c.setOutcome(mvcc.Outcome{}, err) })
			} else {
				rest = append(rest, c)
			}
		}

		b.calls = rest
		q.requeueLostGroups([]*sentGroup{b})
		break
	}
	q.mu.Unlock()

	for _, f := range ended {
		f()
	}

	q.Wake()
}

// Probe schedules a probe, because the groups in flight may have been lost.
func (q *Queue) Probe() {
	q.mu.Lock()
	q.needsProbe = len(q.inFlight) > 0 || q.session == 0
	q.mu.Unlock()
	q.Wake()
}

// ProbeIfOverdue schedules a probe if a group has been in flight for longer than after.
func (q *Queue) ProbeIfOverdue(now time.Time, after time.Duration) {
	q.mu.Lock()
	late := len(q.inFlight) > 0 && now.Sub(q.inFlight[0].sent) > after && now.Sub(q.probedAt) > after ||
		q.session == 0 && now.Sub(q.sessionRequestedAt) > after
	q.needsProbe = q.needsProbe || late
	q.mu.Unlock()
	if late {
		q.Wake()
	}
}

// HasGroupSentBefore reports whether a group has been in flight since before t.
func (q *Queue) HasGroupSentBefore(t time.Time) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.inFlight) > 0 && q.inFlight[0].sent.Before(t)
}

// SessionOpened records the session that the log opened for nonce.
func (q *Queue) SessionOpened(nonce, id uint64) {
	q.mu.Lock()
	if q.session == 0 && q.nonce == nonce {
		q.session, q.nonce, q.seq, q.needsProbe = id, 0, 0, false
	}
	q.mu.Unlock()
	q.Wake()
}

// Applied completes the calls of a group, and requeues the session's earlier groups, which can no longer be applied. If
// another node forged a group in this session, the real group with that sequence number counts as lost.
func (q *Queue) Applied(session, seq uint64, ops [][]byte, outs []mvcc.Outcome) {
	q.mu.Lock()
	if session != q.session {
		q.mu.Unlock()
		return
	}

	n := 0
	var got *sentGroup
	for n < len(q.inFlight) && q.inFlight[n].seq <= seq {
		if q.inFlight[n].seq == seq {
			got = q.inFlight[n]
		}
		n++
	}

	if got != nil && !got.matchesOps(ops) {
		got = nil
	}

	lost := q.inFlight[:n]
	if got != nil {
		lost = lost[:n-1]
		q.expectCallers(got)
	}

	q.requeueLostGroups(lost)
	q.inFlight = append([]*sentGroup(nil), q.inFlight[n:]...)
	if seq > q.seq { // a forged sequence number has made the session unusable
		q.session = 0
	}
	q.mu.Unlock()

	if got != nil {
		for i, c := range got.calls {
			c.setOutcome(outs[i], nil)
		}
	}

	q.Wake()
}

// SessionExpired handles a session that the state machine has dropped. Its groups in flight will never be applied, so
// they are sent again in a new session.
func (q *Queue) SessionExpired(session uint64) {
	q.mu.Lock()
	if session == q.session {
		q.session, q.needsProbe = 0, false
		q.requeueLostGroups(q.inFlight)
		q.inFlight = nil
	}
	q.mu.Unlock()
	q.Wake()
}

// SnapshotRestored fails, with ErrUnknownOutcome, the calls that were decided in the part of the log that a snapshot
// replaced. known reports whether the snapshot has this session, and last is its last sequence number there.
func (q *Queue) SnapshotRestored(last uint64, known bool) {
	q.mu.Lock()
	n := 0
	for n < len(q.inFlight) && (!known || q.inFlight[n].seq <= last) {
		// A session may have expired before or after its groups.
		n++
	}

	gone := q.inFlight[:n]
	q.inFlight = append([]*sentGroup(nil), q.inFlight[n:]...)
	if !known || last > q.seq {
		q.session, q.nonce = 0, 0
	}

	q.needsProbe = len(q.inFlight) > 0
	for _, b := range gone {
		q.unknown += uint64(len(b.calls))
	}
	q.mu.Unlock()

	for _, b := range gone {
		for _, c := range b.calls {
			c.setOutcome(mvcc.Outcome{}, ErrUnknownOutcome)
		}
	}

	q.Wake()
}

// RefuseAwaited fails the calls of AddAwaited with err, both the current ones and those until AdmitAwaited. Calls in
// flight also get ErrUnknownOutcome; the others will never be applied.
func (q *Queue) RefuseAwaited(err error) {
	q.mu.Lock()
	defer q.mu.Unlock()

	q.refusal = err
	for _, c := range q.waiting {
		if c.awaited && !c.abandoned {
			c.abandoned = true
			q.abandoned++
			c.setOutcome(mvcc.Outcome{}, err)
		}
	}

	for _, b := range q.inFlight {
		for _, c := range b.calls {
			if c.awaited && !c.abandoned {
				c.abandoned = true
				q.unknown++
			}
			if c.abandoned {
				c.setOutcome(mvcc.Outcome{}, fmt.Errorf("%w: %w", ErrUnknownOutcome, err))
			}
		}
	}
}

// Refusal returns the error of RefuseAwaited while that is in effect.
func (q *Queue) Refusal() error {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.refusal
}

// AdmitAwaited ends RefuseAwaited.
func (q *Queue) AdmitAwaited() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.refusal = nil
}

// Close fails all current and future calls with err. Calls in flight also get ErrUnknownOutcome.
func (q *Queue) Close(err error) {
	q.mu.Lock()
	if q.closed == nil {
		q.closed = err
	}

	queue, inFlight := q.waiting, q.inFlight
	q.waiting, q.inFlight = nil, nil
	q.mu.Unlock()

	for _, c := range queue {
		c.setOutcome(mvcc.Outcome{}, err)
	}

	for _, b := range inFlight {
		for _, c := range b.calls {
			c.setOutcome(mvcc.Outcome{}, fmt.Errorf("%w: %w", ErrUnknownOutcome, err))
		}
	}
}
