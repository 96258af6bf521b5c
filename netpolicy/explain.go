package netpolicy

import (
	"fmt"
	"net/netip"
	"strings"
)

// Explain describes the decision on a flow and its reasons, in three lines.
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
	return b.String()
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
