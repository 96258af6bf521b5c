package announce

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"
)

// A standby address is taken over after probeCount probes without an answer (PROBE_NUM of RFC 5227, 1.1).
const (
	probeCount    = 3
	probeInterval = time.Second
)

// nextProbeDelay varies, or two machines could take an address and give it up in step for ever.
func nextProbeDelay() time.Duration { return probeInterval - rand.N(probeInterval/10) }

// setStandby replaces the addresses to stand by for.
func (s *speaker) setStandby(addrs []netip.Addr, now time.Time) {
	s.standby = map[netip.Addr]bool{}
	for _, a := range addrs {
		s.standby[a] = true
	}

	s.reconcileBindings(now)
}

// holdBackStandby moves from bindings to s.waiting the standby addresses that are not answered for yet.
func (s *speaker) holdBackStandby(bindings map[linkAddr]mac) {
	waiting := map[linkAddr]int{}
	for p := range bindings {
		if _, isAnswered := s.bindings[p]; isAnswered || s.addrs[p.addr] {
			continue
		}

		delete(bindings, p)
		waiting[p] = s.waiting[p]
	}

	s.waiting = waiting
}

// justClaimed is the count in speaker.waiting that skips one probe. Every machine hears the answer to a probe, so the
// traffic hardly grows with the number of machines that wait.
const justClaimed = -1

// probeStandby sends one round of probes, and takes over the addresses that no machine has answered for.
func (s *speaker) probeStandby(now time.Time) {
	// Another machine may have got the address while this one could not hear its announcements.
	for p := range s.bindings {
		if !s.addrs[p.addr] {
			s.sendProbe(p)
		}
	}

	for p, unanswered := range s.waiting {
		if unanswered == probeCount {
			s.takeOver(p, now)
			continue
		}

		if unanswered != justClaimed {
			s.sendProbe(p)
		}
		s.waiting[p]++
	}

	s.countStandby()
}

// sendProbe asks without a sender's address, so that no neighbour's cache changes.
func (s *speaker) sendProbe(p linkAddr) {
	if p.addr.Is6() {
		s.sendPacket(packet{p.link, multicastMAC(solicitedNodeGroup(p.addr)), true, encodeProbe(p.addr)})
		return
	}

	request := encodeARP(arpRequest, s.links[p.link].mac, netip.IPv4Unspecified(), mac{}, p.addr)
	s.sendPacket(packet{p.link, broadcastMAC, false, request})
}

func (s *speaker) takeOver(p linkAddr, now time.Time) {
	l := s.links[p.link]
	s.log.Info("announce: taking over a standby address, since no machine answers for it",
		"address", p.addr, "interface", l.name)

	delete(s.waiting, p)
	s.bindings[p] = l.mac
	s.sendAnnouncement(announcement{p, announceCount, now})
}

// handleClaim notes that another machine answers for an address.
func (s *speaker) handleClaim(m message, now time.Time) {
	p := linkAddr{m.claimed, m.link}
	_, isAnswered := s.bindings[p]
	_, isWaiting := s.waiting[p]

	switch {
	case isAnswered && s.addrs[p.addr]:
		s.reportConflict(m, now)
	case isAnswered:
		s.giveUp(p, m.from)
	case isWaiting:
		s.waiting[p] = justClaimed
	}
}

func (s *speaker) giveUp(p linkAddr, to mac) {
	s.log.Info("announce: leaving a standby address to another machine",
		"address", p.addr, "interface", s.links[p.link].name, "mac", to)

	delete(s.bindings, p)
	s.repeats = slices.DeleteFunc(s.repeats, func(a announcement) bool { return a.linkAddr == p })
	s.waiting[p] = justClaimed
	s.countStandby()
}

func (s *speaker) countStandby() {
	answered := map[netip.Addr]bool{}
	for p := range s.bindings {
		if !s.addrs[p.addr] {
			answered[p.addr] = true
		}
	}

	s.stats.Standby = len(answered)
}
