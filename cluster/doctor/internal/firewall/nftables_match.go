package firewall

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
)

// loaded is what an expression finds in a packet.
type loaded struct {
	exists truth    // no: the rule ends here, as when it asks a UDP packet for a TCP port
	values []any    // a string, float64 or netip.Addr; several for flags, and for a value that has a name and a number
	parts  []loaded // of a concatenation
}

func found(values ...any) loaded { return loaded{exists: yes, values: values} }

func (n *nftParser) parseMatch(match map[string]any) condition {
	op, left := match["op"], match["left"]
	if mask, isFlags := tcpFlagsMask(left); isFlags {
		return matchTCPFlags(op, mask, match["right"])
	}

	elements := n.listElements(match["right"])
	return func(p *Packet) truth {
		have := load(p, left)
		if have.exists != yes {
			return have.exists
		}

		result := no
		for _, element := range elements {
			result = max(result, have.equals(element))
		}

		switch op {
		case "==", "in":
			return result
		case "!=":
			return result.negated()
		}
		return maybe
	}
}

func load(p *Packet, expression any) loaded {
	kind, value := onlyMember(expression)
	fields := asObject(value)

	switch kind {
	case "meta":
		return loadMeta(p, fields["key"])
	case "payload":
		return loadPayload(p, fields["protocol"], fields["field"])
	case "ct":
		return loadConnection(p, fields["key"])
	case "fib":
		if fields["result"] == "type" {
			return found(p.addressType(slices.Contains(asList(fields["flags"]), any("daddr"))))
		}
	case "concat":
		whole := loaded{exists: yes}
		for _, part := range asList(value) {
			have := load(p, part)
			whole.exists, whole.parts = min(whole.exists, have.exists), append(whole.parts, have)
		}
		return whole
	}

	return loaded{exists: maybe}
}

func loadMeta(p *Packet, key any) loaded {
	switch key {
	case "iif", "iifname":
		return found(p.In)
	case "oif", "oifname":
		return found(p.Out)
	case "l4proto":
		return found(p.Protocol, float64(p.protocolNumber()))
	case "nfproto", "protocol":
		if p.Destination.Is4() {
			return found("ipv4", "ip")
		}
		return found("ipv6", "ip6")
	case "pkttype":
		return found("host", "unicast")
	case "mark":
		return found(0.0)
	}

	return loaded{exists: maybe}
}

func loadPayload(p *Packet, protocol, field any) loaded {
	network := "ip6"
	if p.Destination.Is4() {
		network = "ip"
	}

	switch protocol {
	case network, p.Protocol, "th":
	case nil, "ether", "vlan":
		return loaded{exists: maybe}
	default:
		return loaded{exists: no}
	}

	switch field {
	case "saddr":
		return found(p.Source)
	case "daddr":
		return found(p.Destination)
	case "protocol", "nexthdr":
		return loadMeta(p, "l4proto")
	case "sport":
		return found(float64(sourcePort))
	case "dport":
		return found(float64(p.Port))
	}

	return loaded{exists: maybe}
}

func loadConnection(p *Packet, key any) loaded {
	switch {
	case key == "state":
		return found(p.connectionState())
	case key == "status" && p.Translated:
		return found("dnat")
	case key == "status":
		return found()
	case key == "mark":
		return found(0.0)
	}

	return loaded{exists: maybe}
}

func (have loaded) equals(element any) truth {
	switch kind, value := onlyMember(element); kind {
	case "elem": // an element with a timeout, a counter or a comment
		return have.equals(asObject(value)["val"])
	case "concat":
		return have.equalsParts(asList(value))
	case "", "prefix", "range":
		return truthOf(slices.ContainsFunc(have.values, func(v any) bool { return isWithin(v, element) }))
	}

	return maybe
}

func (have loaded) equalsParts(parts []any) truth {
	if len(parts) != len(have.parts) {
		return maybe
	}

	result := yes
	for i, part := range parts {
		result = min(result, have.parts[i].equals(part))
	}

	return result
}

// isWithin takes a plain value, a prefix or a range.
func isWithin(have, element any) bool {
	kind, value := onlyMember(element)
	bounds := []any{element, element}
	if kind == "range" && len(asList(value)) == 2 {
		bounds = asList(value)
	}

	switch have := have.(type) {
	case string:
		pattern, isText := element.(string)
		return isText && matchesInterface(have, pattern, "*")
	case float64:
		first, isNumber := bounds[0].(float64)
		last, _ := bounds[1].(float64)
		return isNumber && first <= have && have <= last
	case netip.Addr:
		if kind == "prefix" {
			return isInNetwork(have, fmt.Sprint(asObject(value)["addr"], "/", asObject(value)["len"])) == yes
		}

		first, firstErr := netip.ParseAddr(fmt.Sprint(bounds[0]))
		last, lastErr := netip.ParseAddr(fmt.Sprint(bounds[1]))
		return cmp.Or(firstErr, lastErr) == nil && first.Compare(have) <= 0 && have.Compare(last) <= 0
	}

	return false
}

// tcpFlagsMask recognises "tcp flags", and "tcp flags & MASK".
func tcpFlagsMask(expression any) (mask int, isFlags bool) {
	switch kind, value := onlyMember(expression); kind {
	case "payload":
		return tcpFlagBit("all"), asObject(value)["protocol"] == "tcp" && asObject(value)["field"] == "flags"
	case "&":
		if operands := asList(value); len(operands) == 2 {
			_, isFlags = tcpFlagsMask(operands[0])
			return sumTCPFlags(operands[1]), isFlags
		}
	}

	return 0, false
}

func matchTCPFlags(op any, mask int, right any) condition {
	have, wanted := synFlag&mask, sumTCPFlags(right)

	result := maybe
	switch kind, _ := onlyMember(right); {
	case kind == "set":
	case op == "in":
		result = truthOf(have&wanted != 0)
	case op == "==" || op == "!=":
		result = truthOf((have == wanted) == (op == "=="))
	}

	return func(p *Packet) truth { return min(result, truthOf(p.Protocol == "tcp")) }
}

func sumTCPFlags(expression any) (bits int) {
	if kind, operands := onlyMember(expression); kind == "|" {
		expression = operands
	}

	switch value := expression.(type) {
	case string:
		return tcpFlagBit(value)
	case float64:
		return int(value)
	case []any:
		for _, operand := range value {
			bits |= sumTCPFlags(operand)
		}
	}

	return bits
}
