package membership

import (
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// startMissingFetches requests attributes that gossip did not deliver, because they are large or a packet was lost. If
// many small ones are missing, as when a cluster starts, one push/pull replaces their fetches. m.mu must be held.
func (m *Members) startMissingFetches(now time.Time) {
	wanted, short := m.view.bootsToFetch(), 0
	for _, b := range wanted {
		if !b.meta.long {
			short++
		}
	}

	if short > maxFetches && now.Sub(m.repairedAt) >= 2*m.cfg.GossipInterval {
		if addr, _, ok := m.chooseFetchSource(wanted[0].wire, 1); ok {
			m.startPushPull(addr.String(), now)
		}
	}

	for _, b := range wanted {
		if short > maxFetches && !b.meta.long {
			continue
		}
		if len(m.fetching) >= maxFetches {
			return
		}
		if m.fetching[b.wire] || b.wire == m.view.self || m.departing != intentNone {
			continue
		}

		m.fetching[b.wire] = true
		m.count.fetches.Add(1)

		wait := m.cfg.GossipInterval
		if b.rev > 0 && !b.meta.long && !m.cfg.keepsDataOutOfPackets() {
			wait *= 4 // gossip is likely to deliver the update
		}

		m.wg.Go(func() { m.fetchAttributes(b.wire, wait) })
	}
}

// fetchAttributes waits, then requests one member's attributes until they arrive or are no longer needed.
func (m *Members) fetchAttributes(wire string, wait time.Duration) {
	defer func() {
		m.mu.Lock()
		delete(m.fetching, wire)
		m.mu.Unlock()
		m.inbox().wakeReader() // other fetches may be waiting for this slot
	}()

	for try := 0; ; try++ {
		d := retry.Delay(wait, max(wait, 5*time.Second), try-1)
		if !m.sleepUnlessClosed(d/2 + rand.N(d/2)) { // jitter, so that members do not all ask at once
			return
		}

		m.mu.Lock()
		addr, want, ok := m.chooseFetchSource(wire, try)
		m.mu.Unlock()

		if !ok {
			return
		}

		r, ok := m.requestAttributes(addr, want)
		if ok && r.wire == wire && m.inbox().auth.FilterMessage(r.encodeMessage()) != nil {
			in := m.inbox()
			in.updateAndWake(func() { in.storeMessage(r) })
			if r.rev >= want.rev {
				return
			}
			continue
		}

		m.count.fetchFaults.Add(1)
	}
}

// chooseFetchSource returns the member to ask and the revision to ask for. It alternates between the owner of the
// attributes and a random live member. ok is false if they are no longer needed. m.mu must be held.
func (m *Members) chooseFetchSource(wire string, try int) (addr netip.AddrPort, want attributeRecord, ok bool) {
	b := m.view.missingAttrs[wire]
	if b == nil || b.swim != swimUp {
		return addr, want, false
	}

	addr, want = b.addr, attributeRecord{wire: wire, rev: b.meta.rev}
	if try%2 == 1 {
		if peer := m.pickLivePeer(); peer != nil {
			addr = peer.Addr
		}
	}

	return addr, want, true
}

// requestAttributes asks the member at addr for the attributes of want.wire, in revision want.rev or later.
func (m *Members) requestAttributes(addr netip.AddrPort, want attributeRecord) (attributeRecord, bool) {
	response, err := m.callMember(m.ctx, "", addr, rpcRequest{
		methodFetch,
		want.wire,
		binary.BigEndian.AppendUint64(nil, want.rev),
	})
	if err != nil {
		return attributeRecord{}, false
	}

	msg, err := decodeGossipMessage(response)
	record, ok := msg.(attributeRecord)
	return record, err == nil && ok
}

var errRevisionMissing = errors.New("that revision of the attributes has not arrived")

// handleFetchRequest serves methodFetch, for the attributes of any member.
func (m *Members) handleFetchRequest(req rpcRequest) ([]byte, error) {
	if len(req.body) < 8 {
		return nil, errMalformedMessage
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	b := m.view.boots[req.wire]
	if b == nil || b.rev == 0 || b.rev < binary.BigEndian.Uint64(req.body) {
		return nil, errRevisionMissing
	}

	return b.attributeRecord().encodeMessage(), nil
}
