package lease

import (
	"iter"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// CheckpointInterval is how often a lease's remaining TTL is written to the log. Shorter leases are never checkpointed:
// each change of leader restores their full TTL.
const CheckpointInterval = 5 * time.Minute

// Clock holds a leader's lease timers for one term.
type Clock struct {
	Term uint64

	margin      time.Duration
	leases      map[int64]leaseTimer
	expiries    DeadlineQueue[int64] // when to propose each lease's expiry
	checkpoints DeadlineQueue[int64] // when to propose each lease's next checkpoint
}

type leaseTimer struct {
	serial        uint64
	ttl           time.Duration
	end           time.Time
	expiring      bool // its expiry was proposed, so it can no longer be renewed
	checkpointing bool // a checkpoint was proposed and is not known to be applied
}

// NewClock starts a term, giving each lease the remaining TTL that the log records. margin is the longest a holder
// needs to notice an expiry. n is the approximate number of leases; the cost is O(n).
func NewClock(term uint64, margin time.Duration, now time.Time, n int, leases iter.Seq[mvcc.Lease]) *Clock {
	c := &Clock{Term: term, margin: margin, leases: make(map[int64]leaseTimer, n)}
	c.expiries.Grow(n)
	for l := range leases {
		rest := l.TTL
		if l.Left > 0 {
			rest = l.Left
		}

		st := c.newLeaseTimer(now, l, rest)
		c.leases[l.ID] = st
		c.expiries.Add(l.ID, st.end)
		if rest > CheckpointInterval {
			c.checkpoints.Add(l.ID, now.Add(CheckpointInterval))
		}
	}

	c.expiries.Init()
	c.checkpoints.Init()
	return c
}

// newLeaseTimer returns a timer that expires after rest plus a grace period, which covers clock drift and the time that
// the holder needs to notice the expiry.
func (c *Clock) newLeaseTimer(now time.Time, l mvcc.Lease, rest time.Duration) leaseTimer {
	return leaseTimer{serial: l.Serial, ttl: l.TTL, end: now.Add(rest + c.gracePeriod(l.TTL))}
}

func (c *Clock) gracePeriod(ttl time.Duration) time.Duration { return ttl/1000 + c.margin }

func (c *Clock) scheduleExpiry(now time.Time, id int64, st leaseTimer) {
	c.leases[id] = st
	c.expiries.Set(id, st.end)
	if st.ttl > CheckpointInterval {
		c.checkpoints.Set(id, now.Add(CheckpointInterval))
	}
}

// CatchUp updates the timers of leases that were granted or have ended. get reads the current state.
func (c *Clock) CatchUp(now time.Time, ids []int64, get func(id int64) (mvcc.Lease, bool)) {
	for _, id := range ids {
		if l, ok := get(id); ok {
			c.ensureTracked(now, l)
		} else {
			delete(c.leases, id)
			c.expiries.Remove(id)
			c.checkpoints.Remove(id)
		}
	}
}

// ensureTracked returns a lease's timer, and starts one if the lease is new.
func (c *Clock) ensureTracked(now time.Time, l mvcc.Lease) leaseTimer {
	st, ok := c.leases[l.ID]
	if !ok || st.serial != l.Serial {
		st = c.newLeaseTimer(now, l, l.TTL)
		c.checkpoints.Remove(l.ID)
		c.scheduleExpiry(now, l.ID, st)
	}
	return st
}

// Respond answers requests from the current state, which get reads, and renews leases to their full TTL. resets lists
// the leases for which the log records less: the caller must clear their checkpoints through the log and then repeat
// the requests.
func (c *Clock) Respond(
	now time.Time, requests []Request, get func(id int64) (mvcc.Lease, bool),
) (responses []Response, resets []mvcc.LeaseRef) {
	responses = make([]Response, len(requests))
	for i, a := range requests {
		l, ok := get(a.ID)
		if !ok {
			continue
		}

		st := c.ensureTracked(now, l)
		switch {
		case a.ReadOnly:
			left := st.end.Sub(now) - c.gracePeriod(l.TTL)
			if st.expiring {
				left = 0
			}
			responses[i] = Response{TTL: l.TTL, Left: min(max(left, 0), l.TTL)}
		case st.expiring: // its expiry may already be in the log
		case l.Left != 0 || st.checkpointing:
			resets = append(resets, mvcc.LeaseRef{ID: l.ID, Serial: l.Serial})
		default:
			c.scheduleExpiry(now, l.ID, c.newLeaseTimer(now, l, l.TTL))
			responses[i] = Response{TTL: l.TTL, Left: l.TTL}
		}
	}

	return responses, resets
}

// DueExpiries returns up to n leases whose expiry must be proposed, and returns each again after retry. Their total
// weight stays within budget, unless the first alone exceeds it, because applying a large entry delays all others.
func (c *Clock) DueExpiries(
	now time.Time, retry time.Duration, n, budget int, weigh func(id int64, budget int) int,
) (expired []mvcc.LeaseRef) {
	for len(expired) < n {
		id, at, ok := c.expiries.First()
		if !ok || !now.After(at) {
			break
		}

		budget -= weigh(id, budget)
		if budget < 0 && len(expired) > 0 {
			break
		}

		st := c.leases[id]
		st.expiring = true
		c.leases[id] = st
		c.expiries.Set(id, now.Add(retry))
		expired = append(expired, mvcc.LeaseRef{ID: id, Serial: st.serial})
	}

	return expired
}

// DueCheckpoints returns the remaining TTLs of up to n long leases that must be written to the log. These leases cannot
// be renewed until they are passed to [Clock.CheckpointDone].
func (c *Clock) DueCheckpoints(now time.Time, n int) (marks []mvcc.LeaseRef) {
	for len(marks) < n {
		id, at, ok := c.checkpoints.First()
		if !ok || now.Before(at) {
			break
		}

		st := c.leases[id]
		left := st.end.Sub(now) - c.gracePeriod(st.ttl)
		if st.expiring || left <= 0 {
			c.checkpoints.Remove(id)
			continue
		}

		st.checkpointing = true
		c.leases[id] = st
		if left > CheckpointInterval {
			c.checkpoints.Set(id, now.Add(CheckpointInterval))
		} else {
			c.checkpoints.Remove(id) // too little remains to be worth another entry
		}

		marks = append(marks, mvcc.LeaseRef{ID: id, Serial: st.serial, Left: left})
	}

	return marks
}

// CheckpointDone records that the result of DueCheckpoints has been applied.
func (c *Clock) CheckpointDone(marks []mvcc.LeaseRef) {
	for _, m := range marks {
		if st, ok := c.leases[m.ID]; ok && st.serial == m.Serial {
			st.checkpointing = false
			c.leases[m.ID] = st
		}
	}
}
