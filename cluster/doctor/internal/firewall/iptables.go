package firewall

import (
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

var iptablesHooks = map[string]Hook{"INPUT": Input, "FORWARD": Forward, "OUTPUT": Output}

// iptablesWord keeps a quoted text together.
var iptablesWord = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|\S+`)

// ParseIPTables reads the output of iptables-save or ip6tables-save. family is "ip" or "ip6".
func ParseIPTables(program, family, text string) (tables []*Table) {
	var table *Table
	for line := range strings.Lines(text) {
		switch words := iptablesWord.FindAllString(line, -1); {
		case strings.HasPrefix(line, "*"):
			table = &Table{Program: program, Family: family, Name: words[0][1:], chains: map[string][]rule{}}
			tables = append(tables, table)
		case table == nil || len(words) < 2:
		case strings.HasPrefix(line, ":"):
			table.addIPTablesChain(words[0][1:], words[1])
		case words[0] == "-A":
			r := table.parseIPTablesRule(words[2:])
			r.number = len(table.chains[words[1]]) + 1
			table.chains[words[1]] = append(table.chains[words[1]], r)
		}
	}

	return tables
}

func (t *Table) addIPTablesChain(name, policy string) {
	t.chains[name] = nil

	hook, isBase := iptablesHooks[name]
	if !isBase || t.Name == "nat" {
		return
	}

	base := baseChain{name: name, hook: hook, policy: accepts}
	if policy == "DROP" {
		base.policy = drops
	}
	t.bases = append(t.bases, base)
}

func (t *Table) parseIPTablesRule(words []string) rule {
	r := rule{verdict: continues}
	for len(words) > 0 {
		isNegated := words[0] == "!" && len(words) > 1
		if isNegated {
			words = words[1:]
		}

		end := 1
		for end < len(words) && words[end] != "!" && !strings.HasPrefix(words[end], "-") {
			end++
		}
		option, value := words[0], strings.Join(words[1:end], " ")
		words = words[end:]

		if option == "-j" || option == "-g" { // the target's own options follow
			t.setIPTablesTarget(&r, value, option == "-g")
			break
		}

		holds := parseIPTablesOption(option, value)
		if isNegated {
			r.conditions = append(r.conditions, func(p *Packet) truth { return holds(p).negated() })
		} else {
			r.conditions = append(r.conditions, holds)
		}
	}

	return r
}

func (t *Table) setIPTablesTarget(r *rule, target string, isGoto bool) {
	switch target {
	case "ACCEPT":
		r.verdict = accepts
	case "DROP", "REJECT", "TARPIT":
		r.verdict = drops
	case "RETURN":
		r.verdict = returns
	case "NFQUEUE", "QUEUE", "SYNPROXY":
		r.verdict = accepts | drops
	default:
		if t.HasChain(target) { // the other targets log or mark
			r.target, r.isGoto = target, isGoto
		}
	}
}

// understoodModules match by their options alone.
var understoodModules = []string{
	"addrtype", "comment", "conntrack", "limit", "mark", "multiport", "recent", "state", "tcp", "udp",
}

func parseIPTablesOption(option, value string) condition {
	values := strings.Split(strings.ToLower(value), ",")
	when := func(holds func(*Packet) bool) condition {
		return func(p *Packet) truth { return truthOf(holds(p)) }
	}

	switch option {
	case "-m":
		return always(max(maybe, truthOf(slices.Contains(understoodModules, value))))
	case "-i":
		return when(func(p *Packet) bool { return matchesInterface(p.In, value, "+") })
	case "-o":
		return when(func(p *Packet) bool { return matchesInterface(p.Out, value, "+") })
	case "-s":
		return func(p *Packet) truth { return isInNetwork(p.Source, value) }
	case "-d":
		return func(p *Packet) truth { return isInNetwork(p.Destination, value) }
	case "-p":
		return when(func(p *Packet) bool { return value == p.Protocol || value == strconv.Itoa(p.protocolNumber()) })
	case "--dport", "--dports", "--ports":
		return when(func(p *Packet) bool { return hasPort(values, p.Port) })
	case "--sport", "--sports":
		return always(truthOf(hasPort(values, sourcePort)))
	case "--tcp-flags":
		mask, wanted, _ := strings.Cut(value, " ")
		return always(truthOf(synFlag&parseTCPFlags(mask) == parseTCPFlags(wanted)))
	case "--state", "--ctstate":
		return when(func(p *Packet) bool {
			return slices.Contains(values, p.connectionState()) || p.Translated && slices.Contains(values, "dnat")
		})
	case "--dst-type", "--src-type":
		return when(func(p *Packet) bool { return slices.Contains(values, p.addressType(option == "--dst-type")) })
	case "--mark":
		return always(truthOf(value == "0x0" || strings.HasPrefix(value, "0x0/")))
	case "-f", "--update", "--rcheck": // the module "recent" has not seen the source yet
		return always(no)
	case "--comment", "--limit", "--limit-burst", "--set", "--name", "--mask", "--rsource":
		return always(yes)
	}

	return always(maybe)
}

func (p *Packet) protocolNumber() int {
	const tcp, udp = 6, 17
	if p.Protocol == "tcp" {
		return tcp
	}
	return udp
}

func isInNetwork(addr netip.Addr, network string) truth {
	prefix, err := netip.ParsePrefix(network)
	if err != nil { // as with a mask that has holes
		return maybe
	}
	return truthOf(prefix.Contains(addr))
}

// hasPort takes single ports, and ranges such as "30000:32767".
func hasPort(ranges []string, port uint16) bool {
	return slices.ContainsFunc(ranges, func(text string) bool {
		from, to, isRange := strings.Cut(text, ":")
		if !isRange {
			to = from
		}

		first, _ := strconv.Atoi(from) // iptables-save prints numbers
		last, _ := strconv.Atoi(to)
		return first <= int(port) && int(port) <= last
	})
}

func parseTCPFlags(list string) (bits int) {
	for name := range strings.SplitSeq(list, ",") {
		bits |= tcpFlagBit(name)
	}
	return bits
}
