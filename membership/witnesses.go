package membership

import (
	"context"
	"maps"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// memberlist shortens a suspicion as other members confirm it. It expects confirmations from the dead too, and a member
// confirms only when its round of probes comes to the suspect. The code here asks for them at once, and ends the
// suspicion when all who can confirm it have done so.

const (
	// up to this many members, each probes all others; of more, about this many probe a suspect.
	rollCallSize = 10
	rollCallSeq  = 1 << 31     // the first sequence number of a roll call's pings; memberlist counts from 1
	verdictTTL   = time.Minute // how long a failure is passed on in push/pulls
)

// accusation is the evidence against one incarnation of a boot.
type accusation struct {
	incarnation uint32
	accusers    []string // wire names; no more than any preset needs
	hasVerdict  bool     // another member holds it failed
	hasExited   bool     // witnesses have found its process gone
	called      bool     // it has caused a roll call, or been in one
}

// verdict says that the sender holds an incarnation of a boot failed.
type verdict struct {
	wire        string
	incarnation uint32
	at          time.Time // not sent
}

// rollEntry is a member that a roll call has not heard from.
type rollEntry struct {
	wire        string
	incarnation uint32
	addr        netip.AddrPort
}

// shortestSuspicion is memberlist's timeout for a confirmed suspicion among n members.
func (s *settings) shortestSuspicion(n int) time.Duration {
	return time.Duration(float64(s.timing.suspicionMult) * max(1, math.Log10(float64(n))) * float64(s.ProbeInterval))
}

// accusationOf returns nil if the boot is down, or has refuted that incarnation. in.mu must be held.
func (in *inbox) accusationOf(wire string, incarnation uint32) *accusation {
	a := in.accusations[wire]
	_, up := in.up[wire]
	if !up || incarnation < in.suspicions[wire].incarnation || a != nil && incarnation < a.incarnation {
		return nil
	}

	if a == nil || a.incarnation < incarnation {
		a = &accusation{incarnation: incarnation}
		in.accusations[wire] = a
	}

	return a
}

func (in *inbox) noteAccuser(wire string, incarnation uint32, from string) {
	const maxAccusers = 8
	in.mu.Lock()
	defer in.mu.Unlock()
	a := in.accusationOf(wire, incarnation)
	if a != nil && len(a.accusers) < maxAccusers && !slices.Contains(a.accusers, from) {
		a.accusers = append(a.accusers, from)
	}
}

// noteFailure keeps the verdict on a suspect that goes down, unless no ack has come for half of the suspicion: a member
// that hears nobody is no judge for others. The verdict on an exit has its witnesses, and is always kept. in.mu must be
// held.
func (in *inbox) noteFailure(wire string) (hasExited bool) {
	a, s := in.accusations[wire], in.suspicions[wire]
	delete(in.accusations, wire)

	if a != nil && a.hasExited {
		in.verdicts[wire] = verdict{wire, a.incarnation, time.Now()}
		return true
	}

	if s.suspect && time.Since(in.ackedAt) < (time.Since(in.createdAt)-s.since)/2 {
		in.verdicts[wire] = verdict{wire, s.incarnation, time.Now()}
	}

	return false
}

// reviewSuspects returns the suspects whose time is over, and those that have had a probe interval to refute and are
// due for a roll call.
func (in *inbox) reviewSuspects(cfg *settings) (failed []verdict, due []string) {
	in.mu.Lock()
	defer in.mu.Unlock()

	needed := min(cfg.timing.suspicionMult-1, len(in.up)-in.suspects)
	for wire, a := range in.accusations {
		s := in.suspicions[wire]

		// memberlist keeps the incarnation at which a suspicion began, and the verdict on an exit has a later one.
		applies := s.incarnation == a.incarnation || a.hasVerdict && s.incarnation < a.incarnation

		switch age := time.Since(in.createdAt) - s.since; {
		case !s.suspect || !applies:
		case age >= cfg.shortestSuspicion(len(in.up)) && (a.hasVerdict || len(a.accusers) >= needed):
			failed = append(failed, verdict{wire: wire, incarnation: a.incarnation})
		case age >= cfg.ProbeInterval && !a.called && in.roll == nil && len(due) < rollCallSize:
			a.called = true
			if rand.N(len(in.up)) < rollCallSize {
				due = append(due, wire)
			}
		}
	}

	return failed, due
}

// judgeSuspects fails the suspects whose time is over, and starts a roll call if one is due.
func (m *Members) judgeSuspects() {
	node := m.node.Load()
	in := node.inbox

	failed, due := in.reviewSuspects(m.cfg)
	for _, v := range failed {
		m.accuse(node, packet.DeadMsg, v.wire, v.incarnation)
	}

	if len(due) == 0 {
		return
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	in.mu.Lock()
	defer in.mu.Unlock()

	everybody := len(in.up) <= rollCallSize // the witnesses may have gone with the suspect
	if everybody {
		due = slices.Collect(maps.Keys(in.up))
	}

	in.roll = map[uint32]rollEntry{}
	for _, wire := range due {
		if b := m.view.boots[wire]; b != nil && wire != in.self {
			in.rollPings++
			in.roll[rollCallSeq|in.rollPings] = rollEntry{wire, max(1, in.suspicions[wire].incarnation), b.addr}
		}
	}

	m.wg.Go(func() { m.callRoll(node, everybody) })
}

// callRoll probes the members of the roll for two probe intervals, in the second also over TCP, and accuses those that
// stay silent. Unless it has asked everybody, it does so only while this member gets acks from others.
func (m *Members) callRoll(node *swimNode, everybody bool) {
	in := node.inbox
	ctx, cancel := context.WithCancel(m.ctx)
	var calls sync.WaitGroup
	defer calls.Wait()
	defer cancel()

	for round := range 4 {
		in.mu.Lock()
		silent := maps.Clone(in.roll)
		in.mu.Unlock()

		for seq, e := range silent {
			// An error is as good as a loss.
			_, _ = node.WriteTo(packet.EncodePing(seq, e.wire, in.self, node.advertise), e.addr.String())
			if round == 2 {
				calls.Go(func() {
					found, err := m.callMember(ctx, "", e.addr, rpcRequest{method: methodGetName, wire: in.self})
					if err == nil && string(found) == e.wire {
						in.markPresent(seq)
					}
				})
			}
		}

		if !m.sleepUnlessClosed(m.cfg.ProbeInterval / 2) {
			return
		}
	}

	for _, e := range in.endRollCall(everybody || in.ackedWithin(2*m.cfg.ProbeInterval)) {
		in.noteAccuser(e.wire, e.incarnation, in.self)
		in.observeSuspicion(e.wire, suspicion{incarnation: e.incarnation, suspect: true})
		m.accuse(node, packet.SuspectMsg, e.wire, e.incarnation)
	}
}

// accuse gives memberlist a suspect or dead message of ours.
func (m *Members) accuse(node *swimNode, kind byte, wire string, incarnation uint32) {
	m.spreadAccusation(node, wire, packet.EncodeAccusation(kind, wire, incarnation, node.inbox.self))
}

// spreadAccusation gives memberlist the message p about wire. In a small cluster it also sends p to each member that is
// not suspected: gossip is spent on the dead as well, and memberlist's queue may lose one of several messages.
func (m *Members) spreadAccusation(node *swimNode, wire string, p []byte) {
	var others []netip.AddrPort
	m.mu.Lock()
	if node.inbox.countUpMembers() <= rollCallSize {
		for w, b := range m.view.boots {
			if b.swim == swimUp && !b.suspect && w != wire && w != node.inbox.self {
				others = append(others, b.addr)
			}
		}
	}
	m.mu.Unlock()

	for _, addr := range others {
		_, _ = node.WriteTo(p, addr.String()) // best effort
	}

	node.injectPacket(p)
}

func (in *inbox) markPresent(seq uint32) {
	in.mu.Lock()
	defer in.mu.Unlock()
	delete(in.roll, seq)
	delete(in.unacked, seq)
}

// endRollCall returns the silent members if they are to be accused, which then causes no further roll call.
func (in *inbox) endRollCall(accuse bool) (silent map[uint32]rollEntry) {
	in.mu.Lock()
	defer in.mu.Unlock()

	silent, in.roll = in.roll, nil
	if !accuse {
		return nil
	}

	for _, e := range silent {
		if a := in.accusationOf(e.wire, e.incarnation); a != nil {
			a.called = true
		}
	}

	return silent
}

// pruneEvidence drops accusations that were refuted, and old verdicts. in.mu must be held.
func (in *inbox) pruneEvidence() {
	maps.DeleteFunc(in.accusations, func(wire string, a *accusation) bool {
		return a.incarnation < in.suspicions[wire].incarnation
	})
	maps.DeleteFunc(in.verdicts, func(_ string, v verdict) bool { return time.Since(v.at) > verdictTTL })
}
