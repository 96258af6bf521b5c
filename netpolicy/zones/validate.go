package zones

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/validation"
)

// firewallObject names a firewall in field errors.
const firewallObject = "zones.Firewall"

// validate returns all faults. When two zones claim the same member, the fault is reported on the second and names
// both.
func (m *definition) validate() *validation.FieldErrors {
	f := &validation.FieldErrors{Object: firewallObject}
	if len(m.Zones) == 0 {
		f.Add("Zones", "at least one zone is required: without any, all traffic is dropped")
	}

	taken := claimedMembers{prefixes: map[netip.Prefix]string{}}
	for i := range m.Zones {
		m.checkZone(f, i, &taken)
	}

	for i := range m.Rules {
		m.checkZoneRule(f, i)
	}

	return f
}

// claimedMembers holds the members of the zones that were checked so far.
type claimedMembers struct {
	prefixes   map[netip.Prefix]string
	interfaces [][2]string // name and zone
}

const zoneNameChars = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_"

func (m *definition) checkZone(f *validation.FieldErrors, i int, taken *claimedMembers) {
	z, before := &m.Zones[i], m.Zones[:i]
	at := fmt.Sprintf("Zones[%d].", i)
	switch {
	case z.Name == "" || len(z.Name) > 63 || strings.Trim(z.Name, zoneNameChars) != "":
		f.Addf(at+"Name", "%q: must be 1 to 63 letters, digits, '-' and '_'", z.Name)
	case z.Name == Host || z.Name == Any:
		f.Addf(at+"Name", "%s is a reserved name", z.Name)
	case slices.ContainsFunc(before, func(o Zone) bool { return o.Name == z.Name }):
		f.Addf(at+"Name", "duplicate zone %s", z.Name)
	}

	if len(z.Interfaces)+len(z.Prefixes) == 0 && z.Pods == nil {
		f.Addf(at+"Name", "zone %s has neither interfaces nor prefixes nor pods", z.Name)
	}

	for j, name := range z.Interfaces {
		path := fmt.Sprintf("%sInterfaces[%d]", at, j)
		if why := checkInterface(name); why != "" {
			f.Addf(path, "%q: %s", name, why)
			continue
		}

		for _, o := range taken.interfaces {
			if interfaceMatches(o[0], name) || interfaceMatches(name, o[0]) {
				f.Addf(path, "%s of zone %s and %s of zone %s are the same interface", name, z.Name, o[0], o[1])
			}
		}

		taken.interfaces = append(taken.interfaces, [2]string{name, z.Name})
	}

	for j, p := range z.Prefixes {
		path := fmt.Sprintf("%sPrefixes[%d]", at, j)
		if why := checkZonePrefix(p); why != "" {
			f.Add(path, why)
			continue
		}
		if o, has := taken.prefixes[p]; has {
			f.Addf(path, "%s is in zone %s and in zone %s", p, z.Name, o)
		}
		taken.prefixes[p] = z.Name
	}

	for _, o := range before {
		if z.Pods != nil && z.Pods.Equal(o.Pods) {
			f.Addf(at+"Pods", "zone %s and zone %s select the same pods", z.Name, o.Name)
		}
	}

	for j, name := range z.Within {
		if k := m.zoneIndex(name); k < 1 || k == i+1 || len(m.Zones[k-1].Interfaces) == 0 {
			f.Addf(fmt.Sprintf("%sWithin[%d]", at, j), "%q is not another zone with interfaces", name)
		}
	}
}

func checkInterface(name string) string {
	stem := strings.TrimSuffix(name, "*")
	odd := func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune("/:*#", r) }
	_, notAddress := netip.ParseAddr(name)
	switch {
	case name == "" || len(stem) > 15 || strings.ContainsFunc(stem, odd) || notAddress == nil:
		return "must be the name of an interface, or the beginning of one and '*'"
	case name == "lo":
		return "the loopback interface belongs to host"
	}

	return ""
}

// interfaceMatches reports whether pattern, an interface name or a prefix followed by '*', matches name.
func interfaceMatches(pattern, name string) bool {
	stem, open := strings.CutSuffix(pattern, "*")
	return pattern == name || open && strings.HasPrefix(name, stem)
}

func checkZonePrefix(p netip.Prefix) string {
	switch {
	case !p.IsValid():
		return "not an address with a prefix length, such as 10.0.0.0/8 or 2001:db8::/64"
	case p.Addr().Is4In6():
		return fmt.Sprintf("%s is an IPv4-mapped IPv6 prefix", p)
	case p != p.Masked():
		return fmt.Sprintf("%s has bits after the prefix length; %s is meant", p, p.Masked())
	}
	return ""
}

func (m *definition) checkZoneRule(f *validation.FieldErrors, i int) {
	r := &m.Rules[i]
	at := fmt.Sprintf("Rules[%d].", i)
	if from := m.zoneIndex(r.From); from < 0 && r.From != Any {
		f.Addf(at+"From", "there is no zone %q", r.From)
	} else if from > 0 && len(m.Zones[from-1].Interfaces)+len(m.Zones[from-1].Within) == 0 {
		f.Addf(at+"From", "nothing can come from zone %s: it has no interfaces and is not within another zone", r.From)
	}

	if m.zoneIndex(r.To) < 0 && r.To != Any {
		f.Addf(at+"To", "there is no zone %q", r.To)
	}

	for j, p := range r.Ports {
		if why := p.invalidReason(); why != "" {
			f.Add(fmt.Sprintf("%sPorts[%d]", at, j), why)
		}
	}

	if r.Target.IsValid() && r.Action != Forward {
		f.Add(at+"Target", "is valid only with forward")
	}

	switch r.Action {
	case Accept:
	case Drop, Reject:
		if r.Limit != 0 {
			f.Add(at+"Limit", "is valid only with accept")
		}
	case Masquerade, Forward:
		if r.Log || r.Limit != 0 {
			f.Addf(at+"Action", "%s lets nothing through: log and limit belong to a rule with accept", r.Action)
		}
		if r.Action == Forward {
			m.checkForward(f, i)
		} else if len(r.Ports) > 0 || r.To == Host {
			f.Add(at+"Action", "masquerade takes no ports, and its destination cannot be host")
		}
	default:
		f.Addf(at+"Action", "%q is not accept, drop, reject, masquerade or forward", r.Action)
	}
}

func (m *definition) checkForward(f *validation.FieldErrors, i int) {
	r := &m.Rules[i]
	at := fmt.Sprintf("Rules[%d].", i)
	if r.From == Host {
		f.Add(at+"From", "connections from host cannot be forwarded")
	}

	if len(r.Ports) != 1 || r.Ports[0].First == 0 {
		f.Add(at+"Ports", "must be one port or one range of ports")
		return
	}

	a := r.Target.Addr()
	if !r.Target.IsValid() || r.Target.Port() == 0 || a.Is4In6() || a.Zone() != "" {
		f.Add(at+"Target", "must be an address and a port, such as 10.0.0.1:80 or [2001:db8::1]:80")
		return
	}

	// A pod's address may be in another zone's prefix.
	in, _ := m.longestPrefix(a)
	if to := m.zoneIndex(r.To); r.To == Any || to > 0 && in != none && in != to && m.Zones[to-1].Pods == nil {
		f.Addf(at+"To", "must be the zone of %s", a)
	}

	if r.Ports[0].invalidReason() != "" { // reported already
		return
	}

	mine := r.keySpans()[0]
	if last := uint32(r.Target.Port()) + mine.last - mine.first; last > 0xffff {
		f.Addf(at+"Target", "%s would go up to port %d", r.Ports[0], last)
	}

	for j := range m.Rules[:i] {
		o := &m.Rules[j]
		if o.Action != Forward || len(o.Ports) != 1 || o.Ports[0].invalidReason() != "" ||
			o.Target.Addr().Is4() != a.Is4() ||
			o.From != r.From && o.From != Any && r.From != Any {
			continue
		}

		if other := o.keySpans()[0]; other.first <= mine.last && mine.first <= other.last {
			f.Addf(at+"Ports", "%s from %s goes to %s, and %s from %s to %s",
				r.Ports[0], r.From, r.Target, o.Ports[0], o.From, o.Target)
		}
	}
}
