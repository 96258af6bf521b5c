package membership

import (
	"cmp"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/membership/internal/discovery"
)

// maxFormerAddrs is how many earlier addresses are watched for stranded offers.
const maxFormerAddrs = 8

// firstAdvertiseAddr returns the address that Open advertises. It waits for no look-up of a seed.
func (m *Members) firstAdvertiseAddr(saved []netip.AddrPort) netip.AddrPort {
	addr := cmp.Or(m.cfg.Advertise.Addr().Unmap(), m.Addr().Addr())
	if m.cfg.wildcard.IsValid() {
		addr = m.chooseAdvertiseAddr(netip.AddrFrom4([4]byte{127, 0, 0, 1}), discovery.LiteralSeeds(m.cfg.Seeds), saved)
		if addr.IsLoopback() {
			m.logs.logAttrs(slog.LevelWarn, "the machine has no address; advertising loopback until it has one")
		}
	}
	return netip.AddrPortFrom(addr, cmp.Or(m.cfg.Advertise.Port(), m.Addr().Port()))
}

// chooseAdvertiseAddr returns the address for a wildcard listener. A member that has lost its routes to the others
// keeps its address, since no other is better.
func (m *Members) chooseAdvertiseAddr(current netip.Addr, seeds, peers []netip.AddrPort) netip.Addr {
	routes := discovery.Routes{Network: m.transport.network, IPv4Only: m.cfg.wildcard.Is4()}
	if m.cfg.usesSystemNetwork() && !routes.IPv4Only {
		routes.Replacements = discovery.ReadReplacements()
	}

	if addr := routes.ChooseSource(m.ctx, current, seeds, peers); addr.IsValid() {
		return addr
	}

	if m.cfg.usesSystemNetwork() && (current.IsLoopback() || len(seeds)+len(peers) == 0) {
		if addr := discovery.DefaultAdvertiseAddr(routes.IPv4Only); !addr.IsLoopback() {
			return routes.Replacements.Lasting(addr)
		}
	}

	return current
}

// followRoutes moves a member with a wildcard listener to another address, if its routes say so.
func (m *Members) followRoutes(seeds []netip.AddrPort) {
	if !m.cfg.wildcard.IsValid() {
		return
	}

	from, peers := m.node.Load().advertise, m.peerAddrs()
	to := netip.AddrPortFrom(m.chooseAdvertiseAddr(from.Addr(), seeds, peers), from.Port())
	if to == from {
		m.moveStrandedOffers(to.Addr())
		return
	}

	next, err := m.startSwimNode(newBoot(time.Now()), to)
	if err != nil {
		m.logs.warnOfLasting("could not advertise a new address",
			slog.String("addr", to.String()), slog.Any("error", err))
		return
	}

	unused := m.replaceSwimNode(next)
	unused.stopMemberlist()
	if unused == next {
		return
	}

	m.logs.logAttrs(slog.LevelInfo, "advertising a new address",
		slog.String("addr", to.String()), slog.String("previous", from.String()))
	m.formerAddrs = append(m.formerAddrs[max(0, len(m.formerAddrs)+1-maxFormerAddrs):], from.Addr())
	m.moveStrandedOffers(to.Addr())
	up, down, _ := m.addrsByState()
	up = slices.DeleteFunc(up, func(a netip.AddrPort) bool { return a == to })
	m.joinAddrs(append(sampleAddrs(up, 3), sampleAddrs(down, 3)...))
}

// moveStrandedOffers moves the offers at addresses that we advertised and the machine has lost. While it has such an
// address, a service may listen on that one alone.
func (m *Members) moveStrandedOffers(to netip.Addr) {
	m.formerAddrs = slices.DeleteFunc(m.formerAddrs, func(from netip.Addr) bool {
		if from == to || from.IsLoopback() {
			return true
		}
		if m.canBindAddr(from) || !m.canBindAddr(to) { // if both fail, the cause is not the address
			return false
		}

		err := m.Set(func(a *Attributes) {
			for name, offer := range a.Offers {
				if offer.Addr().Unmap() == from {
					a.Offers[name] = netip.AddrPortFrom(to, offer.Port())
				}
			}
		})

		if err != nil && m.ctx.Err() == nil {
			m.logs.warnOfLasting("could not move the offers to the new address", slog.Any("error", err))
		}

		return true
	})
}

func (m *Members) canBindAddr(addr netip.Addr) bool {
	c, err := m.transport.network.ListenPacket(m.ctx, "udp", netip.AddrPortFrom(addr, 0).String())
	if err == nil {
		_ = c.Close()
	}
	return err == nil
}

// sampleAddrs shuffles addrs and returns at most n of them.
func sampleAddrs(addrs []netip.AddrPort, n int) []netip.AddrPort {
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	return addrs[:min(len(addrs), n)]
}

// replaceSwimNode makes next our boot, unless the member is stopping. It returns the node that is not in use. The view
// stays, so watchers see only this member change.
func (m *Members) replaceSwimNode(next *swimNode) (unused *swimNode) {
	now := time.Now()
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.closing || m.departing != intentNone {
		return next
	}

	old, wire := m.node.Load(), next.inbox.self
	next.inbox.takeOverFrom(old.inbox)
	m.node.Store(next)
	if next.boot < old.boot { // the clock went back
		m.gen++
	}

	m.view.self, m.ownRecord.wire, m.publishSeq = wire, wire, 0
	m.movedAt, m.reach.aloneAt, m.needsAnnounce = now, now, true
	m.view.applyNodeUpdate(old.inbox.self, nodeUpdate{swim: swimDown, addr: old.advertise}, now)
	m.view.applyNodeUpdate(wire, nodeUpdate{swim: swimUp, addr: next.advertise, meta: nodeMeta{gen: m.gen}}, now)
	m.view.applyAttributes(m.ownRecord, now)
	m.publishChanges(map[string]bool{m.cfg.Name: true}, now)
	next.inbox.wakeReader()
	return old
}

// failUnconfirmedBoots runs once, some time after a change of address. A boot that only the previous memberlist knew is
// probed by nobody here, and would stay alive for ever.
func (m *Members) failUnconfirmedBoots(now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.movedAt.IsZero() || now.Sub(m.movedAt) < m.cfg.agreementWindow() {
		return
	}

	m.movedAt = time.Time{}
	in := m.inbox()
	in.updateAndWake(func() {
		for wire, b := range m.view.boots {
			if _, up := in.up[wire]; !up && b.swim == swimUp {
				in.updates[wire] = nodeUpdate{swim: swimDown, addr: b.addr, meta: b.meta}
			}
		}
	})
}

// refreshDetectedAddrs keeps our address of the other IP family current, unless the user has set Attributes.Addrs.
func (m *Members) refreshDetectedAddrs() {
	if m.cfg.detectsAddrs() {
		m.setDetectedAddrs(discovery.OtherFamilyAddrs(m.node.Load().advertise.Addr()))
	}
}

// setDetectedAddrs puts found into Attributes.Addrs, if that still holds what we last put there.
func (m *Members) setDetectedAddrs(found []netip.Addr) {
	if slices.Equal(found, m.detectedAddrs) {
		return
	}

	ours := false
	err := m.Set(func(a *Attributes) {
		ours = slices.Equal(a.Addrs, m.detectedAddrs)
		if ours {
			a.Addrs = found
		}
	})

	if err != nil && !m.detectFailed && m.ctx.Err() == nil {
		m.logs.warnOfLasting("could not announce the address of the other IP family", slog.Any("error", err))
	}

	m.detectFailed = err != nil
	if ours && err == nil {
		m.detectedAddrs = found
	}
}
