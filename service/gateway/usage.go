package gateway

import (
	"cmp"
	"slices"
	"sync"
)

// Usage is what one consumer has used of one route. A request counts when it has ended.
type Usage struct {
	Consumer, Route string

	Served  uint64 // requests that a backend or handler has answered without a server error
	Failed  uint64 // requests that ended in a server error, the gateway's or the backend's
	Refused uint64 // requests that the gateway has turned away, as for a limit, or whose client left before the answer

	BytesReceived, BytesSent uint64 // of bodies, from and to the client
}

type usageKey struct{ consumer, route string }

// usageTable belongs to the gateway and not to its routes, so no change of those loses a count.
type usageTable struct {
	maxEntries int // beyond it only listed consumers get their own

	mu      sync.Mutex
	entries map[usageKey]*Usage
}

func (t *usageTable) meterRequest(key usageKey, isListed bool, o outcome, isRefused bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.entries[key] == nil && !isListed && len(t.entries) >= t.maxEntries {
		key.consumer = ""
	}

	u := t.entries[key]
	if u == nil {
		u = (&Usage{Consumer: key.consumer, Route: key.route})
		if t.entries == nil {
			t.entries = map[usageKey]*Usage{}
		}
		t.entries[key] = u
	}

	switch {
	case o.failed:
		u.Failed++
	case isRefused:
		u.Refused++
	default:
		u.Served++
	}

	u.BytesReceived += uint64(o.received)
	u.BytesSent += uint64(o.sent)
}

func (t *usageTable) listUsage(startAfresh bool) []Usage {
	t.mu.Lock()
	all := make([]Usage, 0, len(t.entries))
	for _, u := range t.entries {
		all = append(all, *u)
	}

	if startAfresh {
		t.entries = nil
	}
	t.mu.Unlock()

	slices.SortFunc(all, func(a, b Usage) int {
		return cmp.Or(cmp.Compare(a.Consumer, b.Consumer), cmp.Compare(a.Route, b.Route))
	})

	return all
}

// Usage returns what the consumers have used since the last [Gateway.TakeUsage], sorted by consumer and route. The
// result includes consumers and routes that have been removed, and Usage also works after Close.
func (g *Gateway) Usage() []Usage { return g.usage.listUsage(false) }

// TakeUsage is [Gateway.Usage], and starts again at zero in the same step: each request is in the result of exactly one
// call. An application that bills calls TakeUsage regularly and once after Close, and stores the results. Once there
// are Limits.LimitKeys pairs of consumer and route, further consumers that are not in Spec.Consumers count together,
// under an empty name.
func (g *Gateway) TakeUsage() []Usage { return g.usage.listUsage(true) }
