package zones

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// Packet describes the first packet of a connection.
type Packet struct {
	In, Out string     // input and output interface; empty if this machine is the sender (In) or the receiver (Out)
	Src     netip.Addr // before the source is masqueraded
	// Dst is the destination address. If another program translates it, give the address after translation. If a
	// Forward rule applies, give the original address, which is local, and leave Out empty.
	Dst      netip.Addr
	Protocol clusterparts.Protocol // as in Port, in upper or lower case; default TCP
	Port     uint16                // the destination port that the client asked for; only TCP, UDP and SCTP have one
}

func (p *Packet) protocolAsPort() Port {
	return Port{Protocol: clusterparts.Protocol(strings.ToUpper(string(p.Protocol)))}.canonical()
}

// protoPortKey returns the number that rules match on: see span.
func (p *Packet) protoPortKey() uint32 {
	spans := p.protocolAsPort().keySpans()
	switch {
	case len(spans) == 0: // an unknown protocol matches only rules for all traffic
		return allTraffic.last
	case len(spans) == 2 && p.Dst.Unmap().Is6():
		return spans[1].first
	case !p.protocolAsPort().hasPorts():
		return spans[0].first
	}

	return spans[0].first | uint32(p.Port)
}

// Decision is the firewall's verdict on a packet.
type Decision struct {
	Action     Action // Accept, Drop or Reject
	From, To   string // source and destination zone; empty if there is none or it was not looked up
	Why        Why
	Rule       *Rule          // the deciding rule if Why is ByRule; must not be modified
	Target     netip.AddrPort // the new destination if a Forward rule applies, else the zero value
	Masquerade bool           // the packet is accepted and its source is masqueraded
}

// Why is the reason of a decision.
type Why string

// The reasons, in the order in which they are checked.
const (
	Own     Why = "own"     // this machine talks to itself
	Nowhere Why = "nowhere" // the input interface or the destination is in no zone
	Spoofed Why = "spoofed" // the source address must not arrive on this interface
	ByRule  Why = "rule"    // Decision.Rule
	NoRule  Why = "no rule" // no rule matches: Zone.Trust selects drop or reject
)

// Allow reports whether the packet passes. Rule.Limit may still drop it.
func (d Decision) Allow() bool { return d.Action == Accept }

// String is one line, such as "external > internal: drop: no rule".
func (d Decision) String() string {
	s := fmt.Sprintf("%s > %s: %s: ", orUnknown(d.From), orUnknown(d.To), d.Action)
	if d.Why == ByRule {
		s += d.Rule.String()
	} else {
		s += string(d.Why)
	}

	if d.Target.IsValid() {
		s += ", forwarded to " + d.Target.String()
	}
	if d.Masquerade {
		s += ", masqueraded"
	}

	return s
}

func orUnknown(zone string) string {
	if zone == "" {
		return "?"
	}
	return zone
}

// Allowed returns the decision for the first packet of a connection.
func (fw *Firewall) Allowed(p Packet) Decision {
	d := Decision{Action: Drop}
	from, to := 0, 0
	switch {
	case p.In == "" && p.Out == "":
		return Decision{Action: Accept, From: Host, To: Host, Why: Own}
	case p.In != "":
		via := fw.def.zoneOfInterface(p.In)
		if via == none {
			d.Why = Nowhere
			return d
		}

		from = fw.zoneOfEnd(p.Src, p.In)
		d.From = fw.def.zoneName(from)
		if !fw.def.mayArriveVia(from, via) {
			d.Why = Spoofed
			return d
		}
	}

	if p.Out != "" {
		to = fw.zoneOfEnd(p.Dst, p.Out)
	} else if r := fw.matchingForward(d.From, p.Dst, p.protoPortKey()); r != nil {
		d.Target = r.targetOfPort(p.Port)
		to = fw.def.zoneIndex(r.To)
		if to > 0 && fw.zoneOfAddr(r.Target.Addr()) != none {
			to = fw.zoneOfAddr(r.Target.Addr())
		}
	}

	d.From, d.To = fw.def.zoneName(from), fw.def.zoneName(to)
	if to == none {
		d.Why = Nowhere
		return d
	}

	c := fw.pairs[from][to]
	if i := fw.firstMatchingRule(c, p.protoPortKey()); i != none {
		d.Action, d.Why, d.Rule = fw.def.Rules[i].Action, ByRule, &fw.def.Rules[i]
	} else {
		d.Action, d.Why = c.defaultAction, NoRule
	}

	d.Masquerade = c.masquerade && d.Allow()
	return d
}

// matchingForward returns the Forward rule for a packet addressed to this machine, or nil.
func (fw *Firewall) matchingForward(from string, dst netip.Addr, key uint32) *Rule {
	for i := range fw.def.Rules {
		r := &fw.def.Rules[i]
		if r.Action == Forward && (r.From == Any || r.From == from) && r.Target.Addr().Is4() == dst.Unmap().Is4() &&
			fw.spans[i][0].first <= key && key <= fw.spans[i][0].last {
			return r
		}
	}
	return nil
}

// Explain describes the decision for the first packet of a connection: the verdict, how the zones were found, and the
// reason.
func (fw *Firewall) Explain(p Packet) string {
	d := fw.Allowed(p)
	var b strings.Builder

	asked := p.protocolAsPort()
	if asked.hasPorts() {
		asked.First = p.Port
	}

	fmt.Fprintf(&b, "%s from %s to %s: %s\n", asked, describeEnd(p.Src, p.In), describeEnd(p.Dst, p.Out), d.Action)
	dst := p.Dst
	if d.Target.IsValid() {
		dst = d.Target.Addr()
		fmt.Fprintf(&b, "  forwarded to %s\n", d.Target)
	}

	if d.From != "" {
		fmt.Fprintf(&b, "  from %s: %s\n", d.From, fw.explainMembership(d.From, p.Src, p.In))
	}
	if d.To != "" {
		fmt.Fprintf(&b, "  to %s: %s\n", d.To, fw.explainMembership(d.To, dst, p.Out))
	}

	switch d.Why {
	case Own:
		b.WriteString("  this machine always reaches itself\n")
	case Nowhere:
		if d.From == "" {
			fmt.Fprintf(&b, "  interface %s is in no zone\n", p.In)
		} else {
			fmt.Fprintf(&b, "  neither %s nor interface %s is in a zone\n", p.Dst, p.Out)
		}
	case Spoofed:
		fmt.Fprintf(&b, "  spoofed: nothing of zone %s comes in by %s\n", d.From, p.In)
	case ByRule:
		fmt.Fprintf(&b, "  by the rule: %s\n", d.Rule)
	case NoRule:
		b.WriteString("  no rule speaks of it\n")
	}

	if d.Masquerade {
		b.WriteString("  its source becomes this machine's\n")
	}

	return b.String()
}

func describeEnd(a netip.Addr, via string) string {
	switch {
	case via != "":
		return fmt.Sprintf("%s (%s)", a, via)
	case a.IsValid():
		return fmt.Sprintf("%s (this machine)", a)
	}
	return "this machine"
}

// explainMembership says why a source or destination is in its zone.
func (fw *Firewall) explainMembership(zone string, a netip.Addr, via string) string {
	a = a.Unmap().WithZone("")
	switch {
	case zone == Host:
		return "this machine"
	case fw.pods[a] > 0:
		return "a pod that it selects"
	case fw.zoneOfAddr(a) != none:
		_, p := fw.def.longestPrefix(a)
		return "in " + prefixText(p)
	case via == "":
		return "as the rule says"
	}

	return "behind " + via
}
