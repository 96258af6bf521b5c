package membership

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts/membership/internal/discovery"
)

// Set changes this member's attributes: f edits a copy, which then replaces the attributes. f may be called again if a
// concurrent Set finished first.
//
// Other members see the change within a few gossip intervals, and changes within one interval are coalesced. If only
// Resources change, each by less than 5 %, the announcement is delayed by up to 10 s.
//
// Invalid attributes are rejected with a *clusterparts.FieldError, oversized attributes with ErrTooLarge; nothing
// changes then.
func (m *Members) Set(f func(*Attributes)) error {
	for {
		m.mu.Lock()
		a, edit := m.attrs, m.attrsVersion
		m.mu.Unlock()

		a = a.Clone()
		f(&a)

		a = a.Clone() // f may have retained a map or slice
		if err := a.Validate(); err != nil {
			return err
		}

		raw, err := a.encodeLimited(m.cfg.MaxAttributes)
		if err != nil {
			return err
		}

		if done, err := m.swapOwnAttributes(a, raw, edit); done || err != nil {
			return err
		}
	}
}

// initOwnAttributes sets the first revision of our attributes, before any goroutine uses the member.
func (m *Members) initOwnAttributes(advertise netip.Addr) {
	a, raw := m.cfg.Attributes, m.cfg.encodedAttrs
	if m.cfg.detectsAddrs() {
		with := a
		with.Addrs = discovery.OtherFamilyAddrs(advertise)
		if encoded, err := with.encodeLimited(m.cfg.MaxAttributes); err == nil { // otherwise refreshDetectedAddrs warns
			a, raw, m.detectedAddrs = with, encoded, with.Addrs
		}
	}

	m.attrs, m.announcedAttrs = a, a
	if raw != nil {
		m.ownRecord = attributeRecord{m.view.self, 1, raw}
		m.view.applyAttributes(m.ownRecord, m.started)
	}
}

// swapOwnAttributes replaces our attributes if attrsVersion still equals edit; otherwise done is false.
func (m *Members) swapOwnAttributes(a Attributes, raw []byte, edit uint64) (done bool, err error) {
	now := time.Now()
	m.mu.Lock()
	defer m.mu.Unlock()

	switch {
	case m.closing:
		return false, m.memberClosedError()
	case m.attrsVersion != edit:
		return false, nil
	}

	m.attrs, m.pendingAttrs = a, append([]byte{}, raw...) // non-nil even for empty attributes
	m.attrsVersion++
	if now.Sub(m.announcedAt) >= minorChangeDelay || !isMinorChange(m.announcedAttrs, a) {
		m.flushOwnAttributes(now)
	}

	return true, nil
}

// flushOwnAttributes gives pending attributes a new revision and schedules their announcement. m.mu must be held.
func (m *Members) flushOwnAttributes(now time.Time) {
	raw := m.pendingAttrs
	m.pendingAttrs = nil
	if raw == nil || bytes.Equal(raw, m.ownRecord.raw) {
		return
	}

	m.ownRecord, m.announcedAttrs = attributeRecord{m.view.self, m.ownRecord.rev + 1, raw}, m.attrs
	m.needsAnnounce = true
	if b := m.view.boots[m.view.self]; b != nil {
		b.rev, b.raw = m.ownRecord.rev, raw
		b.meta.rev, b.meta.hash = m.ownRecord.rev, hashAttributes(raw)
		m.publishChanges(map[string]bool{b.memberName(): true}, now)
	}

	m.inbox().wakeReader()
}

// refreshOwnMeta builds the meta that the node announces next. m.mu must be held.
func (m *Members) refreshOwnMeta(n *swimNode) {
	m.announcedHealth = m.health
	m.incarnation++
	b := nodeMeta{
		gen: m.gen, long: len(m.ownRecord.raw) > maxGossipedAttributes, health: m.health,
		rev: m.ownRecord.rev, hash: hashAttributes(m.ownRecord.raw), incarnation: m.incarnation,
	}.encode()

	// memberlist's queue sometimes confuses two messages of equal length and loses one. Padding varies the lengths.
	b = append(b, make([]byte, n.boot[bootLen-1]%32)...)
	b = n.inbox.auth.SignAnnouncement(n.advertise, b)
	n.inbox.meta.Store(&b)
}

// WaitConverged waits until this member has joined and every live member has its current Attributes, or newer ones.
// Errors: ctx's error, and clusterparts.ErrClosed after Close.
func (m *Members) WaitConverged(ctx context.Context) error {
	if err := m.WaitReady(ctx, 1); err != nil { // before joining, only this member would be asked
		return err
	}

	m.mu.Lock()
	m.flushOwnAttributes(time.Now())
	rev := m.ownRecord.rev
	m.mu.Unlock()

	m.inbox().wakeReader()
	if rev == 0 {
		return nil
	}

	req := rpcRequest{methodHasRevision, m.ownWireName(), binary.BigEndian.AppendUint64(nil, rev)}
	have := map[string]netip.AddrPort{}
	for {
		req.wire = m.ownWireName() // changes with our address
		pending := m.upAddrs()
		for name, addr := range have {
			if pending[name] == addr {
				delete(pending, name)
			}
		}

		if len(pending) == 0 {
			return nil
		}

		m.callMembers(ctx, pending, req, func(name string, _ []byte, err error) bool {
			if err == nil {
				have[name] = pending[name]
			}
			return true
		})

		timer := time.NewTimer(m.cfg.GossipInterval)
		select {
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return fmt.Errorf("membership: waiting for %d members to have the attributes: %w", len(pending), ctx.Err())
		case <-m.ctx.Done():
			timer.Stop()
			return m.memberClosedError()
		}
	}
}

// handleHasRevision serves methodHasRevision for another member's WaitConverged.
func (m *Members) handleHasRevision(req rpcRequest) error {
	if len(req.body) != 8 {
		return errMalformedMessage
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if b := m.view.boots[req.wire]; b == nil || b.rev < binary.BigEndian.Uint64(req.body) {
		return errRevisionMissing
	}
	return nil
}
