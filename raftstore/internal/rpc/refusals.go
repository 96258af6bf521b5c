package rpc

import (
	"errors"
	"fmt"
	"net"
	"time"
)

// Refusals counts the inbound and outbound connections that either side refused.
type Refusals struct {
	Certificate uint64 // ErrCertificate
	Cluster     uint64 // ErrCluster
	Version     uint64 // ErrVersion
}

const (
	maxRefusalRecords = 256
	warnInterval      = time.Minute
)

// dialBackoff delays the next dial after a certificate was refused. Such a refusal lasts until an operator acts, and
// each handshake is expensive for both sides. Other refusals can end at any moment, for example while a cluster forms.
type dialBackoff struct {
	err   error
	pause time.Duration
	until time.Time
}

// checkDialBackoff returns the last certificate error while the backoff lasts, and nil otherwise.
func (e *Endpoint) checkDialBackoff(key string) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if b := e.backoffs[key]; time.Now().Before(b.until) {
		return b.err
	}
	return nil
}

// updateDialBackoff records the result of a dial. The pause doubles up to a limit, so that a repair soon takes effect.
func (e *Endpoint) updateDialBackoff(key string, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()

	if !errors.Is(err, ErrCertificate) {
		delete(e.backoffs, key)
		return
	}

	// Shorter than RecentRefusal remembers it.
	pause := min(max(2*e.backoffs[key].pause, e.cfg.RedialDelay), 5*e.cfg.Timeout)
	if len(e.backoffs) >= maxRefusalRecords {
		clear(e.backoffs)
	}

	e.backoffs[key] = dialBackoff{err, pause, time.Now().Add(pause)}
}

// recordFailedHello counts and logs a failed connection. Causes that need an operator are warnings, at most once a
// minute per host. Others, such as a peer that is down, are logged at debug level.
func (e *Endpoint) recordFailedHello(direction, addr string, err error) {
	kind := ""
	host, _, _ := net.SplitHostPort(addr)
	e.mu.Lock()

	switch {
	case errors.Is(err, ErrCertificate):
		kind = "certificate"
		e.refused.Certificate++
	case errors.Is(err, ErrCluster):
		kind = "cluster"
		e.refused.Cluster++
	case errors.Is(err, ErrVersion):
		kind = "version"
		e.refused.Version++
	case errors.Is(err, ErrDenied):
		kind = "permission"
	}

	warn := false
	if kind != "" {
		now := time.Now()
		// A peer that this node denies is no reason why this node is not ready.
		isOwnDenial := errors.Is(err, ErrDenied) && !errors.As(err, new(*RefusedError))
		if direction == "out" && !isOwnDenial {
			e.lastRefusal, e.lastRefusalAt = fmt.Errorf("%s: %w", addr, err), now
		}

		key := kind + " " + direction + " " + host
		if at, known := e.warnedAt[key]; !known || now.Sub(at) >= warnInterval {
			if !known && len(e.warnedAt) >= maxRefusalRecords {
				clear(e.warnedAt)
			}
			e.warnedAt[key], warn = now, true
		}
	}
	e.mu.Unlock()

	if direction == "out" {
		e.noteDisruption()
	}
	if kind != "" && direction == "in" {
		e.recordConnOutcome("from "+host, err)
	}

	if warn {
		e.cfg.Logger.Warn("refused a connection", "direction", direction, "peer", addr, "error", err)
	} else {
		e.cfg.Logger.Debug("refused a connection", "direction", direction, "peer", addr, "error", err)
	}
}

// Refusals returns the counts of refused connections.
func (e *Endpoint) Refusals() Refusals {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.refused
}

// RecentRefusal returns why the last outbound connection was refused, or nil if none was lately.
func (e *Endpoint) RecentRefusal() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if time.Since(e.lastRefusalAt) > 10*e.cfg.Timeout {
		return nil
	}
	return e.lastRefusal
}
