package membership

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

const (
	worstHealth     = 7
	dialBackTimeout = requestTimeout / 2
	dialBackQuorum  = 2 // equal results in a row that make a diagnosis; one may be chance
)

// diagnosis says why no ack arrives while other members are up. memberlist falls back to probes over TCP and then sees
// nothing wrong, although no gossip arrives.
type diagnosis uint8

const (
	undiagnosed diagnosis = iota
	udpBlocked            // streams work
	unreachable           // outbound streams work, but our advertised address does not lead to us
)

// reachability is the state of checkReachability. Members.mu guards it.
type reachability struct {
	aloneAt   time.Time // when there was last no member to expect an ack from
	checking  bool      // a check is in flight
	latest    diagnosis
	repeats   int // of latest
	confirmed diagnosis
	agreedAt  time.Time // when another member last reported the same live members over TCP
}

// agreementWindow is how long an ack counts as recent.
func (s *settings) agreementWindow() time.Duration { return 10 * s.ProbeInterval }

func (in *inbox) recordAck() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.ackedAt = time.Now()
}

func (in *inbox) ackedWithin(window time.Duration) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return time.Since(in.ackedAt) < window
}

// currentHealth is memberlist's score, or the worst one if no gossip arrives.
func (m *Members) currentHealth() uint8 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.reach.confirmed != undiagnosed {
		return worstHealth
	}
	return uint8(m.node.Load().memberlist.GetHealthScore())
}

// checkReachability runs each second. While no member agrees with our view it starts push/pulls, which are otherwise
// triggered by acks; while no ack arrives at all it also finds out why. It sends nothing in a healthy cluster.
func (m *Members) checkReachability(now time.Time) {
	in, window := m.inbox(), m.cfg.agreementWindow()
	up, acked, agreed := in.countUpMembers(), in.ackedWithin(window), in.agreedWithin(window)
	m.mu.Lock()
	defer m.mu.Unlock()

	r := &m.reach
	if up <= 1 {
		r.aloneAt = now
	}

	tooEarly := now.Sub(r.aloneAt) < window
	if acked || tooEarly {
		r.latest, r.repeats = undiagnosed, dialBackQuorum
	}
	if r.repeats >= dialBackQuorum && r.latest != r.confirmed {
		m.confirmDiagnosis(r.latest, now)
	}

	interval := 2 * m.cfg.ProbeInterval * time.Duration(1+up/100) // a push/pull grows with the cluster
	if agreed || tooEarly || r.checking || m.departing != intentNone || now.Sub(m.repairedAt) < interval {
		return
	}

	switch peer := m.pickLivePeer(); {
	case peer == nil:
	case acked:
		m.startPushPull(peer.Addr.String(), now)
	default:
		r.checking = true
		m.wg.Go(func() { m.recordDiagnosis(m.diagnoseWithPeer(peer), peer, now) })
	}
}

// pickLivePeer returns a random other member that is up, or nil. m.mu must be held.
func (m *Members) pickLivePeer() (peer *Member) {
	n := 0
	for name, x := range m.view.members { // reservoir sampling
		if name != m.cfg.Name && x.State.Up() {
			n++
			if rand.N(n) == 0 {
				peer = x
			}
		}
	}

	return peer
}

// diagnoseWithPeer asks a member to dial back. It pings it too, since memberlist's own probes slow down in trouble; the
// ack cancels any diagnosis.
func (m *Members) diagnoseWithPeer(peer *Member) diagnosis {
	node := m.node.Load()
	ping := packet.EncodePing(0, wireName(peer.Name, peer.Boot), node.inbox.self, node.advertise)
	_, _ = node.WriteTo(ping, peer.Addr.String()) // an error is as good as a loss

	failure, err := m.callMember(m.ctx, peer.Name, peer.Addr, rpcRequest{method: methodDialBack, wire: node.inbox.self})
	switch {
	case len(failure) > 0:
		m.logs.logAttrs(slog.LevelDebug, "a member could not dial back",
			slog.String("name", peer.Name), slog.String("error", string(failure)))
		return unreachable
	case err == nil:
		return udpBlocked
	}

	return undiagnosed
}

// recordDiagnosis ends a check. An unreachable member starts no push/pull: it would learn of every suspicion and refute
// it, and so look alive to members that cannot reach it.
func (m *Members) recordDiagnosis(d diagnosis, peer *Member, begun time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()

	r := &m.reach
	r.checking = false
	if d == undiagnosed {
		return
	}
	if d != r.latest {
		r.latest, r.repeats = d, 0
	}

	r.repeats++
	if d == udpBlocked && r.confirmed != unreachable {
		m.startPushPull(peer.Addr.String(), begun)
		m.wg.Go(func() { m.compareViews(peer) })
	}
}

// compareViews asks over TCP for the hash that an ack would carry.
func (m *Members) compareViews(peer *Member) {
	hash, err := m.callMember(m.ctx, peer.Name, peer.Addr, rpcRequest{method: methodNamesHash, wire: m.ownWireName()})
	if err != nil || !bytes.Equal(hash, m.inbox().encodeNamesHash()) {
		return
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	m.reach.agreedAt = time.Now()
}

// isAgreedOverTCP reports whether this member lacks only UDP: its probes over TCP succeed, and another member shares
// its view. A failure in that view has the same evidence as in a healthy one.
func (m *Members) isAgreedOverTCP(now time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	return m.reach.confirmed == udpBlocked && now.Sub(m.reach.agreedAt) < m.cfg.agreementWindow() &&
		m.node.Load().memberlist.GetHealthScore() < 4
}

// confirmDiagnosis reports a changed diagnosis. m.mu must be held.
func (m *Members) confirmDiagnosis(d diagnosis, now time.Time) {
	m.reach.confirmed, m.view.unreachable = d, d == unreachable
	m.publishChanges(map[string]bool{m.cfg.Name: true}, now)

	addr := slog.String("addr", m.node.Load().advertise.String())
	switch d {
	case udpBlocked:
		m.logs.logAttrs(slog.LevelWarn, "TCP reaches other members but UDP does not; check the firewall", addr)
	case unreachable:
		m.logs.logAttrs(slog.LevelWarn, "other members cannot reach this one; check Config.Advertise and the firewall",
			addr)
	case undiagnosed:
		m.logs.logAttrs(slog.LevelInfo, "acks are no longer missing", addr)
	}
}

// handleDialBack serves methodDialBack. It dials only the address that the caller has in our view.
func (m *Members) handleDialBack(ctx context.Context, req rpcRequest) (failure []byte, err error) {
	var addr netip.AddrPort
	m.mu.Lock()

	b := m.view.boots[req.wire]
	if b != nil {
		addr = b.addr
	}
	m.mu.Unlock()

	if !addr.IsValid() {
		return nil, ErrNotUp
	}

	ctx, cancel := context.WithTimeout(ctx, dialBackTimeout)
	defer cancel()

	found, err := m.callMember(ctx, "", addr, rpcRequest{method: methodGetName, wire: m.ownWireName()})
	switch {
	case err != nil:
		failure = []byte(err.Error())
	case string(found) != req.wire:
		failure = fmt.Appendf(nil, "%s leads to another member", addr)
	}

	return failure, nil
}
