package netpolicy

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// Explain describes the decision on a flow and its reasons, in three lines. If the policies deny a flow that
// Config.AllowDHCP can exempt, a fourth line says so.
func (p *Policies) Explain(f Flow) string {
	d := p.Allowed(f)
	verdict := "denied"
	if d.Allow {
		verdict = "allowed"
	}

	var b strings.Builder
	fmt.Fprintf(&b, "%s from %s to %s: %s\n",
		f.canonicalProto(), p.describeEnd(f.Src, false), p.describeEnd(f.Dst, true), verdict)
	fmt.Fprintf(&b, "  egress: %s\n", explainStep(d.Egress, "source"))
	fmt.Fprintf(&b, "  ingress: %s\n", explainStep(d.Ingress, "destination"))
	if !d.Allow && mayBeDHCP(f) {
		b.WriteString("  exemption: with Config.AllowDHCP, this passes as DHCP if both ends are on one link\n")
	}

	return b.String()
}

// mayBeDHCP reports whether f has the ports of DHCP. A source port of 0 stands for any.
func mayBeDHCP(f Flow) bool {
	src, dst := canonicalAddr(f.Src.Addr()), canonicalAddr(f.Dst.Addr())
	client, server := uint16(68), uint16(67)
	if dst.Is6() {
		client, server = 546, 547
	}

	isBetween := func(from, to uint16) bool { return f.Dst.Port() == to && (f.Src.Port() == from || f.Src.Port() == 0) }
	isLinkLocalReply := dst.Is6() && f.Dst.Port() == client && src.IsLinkLocalUnicast() && dst.IsLinkLocalUnicast()
	return f.canonicalProto() == clusterparts.UDP &&
		(isBetween(client, server) || isBetween(server, client) || isLinkLocalReply)
}

func (p *Policies) describeEnd(a netip.AddrPort, port bool) string {
	addr := canonicalAddr(a.Addr())
	s := addr.String()
	if port {
		s = netip.AddrPortFrom(addr, a.Port()).String()
	}

	if pod, ok := snapshotOf(p).podByAddress(addr); ok {
		return "pod " + pod.Key() + " (" + s + ")"
	}
	if node := snapshotOf(p).nodeByAddress(addr); node != "" {
		return "node " + node + " (" + s + ")"
	}

	return s
}

func explainStep(s Step, end string) string {
	why := explainWhy(s, end)
	if r, ok := s.Passed(); ok {
		why += "; " + r.String() + " passed it on"
	}
	return why
}

func explainWhy(s Step, end string) string {
	var refs []string
	for _, r := range s.By() {
		refs = append(refs, r.String())
	}

	switch s.Why {
	case NotAPod:
		return "allowed: the " + end + " is no pod, so no policy speaks for it"
	case NotIsolated:
		return "allowed: no policy isolates the " + end + " in this direction"
	case Self:
		return "allowed: a pod always reaches itself"
	case LocalNode:
		return "allowed: a node always reaches the pods it runs"
	case ByRule:
		return "allowed by " + refs[0] + s.limitSuffix()
	case Refused:
		return "denied by " + refs[0]
	case NoAddress:
		return "denied: the flow needs an address at both ends"
	}

	return "denied: the " + end + " is isolated by " + strings.Join(refs, ", ") + ", and no rule fits"
}
