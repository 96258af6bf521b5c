// Package ratelimit keeps one client from taking what the others need.
package ratelimit

import (
	"fmt"
	"net/http"
	"net/netip"
	"sync"

	"golang.org/x/time/rate"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
)

// Limiter has limits for each client, of which a negative one is none. It is safe for concurrent use.
type Limiter struct {
	Rate              int // a second, and twice as many at once
	Requests, Streams int // at one time

	mu      sync.Mutex
	clients map[string]*client
	pruneAt int
}

type client struct {
	bucket            *rate.Limiter
	requests, streams int
}

// Admit counts a request until done is called, or returns a TooManyRequests.
func (l *Limiter) Admit(who string, isStream bool) (done func(), _ error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	c := l.findClient(who)
	open := &c.requests
	limit := l.Requests
	unit := "requests at a time"
	if isStream {
		open = &c.streams
		limit = l.Streams
		unit = "streams at a time"
	}

	if limit >= 0 && *open >= limit {
		return nil, errTooMany(limit, unit)
	}
	if l.Rate >= 0 && !c.bucket.Allow() {
		return nil, errTooMany(l.Rate, "requests a second")
	}

	*open++
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		*open--
	}, nil
}

func errTooMany(limit int, unit string) error {
	return apierrors.NewTooManyRequests(fmt.Sprintf("a client may have %d %s", limit, unit), 1)
}

// findClient forgets those that are as good as new, whenever their number has doubled. It needs mu.
func (l *Limiter) findClient(who string) *client {
	if c := l.clients[who]; c != nil {
		return c
	}

	if len(l.clients) >= l.pruneAt {
		busy := map[string]*client{}
		for name, c := range l.clients {
			if c.requests+c.streams > 0 || c.bucket.Tokens() < float64(c.bucket.Burst()) {
				busy[name] = c
			}
		}
		l.clients, l.pruneAt = busy, 2*len(busy)+1000
	}

	perSecond := max(l.Rate, 1)
	l.clients[who] = &client{bucket: rate.NewLimiter(rate.Limit(perSecond), 2*perSecond)}
	return l.clients[who]
}

// Origin names a client by its address. With IPv6 one machine has a whole /64.
func Origin(r *http.Request) string { return originOf(r.RemoteAddr) }

func originOf(remote string) string {
	from, _ := netip.ParseAddrPort(remote) // all others count as one
	if addr := from.Addr().Unmap(); !addr.Is6() {
		return addr.String()
	}
	return netip.PrefixFrom(from.Addr(), 64).Masked().String()
}
