package proxy

import (
	"maps"
	"net/netip"
	"sync"
	"time"
)

// An endpoint that has let an attempt time out is tried last. Now and then one connection tries it first, briefly, so
// that no goroutine has to probe it.
const (
	silentTrialEvery   = 2 * time.Second
	silentTrialTimeout = 400 * time.Millisecond
	silentForgetAfter  = time.Minute // an endpoint that is too distant for a trial then gets a full attempt
)

// silentEndpoints remembers the endpoints that have not responded. The zero value is ready to use.
type silentEndpoints struct {
	mu     sync.Mutex
	byAddr map[netip.AddrPort]silentEndpoint
}

type silentEndpoint struct{ since, nextTrial time.Time }

func (e silentEndpoint) isForgotten(now time.Time) bool { return now.Sub(e.since) >= silentForgetAfter }

// claimAttempt reports whether an endpoint is silent, and if so, whether the caller is the one to give it a trial.
func (s *silentEndpoints) claimAttempt(addr netip.AddrPort, now time.Time) (isSilent, isTrial bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	e, isKnown := s.byAddr[addr]
	if !isKnown || e.isForgotten(now) {
		return false, false
	}
	if now.Before(e.nextTrial) {
		return true, false
	}

	e.nextTrial = now.Add(silentTrialEvery)
	s.byAddr[addr] = e
	return true, true
}

func (s *silentEndpoints) recordTimeout(addr netip.AddrPort, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if e, isKnown := s.byAddr[addr]; isKnown && !e.isForgotten(now) {
		return
	}

	if s.byAddr == nil {
		s.byAddr = map[netip.AddrPort]silentEndpoint{}
	}
	maps.DeleteFunc(s.byAddr, func(_ netip.AddrPort, e silentEndpoint) bool { return e.isForgotten(now) })
	s.byAddr[addr] = silentEndpoint{since: now, nextTrial: now.Add(silentTrialEvery)}
}

func (s *silentEndpoints) recordResponse(addr netip.AddrPort) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byAddr, addr)
}
