package zones

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// The predefined zone names.
const (
	Host = "host" // this machine, whatever address is used for it; as trusted as the most trusted zone
	Any  = "any"  // in rules: every zone, this machine among them
)

// Zone is a part of the network with one level of trust. The members of a zone are interfaces, address prefixes and
// pods.
type Zone struct {
	Name string `json:"name"` // letters, digits, '-', '_'; at most 63
	// Trust selects how a packet is refused when no rule matches. If the packet's source zone is at least as trusted as
	// its destination zone, the packet is rejected, so that the sender knows at once. Otherwise the packet is dropped
	// silently.
	Trust int `json:"trust,omitempty"`
	// Interfaces are names ("eth0") or name prefixes ("veth*"). An interface belongs to one zone only.
	Interfaces []string `json:"interfaces,omitempty"`
	// Prefixes are networks and single addresses. An address is in the zone of its longest matching prefix.
	Prefixes []netip.Prefix `json:"prefixes,omitempty"`
	// Pods selects pods by their labels, and by their namespace as label kubernetes.io/metadata.name. A pod that
	// several zones select is in the first of them.
	Pods *clusterparts.Selector `json:"pods,omitempty"`
	// Within names other zones on whose interfaces packets from this zone may also arrive: a bastion is within the
	// perimeter.
	Within []string `json:"within,omitempty"`
}

// Rule decides on new connections from one zone to another. Later packets of an accepted connection, including replies
// and ICMP errors, always pass.
//
// The first matching Accept, Drop or Reject rule decides. Masquerade and Forward only translate addresses: the
// connection also needs an Accept rule.
type Rule struct {
	From   string `json:"from"` // a zone, Host or Any
	To     string `json:"to"`
	Action Action `json:"action"`
	// Ports are the original destination ports, before any translation. Default: all protocols and ports.
	Ports []Port `json:"ports,omitempty"`
	// Limit is the maximum of new connections per second, from all clients together. The excess is dropped. Default: no
	// limit.
	Limit uint32 `json:"limit,omitempty"`
	// Log sends the first packet of each connection to nflog group 25456 (tcpdump -i nflog:25456), at most 1,000 a
	// second.
	Log bool `json:"log,omitempty"`
	// Target is where Forward sends connections: an address in zone To, and a port. The first port of a range goes to
	// this port, the second to the next one, and so on.
	Target netip.AddrPort `json:"target,omitzero"`
}

// Action is what a rule does.
type Action string

// The actions.
const (
	Accept Action = "accept"
	Drop   Action = "drop"   // silently
	Reject Action = "reject" // with a TCP reset or an ICMP error
	// Masquerade replaces the source address of connections from From to To by the address of the output interface.
	Masquerade Action = "masquerade"
	// Forward redirects connections from From to a port or port range on a local address to Target (DNAT). A range that
	// keeps its port numbers takes one set element in the kernel; any other range takes one per port.
	Forward Action = "forward"
)

// Protocols beside clusterparts.TCP, UDP and SCTP. A rule can also name GRE, ESP, AH, IGMP, OSPF and VRRP.
const (
	ICMP clusterparts.Protocol = "ICMP" // all types, for IPv4 and IPv6
	Ping clusterparts.Protocol = "PING" // echo requests only, for IPv4 and IPv6
)

// Port is a protocol, and for TCP, UDP and SCTP a port or a range of them. A Port is written as in "tcp/80",
// "udp/8000-8100", "tcp" (all ports), "ping".
type Port struct {
	Protocol    clusterparts.Protocol // empty: TCP
	First, Last uint16                // both 0: all ports; Last 0: First alone
}

// span is an inclusive range of 24-bit keys: the IP protocol, followed by the 16 bits that conntrack stores as
// destination port. For ICMP these are type and code; for other protocols without ports they are irrelevant.
type span struct{ first, last uint32 }

var allTraffic = span{0, 255<<16 | 0xffff}

func protocolSpan(n uint32) span { return span{n << 16, n<<16 | 0xffff} }

var protocolSpans = map[clusterparts.Protocol][]span{
	clusterparts.TCP:  {protocolSpan(6)},
	clusterparts.UDP:  {protocolSpan(17)},
	clusterparts.SCTP: {protocolSpan(132)},
	ICMP:              {protocolSpan(1), protocolSpan(58)},
	Ping:              {{1<<16 | 8<<8, 1<<16 | 8<<8 | 0xff}, {58<<16 | 128<<8, 58<<16 | 128<<8 | 0xff}}, // RFC 792, RFC 4443
	"GRE":             {protocolSpan(47)},
	"ESP":             {protocolSpan(50)},
	"AH":              {protocolSpan(51)},
	"IGMP":            {protocolSpan(2)},
	"OSPF":            {protocolSpan(89)},
	"VRRP":            {protocolSpan(112)},
}

// canonical normalizes p, so that New and Parse give equal values for the same rule.
func (p Port) canonical() Port {
	p.Protocol = cmp.Or(p.Protocol, clusterparts.TCP)
	if p.Last == p.First {
		p.Last = 0
	}
	return p
}

func (p Port) hasPorts() bool {
	return p.Protocol == clusterparts.TCP || p.Protocol == clusterparts.UDP || p.Protocol == clusterparts.SCTP
}

func (r *Rule) keySpans() []span {
	if len(r.Ports) == 0 {
		return []span{allTraffic}
	}
	var all []span
	for _, p := range r.Ports {
		all = append(all, p.keySpans()...)
	}
	return all
}

func (p Port) keySpans() []span {
	p = p.canonical()
	all := protocolSpans[p.Protocol]
	if p.First == 0 {
		return all
	}
	base := all[0].first
	return []span{{base | uint32(p.First), base | uint32(cmp.Or(p.Last, p.First))}}
}

func (p Port) invalidReason() string {
	p = p.canonical()
	_, known := protocolSpans[p.Protocol]
	switch {
	case !known:
		return fmt.Sprintf("%q is not a supported protocol", p.Protocol)
	case p.First == 0 && p.Last == 0:
		return ""
	case !p.hasPorts():
		return fmt.Sprintf("%s has no ports", p.Protocol)
	case p.First == 0 || p.Last != 0 && p.Last < p.First:
		return fmt.Sprintf("%d-%d is not a port range", p.First, p.Last)
	}

	return ""
}

// String returns the port as it is written in a table, for example "tcp/80".
func (p Port) String() string {
	p = p.canonical()
	s := strings.ToLower(string(p.Protocol))
	if p.First != 0 {
		s += "/" + strconv.Itoa(int(p.First))
	}
	if p.Last != 0 {
		s += "-" + strconv.Itoa(int(p.Last))
	}
	return s
}

// MarshalText writes the port as String does.
func (p Port) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// UnmarshalText reads what String writes, and nothing else.
func (p *Port) UnmarshalText(text []byte) error {
	name, ports, has := strings.Cut(string(text), "/")
	q := Port{Protocol: clusterparts.Protocol(strings.ToUpper(name))}
	if has {
		first, last, _ := strings.Cut(ports, "-")
		a, _ := strconv.ParseUint(first, 10, 16)
		b, _ := strconv.ParseUint(last, 10, 16)
		q.First, q.Last = uint16(a), uint16(b)
	}

	if why := q.invalidReason(); why != "" {
		return errors.New(why)
	}

	if q.String() != string(text) {
		return fmt.Errorf("%q must be written as in tcp/80, udp/8000-8100, tcp, icmp or ping", text)
	}

	*p = q
	return nil
}
