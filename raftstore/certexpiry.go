package raftstore

import (
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
)

const (
	expiryCheckInterval   = time.Minute
	expiryWarningInterval = 24 * time.Hour // at most; see warnIfDue
)

// expiryMonitor follows the expiry of the node's certificate and its CA. It reads them itself, because a node that
// makes no new connection would not notice a renewal.
type expiryMonitor struct {
	node       *raftNode
	latest     atomic.Pointer[certs.Expiry] // never nil
	isChecking atomic.Bool

	// Guarded by isChecking.
	checkAt, warnAt time.Time
}

func newExpiryMonitor(n *raftNode) *expiryMonitor {
	var first certs.Expiry
	if n.cfg.TLS != nil {
		first = certs.StaticExpiry(n.cfg.TLS, n.certificateTime()) // Open must not wait for a hook
	}

	m := &expiryMonitor{node: n}
	m.latest.Store(&first)
	return m
}

// certificateTime returns the time by which crypto/tls checks certificates.
func (n *raftNode) certificateTime() time.Time {
	if cfg := n.cfg.TLS; cfg != nil && cfg.Time != nil {
		return cfg.Time()
	}
	return time.Now()
}

// checkIfDue does not wait, since reading the certificate may hang with its disk.
func (m *expiryMonitor) checkIfDue() {
	n := m.node
	if n.cfg.TLS == nil || certs.HasSecret(n.cfg.TLS) || !m.isChecking.CompareAndSwap(false, true) {
		return
	}
	if time.Now().Before(m.checkAt) {
		m.isChecking.Store(false)
		return
	}

	n.life.goUnlessStopping(func() {
		defer m.isChecking.Store(false)
		m.checkExpiry()
	})
}

func (m *expiryMonitor) checkExpiry() {
	n := m.node
	now := n.certificateTime()

	// After an error, which the handshakes report, the last known dates still hold.
	if current, err := certs.CurrentExpiry(n.cfg.TLS, n.cfg.Name, now); err == nil {
		m.latest.Store(&current)
	}

	expiry := *m.latest.Load()
	m.warnIfDue(expiry, now)

	wait := expiryCheckInterval
	if expiry.Due.After(now) { // a certificate may live for only minutes
		wait = min(wait, expiry.Due.Sub(now))
	}
	m.checkAt = time.Now().Add(wait)
}

// warnIfDue warns again after half of the time that is left, but between hourly and daily.
func (m *expiryMonitor) warnIfDue(expiry certs.Expiry, now time.Time) {
	if !expiry.IsDue(now) {
		m.warnAt = time.Time{}
		return
	}
	if now.Before(m.warnAt) {
		return
	}

	which, end := "node", expiry.Leaf
	if expiry.IsCADue {
		which, end = "CA", expiry.CA
	}
	m.warnAt = now.Add(min(max(end.Sub(now)/2, time.Hour), expiryWarningInterval))

	log := m.node.log.With("first", which, "expires", expiry.Leaf, "ca_expires", expiry.CA)
	if now.After(end) {
		log.Warn("a certificate has expired, so new connections fail; renew it")
	} else {
		log.Warn("a certificate expires soon; renew it, or new connections will fail")
	}
}
