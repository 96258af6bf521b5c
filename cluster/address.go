package cluster

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/conditions"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/membership"
)

// A node keeps its address from Open to Close, since the store, the routes and the proxy are built on it. So the node
// only watches the machine's addresses, and asks to be opened again.

const (
	addressInterval = 2 * time.Second
	// checksPerLookup keeps a worker that still has its address from looking up the names in Join at each check.
	checksPerLookup = 15
)

// watchGivenAddr is for an address from the Config, which only an operator can change.
func (w *wiring) watchGivenAddr() {
	own := w.addr.Addr()
	if own.IsLoopback() || w.lacksAddr(own) { // as behind NAT
		return
	}

	for retry.Sleep(w.ctx, addressInterval) {
		reason := ""
		if w.lacksAddr(own) {
			reason = fmt.Sprintf("its machine no longer has %v; correct its advertise or listen address", own)
		}
		w.conditions.Report(conditions.AddressLost, reason)
	}
}

// watchChosenAddr is for an address that the node has chosen. choose returns the address that the node would choose
// now, or the zero address if there is none.
func (w *wiring) watchChosenAddr(choose func(isLost bool) netip.Addr) {
	own := w.addr.Addr()
	for retry.Sleep(w.ctx, addressInterval) {
		isLost := w.lacksAddr(own)
		better := choose(isLost)

		reason := ""
		if isLost && better != own {
			reason = fmt.Sprintf("its machine no longer has %v", own)
		}
		w.conditions.Report(conditions.AddressLost, reason)

		// A machine has a link-local address while it waits for DHCP.
		if better != own && better.IsGlobalUnicast() {
			w.askToReopen(subjectAddress, fmt.Sprintf("its address has changed from %v to %v", own, better))
		} else {
			w.reportOutdated(subjectAddress, "")
		}
	}
}

// lacksAddr is false if no socket can be bound at all, since the address is not the cause then.
func (w *wiring) lacksAddr(addr netip.Addr) bool {
	wildcard := netip.IPv6Unspecified()
	if addr.Is4() {
		wildcard = netip.IPv4Unspecified()
	}
	return !w.canBind(addr) && w.canBind(wildcard)
}

func (w *wiring) canBind(addr netip.Addr) bool {
	socket, err := w.cfg.Network.ListenPacket(w.ctx, "udp", netip.AddrPortFrom(addr, 0).String())
	if err == nil {
		socket.Close()
	}
	return err == nil
}

// listSources returns the local address on the route to each target that has a route.
func (w *wiring) listSources(ctx context.Context, targets []string) (sources []netip.Addr) {
	for _, target := range targets {
		c, err := w.cfg.Network.DialContext(ctx, "udp", target) // it sends nothing
		if err != nil {
			continue
		}

		local, _ := netip.ParseAddrPort(c.LocalAddr().String())
		c.Close()
		sources = append(sources, local.Addr().Unmap())
	}

	return sources
}

// preferOwn returns the node's address if it is among the sources, or else the first of them.
func (w *wiring) preferOwn(sources []netip.Addr) netip.Addr {
	switch {
	case len(sources) == 0:
		return netip.Addr{}
	case slices.Contains(sources, w.addr.Addr()):
		return w.addr.Addr()
	}
	return sources[0]
}

// hasChosenAddr reports whether the server's address is the one that its gossip has found.
func (s *server) hasChosenAddr() bool {
	gossip := s.parts.Gossip
	return s.port.Addr().Addr().IsUnspecified() && !s.cfg.Advertise.Addr().IsValid() &&
		gossip != nil && !gossip.Advertise.Addr().IsValid()
}

func (s *server) watchAddr() {
	if s.hasChosenAddr() {
		s.watchChosenAddr(s.chooseAddr)
	} else {
		s.watchGivenAddr()
	}
}

// chooseAddr goes by gossip, which follows the routes by itself. Gossip may take longer than a lease for that, so a
// server that has lost its address looks at the routes too.
func (s *server) chooseAddr(isLost bool) netip.Addr {
	own, gossiped := s.addr.Addr(), s.Members.Self().Addr.Addr()
	if isLost && gossiped == own {
		const beyondDefaultRoute = "203.0.113.1:9"

		targets := s.otherPeers()
		if len(targets) == 0 && own.Is4() {
			targets = []string{beyondDefaultRoute}
		}

		return s.preferOwn(s.listSources(s.ctx, targets))
	}

	// Without other members gossip saves no address to choose by, so the next Open would choose as this one did.
	if isLost || own.IsLoopback() || gossiped != own && slices.ContainsFunc(s.Members.All(), s.isOtherLiveMember) {
		return gossiped
	}

	return own
}

func (s *server) isOtherLiveMember(m membership.Member) bool { return m.Name != s.name && m.State.Up() }

func (w *worker) watchAddr() {
	own := w.addr.Addr()
	if w.givenAddr().IsValid() || own.IsLoopback() {
		w.watchGivenAddr()
		return
	}

	checks, best := 0, own
	w.watchChosenAddr(func(isLost bool) netip.Addr {
		checks++
		switch {
		case isLost:
			return w.findAddrTowardsServers()
		case own.Is6(): // the source of its connections changes with each temporary address
			best = own
		case slices.Contains(w.listSources(w.ctx, w.listKnownServers()), own):
			best = own
		case checks%checksPerLookup == 0:
			best = w.findAddrTowardsServers()
		}

		return best
	})
}
