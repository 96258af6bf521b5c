package zones

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// referenceFirewall is a naive interpreter of a firewall's text. It shares no code with Parse and Allowed.
type referenceFirewall struct {
	zones, rules [][]string // the words of each line
	pods         map[netip.Addr]string
}

func newReferenceFirewall(text string, pods []clusterparts.Pod) *referenceFirewall {
	t := &referenceFirewall{pods: map[netip.Addr]string{}}
	into := &t.zones
	for _, line := range strings.Split(text, "\n") {
		switch words := strings.Fields(line); {
		case len(words) == 0 || words[0] == "zone":
		case words[0] == "from":
			into = &t.rules
		default:
			*into = append(*into, words)
		}
	}

	for _, p := range pods {
		for _, a := range p.Addrs {
			t.pods[a] = "pods:app=" + p.Labels["app"]
		}
	}

	return t
}

// zone returns the zone of an address behind an interface, or "".
func (t *referenceFirewall) zone(a netip.Addr, via string) string {
	best, bits := "", -1
	for _, z := range t.zones {
		for _, m := range z[2:] {
			p, err := netip.ParsePrefix(m)
			if one, e := netip.ParseAddr(m); e == nil {
				p, err = netip.PrefixFrom(one, one.BitLen()), nil
			}
			if m == t.pods[a] {
				return z[0]
			} else if err == nil && p.Contains(a) && p.Bits() > bits {
				best, bits = z[0], p.Bits()
			}
		}
	}

	if best == "" {
		return t.behind(via)
	}

	return best
}

func (t *referenceFirewall) behind(via string) string {
	for _, z := range t.zones {
		for _, m := range z[2:] {
			if m == via || strings.HasSuffix(m, "*") && strings.HasPrefix(via, m[:len(m)-1]) {
				return z[0]
			}
		}
	}
	return ""
}

func (t *referenceFirewall) within(zone, other string) bool {
	for _, z := range t.zones {
		if z[0] == zone && slices.Contains(z, "within:"+other) {
			return true
		}
	}
	return zone == other
}

func (t *referenceFirewall) trust(zone string) int {
	most := -1 << 30
	for _, z := range t.zones {
		n, _ := strconv.Atoi(z[1])
		if z[0] == zone {
			return n
		}
		most = max(most, n)
	}
	return most
}

func covered(what []string, p Packet) bool {
	proto := strings.ToLower(string(p.Protocol))
	for _, w := range what {
		name, ports, some := strings.Cut(w, "/")
		first, last, isRange := strings.Cut(ports, "-")
		a, _ := strconv.Atoi(first)

		b, _ := strconv.Atoi(last)
		if !isRange {
			b = a
		}
		if w == "all" || w == "icmp" && proto == "ping" ||
			name == proto && (!some || a <= int(p.Port) && int(p.Port) <= b) {
			return true
		}
	}

	return false
}

func (t *referenceFirewall) decide(p Packet) string {
	from, to, sent := "host", "host", ""
	if p.In == "" && p.Out == "" {
		return "accept"
	}

	if p.In != "" {
		via := t.behind(p.In)
		from = t.zone(p.Src, p.In)
		if via == "" || !t.within(from, via) {
			return "drop"
		}
	}

	matches := func(r []string, i int, zone string) bool { return r[i] == "any" || r[i] == zone }
	if p.Out != "" {
		to = t.zone(p.Dst, p.Out)
	} else {
		for _, r := range t.rules {
			target, ok := strings.CutPrefix(r[len(r)-1], "to:")
			if ok && matches(r, 0, from) && covered(r[3:4], p) && strings.Contains(target, "[") == p.Dst.Is6() {
				_, ports, _ := strings.Cut(r[3], "/")
				first, _, _ := strings.Cut(ports, "-")
				asked, _ := strconv.Atoi(first)
				base, _ := strconv.Atoi(target[strings.LastIndex(target, ":")+1:])
				sent = fmt.Sprint(" to ", int(p.Port)-asked+base)

				to = r[1]
				if to != "host" {
					if by := t.zone(netip.MustParseAddrPort(target).Addr(), "nowhere"); by != "" {
						to = by
					}
				}
			}
		}
	}

	if to == "" {
		return "drop" + sent
	}

	masquerade := ""
	for _, r := range t.rules {
		if r[2] == "masquerade" && matches(r, 0, from) && matches(r, 1, to) && to != "host" {
			masquerade = " masquerade"
		}
	}

	for _, r := range t.rules {
		if matches(r, 0, from) && matches(r, 1, to) && covered(r[3:], p) {
			switch r[2] {
			case "accept":
				return "accept" + masquerade + sent
			case "drop", "reject":
				return r[2] + sent
			}
		}
	}

	if t.trust(from) < t.trust(to) {
		return "drop" + sent
	}

	return "reject" + sent
}

// firewallGenerator holds the parameters of random firewalls.
type firewallGenerator struct {
	interfaces, prefixes, ports, forwards []string
	apps                                  int // labels of pods
}

func pick(r *rand.Rand, from []string) string { return from[r.IntN(len(from))] }

// random generates a firewall's text, dropping the lines that Parse rejects.
func (p firewallGenerator) random(t testing.TB, r *rand.Rand) (*Firewall, string) {
	t.Helper()
	names := make([]string, 1+r.IntN(5))
	zones := make([]string, len(names))
	for i := range names {
		names[i] = fmt.Sprint("z", i)
		zones[i] = fmt.Sprint(names[i], " ", r.IntN(4)*10)
	}

	for _, m := range slices.Concat(p.interfaces, p.prefixes) {
		if r.IntN(5) > 0 {
			zones[r.IntN(len(zones))] += " " + m
		}
	}

	for i := range zones {
		for r.IntN(3) == 0 {
			zones[i] += " within:" + pick(r, names)
		}
		if i < p.apps {
			zones[i] += " pods:app=" + strconv.Itoa(i)
		}
	}

	lines := slices.Concat([]string{"zone trust members"}, zones, []string{"from to action what"})
	ends := append(names, "host", "any")
	for range r.IntN(15) {
		line := fmt.Sprint(pick(r, ends), " ", pick(r, ends), " ")
		switch r.IntN(8) {
		case 0:
			line += "masquerade all"
		case 1: // one of them names the zone of its target
			from, what := pick(r, ends), pick(r, p.forwards)
			for _, to := range names {
				lines = append(lines, from+" "+to+" forward "+what)
			}
			line += "accept all"
		case 3:
			line += "reject " + pick(r, p.ports)
		case 4:
			line += "drop all log"
		default:
			line += "accept " + pick(r, p.ports)
			for r.IntN(2) == 0 {
				line += " " + pick(r, p.ports)
			}
		}

		lines = append(lines, line)
	}

	for {
		text := strings.Join(lines, "\n") + "\n"
		fw, err := Parse(text)
		if err == nil {
			return fw, text
		}

		joined, ok := err.(interface{ Unwrap() []error })
		if !ok {
			t.Fatalf("%v\n%s", err, text)
		}

		for _, err := range joined.Unwrap() {
			var f *clusterparts.FieldError
			var n int
			if !errors.As(err, &f) {
				t.Fatalf("%v\n%s", err, text)
			}
			if _, err := fmt.Sscanf(f.Object, "line %d", &n); err != nil {
				return p.random(t, r) // no zone is left
			}
			lines[n-1] = ""
		}
	}
}

// Allowed agrees with referenceFirewall for any firewall and packet.
func TestAllowedMatchesReference(t *testing.T) {
	all := firewallGenerator{
		interfaces: []string{"wan", "dmz", "lan", "veth*"},
		prefixes: []string{
			"10.0.0.0/8", "10.1.0.0/16", "10.1.2.0/24", "10.1.2.3", "0.0.0.0/0", "255.255.255.0/24", "2001:db8::/32",
			"2001:db8:1::/48", "2001:db8:1::9", "fe80::/10",
		},
		ports: []string{
			"tcp/80", "tcp/22", "udp/53", "tcp/20-90", "tcp", "udp", "sctp/80", "ping", "icmp", "gre",
			"tcp/65535", "esp",
		},
		forwards: []string{
			"tcp/80 to:10.1.2.3:80", "tcp/22-85 to:10.1.2.3:1022", "udp/50-60 to:10.1.2.3:50",
			"tcp/80-90 to:[2001:db8:1::9]:65525", "tcp/22 to:10.9.9.9:22", "udp/53 to:192.0.2.1:53",
			"tcp/80 to:[2001:db8:1::9]:80",
		},
		apps: 2,
	}

	interfaces := []string{"", "", "wan", "dmz", "lan", "veth1", "wan", "dmz", "lan", "other"}
	addrs := []string{
		"10.1.2.3", "10.1.2.4", "10.1.9.9", "10.200.0.1", "192.0.2.1", "255.255.255.255", "2001:db8:1::9",
		"2001:db8::1", "fe80::1", "::",
	}

	protocols := []clusterparts.Protocol{"TCP", "TCP", "TCP", "TCP", "UDP", "SCTP", Ping, ICMP, "GRE", "ESP"}
	seen := map[string]int{}
	for seed := range scale.Seeds(t, 500) {
		r := rand.New(rand.NewPCG(9, seed))
		fw, text := all.random(t, r)

		var pods []clusterparts.Pod
		for i := range r.IntN(4) {
			pods = append(pods, clusterparts.Pod{
				Namespace: "n",
				Name:      fmt.Sprint(i),
				Addrs:     []netip.Addr{netip.MustParseAddr(pick(r, addrs))},
				Labels:    clusterparts.Labels{"app": fmt.Sprint(r.IntN(3))},
			})
		}

		fw, naive := fw.With(pods...), newReferenceFirewall(text, pods)
		for range 400 {
			p := Packet{
				In:       pick(r, interfaces),
				Out:      pick(r, interfaces),
				Src:      netip.MustParseAddr(pick(r, addrs)),
				Dst:      netip.MustParseAddr(pick(r, addrs)),
				Protocol: protocols[r.IntN(len(protocols))],
			}
			if (Port{Protocol: p.Protocol}).hasPorts() {
				p.Port = []uint16{22, 53, 80, 80, 80, 90, 91, 65535}[r.IntN(8)]
			}

			d := fw.Allowed(p)
			got := string(d.Action)
			if d.Masquerade {
				got += " masquerade"
			}

			seen[got+" "+string(d.Why)]++
			if d.Target.IsValid() {
				seen["forward "+got]++
				got += fmt.Sprint(" to ", d.Target.Port())
			}

			if want := naive.decide(p); got != want {
				t.Fatalf("seed %d: %+v: %v, and read plainly: %s\n%s%v\n%s",
					seed, p, d, want, fw.Explain(p), pods, text)
			}
		}
	}

	for _, want := range []string{
		"accept rule", "accept masquerade rule", "drop rule", "reject rule", "drop no rule", "reject no rule",
		"drop spoofed", "drop nowhere", "accept own", "forward accept", "forward drop",
	} {
		if scale.Factor() >= 1 && seen[want] < 10 {
			t.Errorf("%s came %d times: the firewalls are too much alike: %v", want, seen[want], seen)
		}
	}
}
