package announce

import (
	"bytes"
	"cmp"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"
)

// An address is announced several times, because frames get lost and a switch port that has just come up may drop the
// first ones. RFC 4861, 7.2.6 asks for an interval of one second.
const (
	announceCount    = 5
	announceInterval = time.Second
)

// conflictReportInterval is the minimum time between two reports for one address (DEFEND_INTERVAL of RFC 5227, 2.4).
const conflictReportInterval = 10 * time.Second

// link is a network interface.
type link struct {
	index    int
	name     string
	mac      mac
	active   bool // Ethernet, up, with a carrier, and ARP enabled
	addrs    []netip.Addr
	networks []netip.Prefix // the subnets of addrs
	shadowed []netip.Prefix // those of networks that the kernel routes through another link

	carrierChanges uint32 // reveals an outage that began and ended between two listings
}

// linkAddr is an address on a link.
type linkAddr struct {
	addr netip.Addr
	link int
}

func (p linkAddr) compare(q linkAddr) int {
	return cmp.Or(p.addr.Compare(q.addr), cmp.Compare(p.link, q.link))
}

// linkLayer is the part of the transport that the speaker uses.
type linkLayer interface {
	listLinks() ([]link, error)
	joinGroup(group netip.Addr, link int) error
	leaveGroup(group netip.Addr, link int)
	forgetNeighbour(addr netip.Addr, link int)
	sendPacket(packet) error
}

// speaker decides which packets to send. It has no goroutine and no clock, and is not safe for concurrent use.
type speaker struct {
	linkLayer  linkLayer
	interfaces []string // Config.Interfaces
	log        *slog.Logger
	notify     func(Conflict)

	addrs        map[netip.Addr]bool
	standby      map[netip.Addr]bool // an address that is also in addrs counts as one of those
	waiting      map[linkAddr]int    // standby addresses that are not answered: the probes since the last claim
	links        map[int]link
	silent       map[netip.Addr]bool      // addresses that no link answers for
	unusable     map[netip.Addr]string    // see unusableReason
	bindings     map[linkAddr]mac         // what is answered, and with which MAC
	groups       map[linkAddr]bool        // multicast groups joined
	lastConflict map[netip.Addr]time.Time // when a conflict was last reported
	repeats      []announcement           // sorted by time
	stats        Stats
}

type announcement struct {
	linkAddr
	left int
	at   time.Time
}

// setAddrs replaces the addresses to answer for.
func (s *speaker) setAddrs(addrs []netip.Addr, now time.Time) {
	s.addrs = map[netip.Addr]bool{}
	for _, a := range addrs {
		s.addrs[a] = true
	}

	s.reconcileBindings(now)
	for a := range s.lastConflict {
		if !s.addrs[a] {
			delete(s.lastConflict, a)
		}
	}
}

// refreshLinks reads the interfaces again.
func (s *speaker) refreshLinks(now time.Time) error {
	all, err := s.linkLayer.listLinks()
	if err != nil {
		return err
	}

	before := s.links
	s.links = map[int]link{}
	for _, l := range all {
		s.links[l.index] = l
	}

	// A link that has lost its carrier may be on another switch port, so its addresses count as new.
	hasLostCarrier := func(p linkAddr) bool { return before[p.link].carrierChanges != s.links[p.link].carrierChanges }
	maps.DeleteFunc(s.bindings, func(p linkAddr, _ mac) bool { return hasLostCarrier(p) })
	maps.DeleteFunc(s.waiting, func(p linkAddr, _ int) bool { return hasLostCarrier(p) })

	s.reconcileBindings(now)
	return nil
}

// chooseLinks returns the active links that answer for an address. By default that is only the link with the route to
// the address: with strict rp_filter, the kernel drops what neighbours send to another link in the same subnet.
func (s *speaker) chooseLinks(a netip.Addr) (chosen []link) {
	best := -1
	for _, l := range s.links {
		switch rank := l.rankFor(a); {
		case !l.active:
		case len(s.interfaces) > 0:
			if slices.Contains(s.interfaces, l.name) {
				chosen = append(chosen, l)
			}
		case rank > best, rank == best && rank >= 0 && l.index < chosen[0].index:
			chosen, best = []link{l}, rank
		}
	}

	return chosen
}

// rankFor is higher for a longer prefix, and then for the link with the route. It is -1 outside the link's subnets.
func (l *link) rankFor(a netip.Addr) int {
	rank := -1
	for _, p := range l.networks {
		switch {
		case !p.Contains(a):
		case slices.Contains(l.shadowed, p):
			rank = max(rank, 2*p.Bits())
		default:
			rank = max(rank, 2*p.Bits()+1)
		}
	}

	return rank
}

func (s *speaker) noInterfaceReason() string {
	if len(s.interfaces) > 0 {
		return fmt.Sprintf("none of %q is an active Ethernet interface", s.interfaces)
	}
	return "no active interface is in its subnet"
}

// unusableReason says why an address must not be answered for, given the current interfaces, or returns "". An address
// on loopback or another inactive interface is allowed, because a userspace proxy needs it there to listen on it.
func (s *speaker) unusableReason(a netip.Addr) string {
	for _, l := range s.links {
		if l.active && slices.Contains(l.addrs, a) {
			return "is a local address, on " + l.name
		}

		for _, p := range l.networks {
			switch {
			case p.Addr().BitLen()-p.Bits() < 2 || !p.Contains(a):
				// RFC 3021, RFC 6164: both addresses of a /31 or /127 are usable.
			case a == p.Addr():
				return fmt.Sprintf("is the first address of %s, on %s", p, l.name)
			case a.Is4() && !p.Contains(a.Next()):
				return fmt.Sprintf("is the broadcast address of %s, on %s", p, l.name)
			}
		}
	}

	return ""
}

// reconcileBindings derives the bindings and groups from the addresses and links, and announces new bindings.
func (s *speaker) reconcileBindings(now time.Time) {
	bindings, groups := s.deriveBindings()
	s.reconcileGroups(groups)
	s.holdBackStandby(bindings)

	// A binding is fresh if it is new or its link has another MAC now.
	var fresh []linkAddr
	for p, m := range bindings {
		if was, had := s.bindings[p]; !had || was != m {
			fresh = append(fresh, p)
		}
	}
	slices.SortFunc(fresh, linkAddr.compare)

	// Announcements of bindings that have ended or changed must not be repeated.
	s.repeats = slices.DeleteFunc(s.repeats, func(a announcement) bool {
		m, still := bindings[a.linkAddr]
		return !still || m != s.bindings[a.linkAddr]
	})

	s.bindings = bindings
	for _, p := range fresh {
		s.sendAnnouncement(announcement{p, announceCount, now})
	}

	s.countStandby()
}

// deriveBindings returns the MAC with which each link may answer for each address, and the multicast groups that this
// needs. It records and logs the addresses that no link answers for, apart from standby addresses.
func (s *speaker) deriveBindings() (bindings map[linkAddr]mac, groups map[linkAddr]bool) {
	bindings = map[linkAddr]mac{}
	groups = map[linkAddr]bool{}
	silent := map[netip.Addr]bool{}
	used := map[int]bool{} // links, by index
	s.unusable = map[netip.Addr]string{}

	all := map[netip.Addr]bool{}
	maps.Copy(all, s.standby)
	maps.Copy(all, s.addrs)

	for a := range all {
		if s.addrs[a] {
			silent[a] = true
		}

		why := s.unusableReason(a)
		if why != "" {
			s.unusable[a] = why
		}

		for _, l := range s.chooseLinks(a) {
			if why != "" {
				break
			}

			delete(silent, a)
			bindings[linkAddr{a, l.index}] = l.mac
			used[l.index] = true
			if a.Is6() {
				groups[linkAddr{solicitedNodeGroup(a), l.index}] = true
			}
		}

		if silent[a] && !s.silent[a] {
			s.log.Warn("announce: no interface answers for the address now",
				"address", a, "reason", cmp.Or(why, s.noInterfaceReason()))
		}
	}

	s.silent = silent
	s.stats.Addrs = len(s.addrs)
	s.stats.Silent = len(silent)
	s.stats.Interfaces = len(used)
	return bindings, groups
}

// reconcileGroups leaves and joins multicast groups until the memberships are the given ones.
func (s *speaker) reconcileGroups(groups map[linkAddr]bool) {
	for g := range s.groups {
		if !groups[g] {
			s.linkLayer.leaveGroup(g.addr, g.link)
			delete(s.groups, g)
		}
	}

	var missing int
	var why error
	for g := range groups {
		if s.groups[g] {
			continue
		}
		if err := s.linkLayer.joinGroup(g.addr, g.link); err != nil { // tried again with the next change
			missing++
			why = err
			continue
		}
		s.groups[g] = true
	}

	s.stats.Unjoined = missing
	if why != nil {
		s.log.Warn("announce: neighbours may not find some IPv6 addresses: their groups cannot be joined",
			"groups", missing, "error", why)
	}
}

// nextRepeat returns when to call sendDueRepeats, or the zero time if nothing is pending.
func (s *speaker) nextRepeat() time.Time {
	if len(s.repeats) == 0 {
		return time.Time{}
	}
	return s.repeats[0].at
}

// sendDueRepeats repeats the announcements that are due.
func (s *speaker) sendDueRepeats(now time.Time) {
	for len(s.repeats) > 0 && !s.repeats[0].at.After(now) {
		a := s.repeats[0]
		s.repeats = s.repeats[1:]
		a.at = now
		s.sendAnnouncement(a)
	}
}

// sendAnnouncement announces an address to all neighbours on a link, and schedules the next repeat.
func (s *speaker) sendAnnouncement(a announcement) {
	from := s.bindings[a.linkAddr]
	if a.addr.Is6() {
		// This machine does not hear itself. If it routes, its redirects would spread the former holder's MAC.
		s.linkLayer.forgetNeighbour(a.addr, a.link)
		s.sendPacket(packet{
			a.link,
			multicastMAC(allNodes),
			true,
			encodeAdvertisement(flagOverride, from, a.addr, allNodes),
		})
	} else {
		// Some systems accept only requests, some only replies. Linux treats a reply as gratuitous only if its target
		// MAC equals the sender's, and only gratuitous ARP replaces an entry that is less than a second old.
		s.sendPacket(packet{a.link, broadcastMAC, false, encodeARP(arpRequest, from, a.addr, mac{}, a.addr)})
		s.sendPacket(packet{a.link, broadcastMAC, false, encodeARP(arpReply, from, a.addr, from, a.addr)})
	}

	s.stats.Announced++
	a.left--
	if a.left > 0 {
		a.at = a.at.Add(announceInterval)
		s.repeats = append(s.repeats, a)
	}
}

// handleMessage answers a neighbour's request and checks its claim for a conflict.
func (s *speaker) handleMessage(m message, now time.Time) {
	if (s.addrs[m.claimed] || s.standby[m.claimed]) && !s.isLocalMAC(m.from) {
		s.handleClaim(m, now)
	}

	asked := linkAddr{m.target, m.link}
	from, ours := s.bindings[asked]
	isProbe := m.ip.IsUnspecified()
	if !ours || isProbe && s.isLocalMAC(m.from) {
		return
	}

	p := packet{m.link, m.from, m.target.Is6(), nil}
	switch {
	case !p.ipv6:
		p.data = encodeARP(arpReply, from, m.target, m.from, m.ip)
	case isProbe: // duplicate address detection is answered to all nodes
		p.to, p.data = multicastMAC(allNodes), encodeAdvertisement(flagOverride, from, m.target, allNodes)
	default:
		p.data = encodeAdvertisement(flagSolicited|flagOverride, from, m.target, m.ip)
	}

	s.sendPacket(p)
	s.stats.Answered++

	// The machine that probes may have answered for the address until now, and be in the neighbours' caches.
	if isProbe && !p.ipv6 {
		s.sendAnnouncement(announcement{asked, 1, now})
	}
}

// isLocalMAC reports whether a MAC is this machine's, which may have two interfaces on one network.
func (s *speaker) isLocalMAC(m mac) bool {
	for _, l := range s.links {
		if l.mac == m {
			return true
		}
	}
	return false
}

func (s *speaker) reportConflict(m message, now time.Time) {
	s.stats.Conflicts++
	if last, ok := s.lastConflict[m.claimed]; ok && now.Sub(last) < conflictReportInterval {
		return
	}
	s.lastConflict[m.claimed] = now
	c := Conflict{Addr: m.claimed, Interface: s.links[m.link].name, MAC: net.HardwareAddr(bytes.Clone(m.from[:]))}
	s.log.Warn("announce: another machine claims the address too",
		"address", c.Addr, "interface", c.Interface, "mac", m.from)
	s.notify(c)
}

func (s *speaker) sendPacket(p packet) {
	if err := s.linkLayer.sendPacket(p); err != nil {
		s.stats.Unsent++ // the link is gone or full; neighbours retry, and announcements are repeated
	}
}
