package membership

import (
	"math/rand/v2"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// suspicion is what memberlist last gossiped about a member: alive or suspect, and in which incarnation.
type suspicion struct {
	incarnation uint32
	suspect     bool
	since       time.Duration // when suspect or incarnation last changed, relative to inbox.createdAt
}

// inspectSent reads an outgoing packet before encryption. memberlist has no callback for suspicions, but it gossips
// them, so they are observed here.
func (in *inbox) inspectSent(p []byte, to string) {
	packet.ForEachMessage(p, func(kind byte) bool {
		return kind == packet.PingMsg || kind == packet.SuspectMsg || kind == packet.AliveMsg
	}, func(kind byte, m packet.MemberlistMessage) {
		if kind == packet.PingMsg {
			in.onPingSent(m.SeqNo)
		} else {
			in.observeSuspicion(m.Node, suspicion{incarnation: m.Incarnation, suspect: kind == packet.SuspectMsg})
		}
		if kind == packet.SuspectMsg && m.Node != to {
			// The suspect itself is told by members that have not probed it yet.
			in.noteAccuser(m.Node, m.Incarnation, m.From)
		}
	})
}

// inspectReceived reads an incoming packet before memberlist does. It looks for members that announce their own
// departure; for refutations, because memberlist's queue may lose them before inspectSent sees them; and for suspicions
// of this member, because memberlist refutes only once, whether or not the refutation arrives. It also notes accusers,
// exits, and the acks of our own pings.
func (in *inbox) inspectReceived(p []byte) {
	in.mu.Lock()
	suspects, calling := in.suspects, len(in.roll) > 0 || len(in.unacked) > 0
	in.mu.Unlock()

	packet.ForEachMessage(p, func(kind byte) bool {
		if kind == packet.AckMsg {
			in.recordAck()
			return calling
		}
		return kind == packet.DeadMsg || kind == packet.SuspectMsg || kind == packet.AliveMsg && suspects > 0
	}, func(kind byte, m packet.MemberlistMessage) {
		switch {
		case kind == packet.AckMsg:
			in.markPresent(m.SeqNo)
		case m.Node == in.self:
			if kind != packet.AliveMsg {
				in.updateAndWake(func() { in.accused = true })
			}
		case kind == packet.SuspectMsg:
			in.noteAccuser(m.Node, m.Incarnation, m.From)
		case kind == packet.AliveMsg:
			in.observeSuspicion(m.Node, suspicion{incarnation: m.Incarnation})
		case kind == packet.DeadMsg && m.From == exitAccuser:
			in.noteExit(m.Node, m.Incarnation)
		case kind == packet.DeadMsg && m.Node == m.From && in.auth == nil: // with TLS, only a signed intent counts
			in.updateAndWake(func() {
				if _, up := in.up[m.Node]; up {
					n := in.updates[m.Node]
					n.leftGracefully = true
					in.updates[m.Node] = n
				}
			})
		}
	})
}

// listSuspects returns the incarnation of each suspected member.
func (in *inbox) listSuspects() map[string]uint32 {
	in.mu.Lock()
	defer in.mu.Unlock()

	if in.suspects == 0 {
		return nil
	}

	all := map[string]uint32{}
	for w, s := range in.suspicions {
		if s.suspect {
			all[w] = s.incarnation
		}
	}

	return all
}

// observeSuspicion records an alive or suspect message that memberlist sends or is about to receive.
func (in *inbox) observeSuspicion(wire string, is suspicion) {
	in.mu.Lock()
	was := in.suspicions[wire]
	_, up := in.up[wire]

	fresh := is.incarnation > was.incarnation || is.incarnation == was.incarnation && is.suspect
	changed := up && fresh && is.suspect != was.suspect && !in.closed
	if up && fresh {
		is.since = was.since
		if changed || is.incarnation > was.incarnation {
			is.since = time.Since(in.createdAt)
		}
		in.setSuspicion(wire, is)
	}

	if changed {
		in.queueSuspicionUpdate(wire, is.suspect)
	}
	in.mu.Unlock()

	if changed {
		in.wakeReader()
	}
}

func (in *inbox) queueSuspicionUpdate(wire string, suspect bool) {
	n := in.updates[wire]
	n.suspect, n.suspectChanged = suspect, true
	in.updates[wire] = n
}

// expireSuspicions clears suspicions older than limit: memberlist has resolved them, and its message was lost. It also
// prunes the deduplication windows of members that are down.
func (in *inbox) expireSuspicions(limit time.Duration) {
	in.mu.Lock()
	defer in.mu.Unlock()

	if len(in.seen) > 2*len(in.up)+64 {
		for w := range in.seen {
			if _, up := in.up[w]; !up {
				delete(in.seen, w)
			}
		}
	}

	in.pruneEvidence()
	if in.suspects == 0 {
		return
	}

	for w, s := range in.suspicions {
		if s.suspect && time.Since(in.createdAt)-s.since > limit {
			s.suspect = false
			in.setSuspicion(w, s)
			in.queueSuspicionUpdate(w, false)
		}
	}
}

// setSuspicion stores s and updates stateHash. in.mu must be held.
func (in *inbox) setSuspicion(wire string, s suspicion) {
	if s.suspect != in.suspicions[wire].suspect {
		in.stateHash ^= hashViewEntry(wire, []byte("suspect"))
		in.changedAt = time.Now()
		if s.suspect {
			in.suspects++
		} else {
			in.suspects--
		}
	}

	in.suspicions[wire] = s
}

// probeSuspects sends the suspicion and a ping directly to suspected members, and reports whether there are any. About
// ten members probe each suspect per round. Otherwise a suspect learns of the suspicion only by gossip, which under
// packet loss may be too late.
func (m *Members) probeSuspects() bool {
	suspects := m.inbox().listSuspects()
	asked := 0
	for w, incarnation := range suspects {
		m.mu.Lock()
		b, n := m.view.boots[w], len(m.view.members)

		var addr netip.AddrPort
		if b != nil {
			addr = b.addr
		}
		m.mu.Unlock()

		if !addr.IsValid() || rand.N(n) >= 10 {
			continue
		}

		asked++
		if asked > 8 {
			break
		}

		p := packet.EncodeSuspectProbe(w, incarnation, m.ownWireName(), m.node.Load().advertise)
		_, _ = m.node.Load().WriteToAddress(p, memberlist.Address{Addr: addr.String(), Name: w}) // best effort
	}

	return len(suspects) > 0
}

// suspicionLimit is an upper bound, with a margin, on memberlist's suspicion timeout in a cluster of n members.
func (s *settings) suspicionLimit(n int) time.Duration {
	const maxMult = 6 // memberlist's SuspicionMaxTimeoutMult
	digits := 1
	for ; n >= 10; n /= 10 {
		digits++
	}
	return time.Duration(maxMult*s.timing.suspicionMult*digits)*s.ProbeInterval + 2*time.Second
}
