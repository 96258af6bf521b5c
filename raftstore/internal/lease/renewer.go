package lease

import (
	"sync"
	"time"
)

// Renewer tracks the leases that this node keeps alive: when each must be renewed, and until when it is certainly
// valid. Each lease has a handle of the caller's. The zero value is empty. It is safe for concurrent use.
type Renewer struct {
	mu       sync.Mutex
	closed   bool
	leases   map[int64]ownedLease
	expiries DeadlineQueue[int64]
	renewals DeadlineQueue[int64] // when to send the next keep-alive
}

type ownedLease struct {
	handle any
	ttl    time.Duration
}

// Add tracks a lease that is valid for at least ttl after from. It returns false after Close.
func (b *Renewer) Add(id int64, ttl time.Duration, from time.Time, handle any) bool {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.closed {
		return false
	}
	if b.leases == nil {
		b.leases = map[int64]ownedLease{}
	}

	b.leases[id] = ownedLease{handle, ttl}
	b.scheduleRenewal(id, ttl, from)
	return true
}

func (b *Renewer) scheduleRenewal(id int64, ttl time.Duration, from time.Time) {
	b.expiries.Set(id, from.Add(ttl))
	b.renewals.Set(id, from.Add(ttl/3))
}

// Remove stops tracking a lease.
func (b *Renewer) Remove(id int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.forgetLease(id)
}

func (b *Renewer) forgetLease(id int64) {
	delete(b.leases, id)
	b.expiries.Remove(id)
	b.renewals.Remove(id)
}

// TakeExpired removes and returns the leases that may have expired. next is the earliest remaining expiry, or zero.
func (b *Renewer) TakeExpired(now time.Time) (expired []any, next time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()

	for {
		id, at, ok := b.expiries.First()
		if !ok || now.Before(at) {
			return expired, at
		}
		expired = append(expired, b.leases[id].handle)
		b.forgetLease(id)
	}
}

// MaxRenewalsPerMessage bounds a message to the leader. After a time without a leader, all leases of a node are due at
// once.
const MaxRenewalsPerMessage = 1 << 16

// DueRenewals returns keep-alive requests for the leases that have used up a third of their TTL. A lease is returned
// again every retry until it is renewed. Leases beyond MaxRenewalsPerMessage are left for the next call.
func (b *Renewer) DueRenewals(now time.Time, retry time.Duration) (requests []Request) {
	b.mu.Lock()
	defer b.mu.Unlock()

	for {
		id, at, ok := b.renewals.First()
		if !ok || now.Before(at) || len(requests) == MaxRenewalsPerMessage {
			return requests
		}
		b.renewals.Set(id, now.Add(max(retry, 1)))
		requests = append(requests, Request{ID: id})
	}
}

// HandleResponses processes the leader's responses. A renewed lease counts from sent, which is safe because the leader
// counts from a later moment. Leases that were not renewed are removed and returned.
func (b *Renewer) HandleResponses(sent time.Time, requests []Request, responses []Response) (expired []any) {
	b.mu.Lock()
	defer b.mu.Unlock()

	for i, a := range responses {
		id := requests[i].ID
		o, ok := b.leases[id]
		switch end, _ := b.expiries.At(id); {
		case !ok:
		case a.TTL == 0:
			expired = append(expired, o.handle)
			b.forgetLease(id)
		case sent.Add(o.ttl).After(end):
			b.scheduleRenewal(id, o.ttl, sent)
		}
	}

	return expired
}

// Close removes and returns all leases.
func (b *Renewer) Close() (expired []any) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, o := range b.leases {
		expired = append(expired, o.handle)
	}
	b.closed, b.leases, b.expiries, b.renewals = true, nil, DeadlineQueue[int64]{}, DeadlineQueue[int64]{}
	return expired
}
