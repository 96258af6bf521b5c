package dns

import (
	"net/netip"
	"slices"

	mdns "github.com/miekg/dns"
)

// nameServer is the server that answers a query, as the client sees it. The zero value has no addresses.
type nameServer struct {
	server *Server
	client netip.Addr
}

// reachableAddrs returns the addresses of ns.dns.<origin>: those that the server listens on. Loopback addresses are for
// clients on this host, unless there are no others.
func (n nameServer) reachableAddrs() (addrs []netip.Addr) {
	if n.server == nil {
		return nil
	}

	for _, listen := range n.server.addrs {
		if listen.Addr().IsUnspecified() {
			listen = n.sourceTowardClient()
		}
		if a := normalizeClient(listen).Addr(); a.IsValid() && !slices.Contains(addrs, a) {
			addrs = append(addrs, a)
		}
	}

	remote := slices.DeleteFunc(slices.Clone(addrs), netip.Addr.IsLoopback)
	if len(remote) > 0 && !n.client.IsLoopback() {
		return remote
	}

	return addrs
}

// sourceTowardClient returns the host's current address on the route to the client, or the zero value. Connecting a UDP
// socket sends nothing and does not wait, so the zone's read lock may be held.
func (n nameServer) sourceTowardClient() (source netip.AddrPort) {
	if !n.client.IsValid() {
		return source
	}

	c, err := n.server.network.DialContext(n.server.ctx,
		"udp", netip.AddrPortFrom(n.client, n.server.Addr().Port()).String())
	if err != nil {
		return source
	}
	defer c.Close()

	source, _ = netip.ParseAddrPort(c.LocalAddr().String())
	return source
}

// answerNameServer answers for ns.dns.<origin> and its parent. labels precede "dns".
func (l *zoneLookup) answerNameServer(owner string, labels []string) nameStatus {
	switch {
	case len(labels) == 0:
	case len(labels) > 1 || labels[0] != "ns":
		return nameMissing
	case l.qtype == mdns.TypeA || l.qtype == mdns.TypeAAAA:
		for _, a := range l.reply.self.reachableAddrs() {
			l.addAddrAnswer(owner, a)
		}
	}

	return nameExists
}

// answerNS answers with the NS records among an origin's static records, or else with the generated one.
func (l *zoneLookup) answerNS(owner string, static []mdns.RR) {
	if hasRecordType(static, mdns.TypeNS) {
		l.answerStatic(owner, static, 0)
	} else {
		l.addAnswer(&mdns.NS{Hdr: l.zone.rrHeader(owner, mdns.TypeNS), Ns: "ns.dns." + l.zone.origin})
	}

	for _, rr := range l.reply.Answer {
		if ns, ok := rr.(*mdns.NS); ok {
			l.addGlue(ns.Ns, mdns.TypeA)
			l.addGlue(ns.Ns, mdns.TypeAAAA)
		}
	}
}

// addGlue adds a name server's addresses of one family as additional records, if the zone has them.
func (l *zoneLookup) addGlue(target string, qtype uint16) {
	found := slowReply{Msg: new(mdns.Msg), view: l.reply.view, maxRecords: l.reply.maxRecords, self: l.reply.self}
	glue := zoneLookup{zone: l.zone, reply: &found, qtype: qtype}
	glue.answerName(target, canonicalName(target), maxCNAMEChain) // follows no alias (RFC 2181, section 10.3)
	if glue.matches > 0 {
		l.reply.Extra, l.reply.static = append(l.reply.Extra, found.Answer...), l.reply.static || found.static
	}
}
