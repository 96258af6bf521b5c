package cluster

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/storeoffer"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// The first server has no other node to choose its address by, and takes that of the default route. On a machine with
// two interfaces that may be the wrong one. The server warns of its guess, and a node that joins says when it is wrong.

// localInterfaces begin the names of the interfaces that lead only to containers and virtual machines on this machine.
var localInterfaces = []string{"cpod", "cpnode", "docker", "br-", "virbr", "cni", "podman", "lxcbr", "lxdbr"}

// machineAddr is an address of one of the machine's interfaces.
type machineAddr struct {
	addr netip.Addr
	link net.Interface
}

// listMachineAddrs returns nothing unless the node uses the operating system's network.
func (w *wiring) listMachineAddrs() (all []machineAddr) {
	if unlessSystem(w.cfg.Network) != nil {
		return nil
	}

	links, _ := net.Interfaces() // the callers can do without
	for _, link := range links {
		isLocal := slices.ContainsFunc(localInterfaces, func(s string) bool { return strings.HasPrefix(link.Name, s) })
		if isLocal || link.Flags&net.FlagUp == 0 || link.Flags&net.FlagLoopback != 0 {
			continue
		}

		addrs, _ := link.Addrs()
		for _, addr := range addrs {
			if prefix, err := netip.ParsePrefix(addr.String()); err == nil {
				all = append(all, machineAddr{prefix.Addr(), link})
			}
		}
	}

	return all
}

// warnOfGuessedAddr is called before the server has met any other.
func (s *server) warnOfGuessedAddr() {
	if !s.hasChosenAddr() || len(s.cfg.Join) > 0 || len(s.otherPeers()) > 0 {
		return
	}

	own, all := s.addr.Addr(), s.listMachineAddrs()
	i := slices.IndexFunc(all, func(a machineAddr) bool { return a.addr == own })
	if i < 0 {
		return
	}

	var others []netip.Addr
	for _, a := range all {
		if a.link.Index != all[i].link.Index && a.addr.IsGlobalUnicast() && a.addr.Is4() == own.Is4() {
			others = append(others, a.addr)
		}
	}

	if len(others) > 0 {
		s.log.Warn("this machine is on several networks; "+
			"if the other nodes reach it at another address than the chosen one, set advertise to that address",
			"chosen", own, "others", others)
	}
}

// checkAdvertised explains why a node does not get on with servers that it does reach, until the node is ready.
// advertised returns the addresses that the other servers advertise, and isUsable judges one of them.
func (w *wiring) checkAdvertised(advertised func() []string, isUsable func(addr string) bool) {
	for isLast := false; !isLast; {
		select {
		case <-w.ctx.Done():
			return
		case <-w.ready:
		case <-time.After(addressInterval):
		}

		isLast = chans.IsClosed(w.ready)
		advice := w.describeWrongAdvertised(advertised(), isUsable)
		if before := w.addressAdvice.Swap(&advice); advice != "" && (before == nil || *before != advice) {
			w.log.Warn("a server advertises the wrong address", "reason", advice)
		}
	}
}

// describeWrongAdvertised returns "" if any advertised address is good, or if no address in Join is better.
func (w *wiring) describeWrongAdvertised(advertised []string, isUsable func(addr string) bool) string {
	if len(advertised) == 0 || slices.ContainsFunc(advertised, isUsable) {
		return ""
	}

	ctx, cancel := context.WithTimeout(w.ctx, addressInterval)
	defer cancel()

	given := peer.ResolveAll(ctx, w.cfg.Network, w.cfg.Join)
	isAdvertised := func(addr string) bool { return slices.Contains(advertised, addr) }
	if slices.ContainsFunc(given, isAdvertised) || slices.ContainsFunc(given, w.isOnThisMachine) {
		return ""
	}

	i := slices.IndexFunc(given, w.acceptsConnections)
	if i < 0 {
		return ""
	}

	host, _, _ := net.SplitHostPort(given[i])
	return fmt.Sprintf("the server at %s advertises %s, which does not lead to it from here; "+
		"set advertise to %s on that server, and restart it", given[i], slices.Min(advertised), host)
}

func (w *wiring) isOnThisMachine(hostPort string) bool {
	addr, err := netip.ParseAddrPort(hostPort)
	return err == nil && w.canBind(addr.Addr())
}

func (w *wiring) acceptsConnections(hostPort string) bool {
	ctx, cancel := context.WithTimeout(w.ctx, addressInterval)
	defer cancel()

	c, err := w.cfg.Network.DialContext(ctx, "tcp", hostPort)
	if err == nil {
		c.Close()
	}

	return err == nil
}

func (s *server) checkOtherServers() {
	advertised := func() (addrs []string) {
		for _, m := range s.Members.All() {
			if offer, hasStore := m.Attributes.Offers[storeoffer.Name]; hasStore && m.Name != s.name {
				addrs = append(addrs, offer.String())
			}
		}
		return addrs
	}

	s.checkAdvertised(advertised, func(addr string) bool {
		return chans.IsClosed(s.ready) || !s.isOnThisMachine(addr) && s.acceptsConnections(addr)
	})
}

// checkServers does not dial: a worker behind NAT may reach its servers only at the addresses in Join.
func (w *worker) checkServers() {
	w.checkAdvertised(w.listKnownServers, func(addr string) bool { return !w.isOnThisMachine(addr) })
}
