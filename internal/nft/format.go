package nft

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// String prints the plan in a form similar to nft's. Equal plans give equal text. Names have no generation suffix, and
// registers are numbered from 0.
func (p *Plan) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "table inet %s\n", p.Table)
	for i := range p.Sets {
		s := &p.Sets[i]
		kind := "set"
		if s.Data != nil {
			kind = "map"
		}

		fmt.Fprintf(&b, "  %s %s: %s", kind, s.Name, formatTypes(s.Key))
		if s.Data != nil {
			fmt.Fprintf(&b, " -> %s", formatTypes(s.Data))
		}

		for _, f := range []struct {
			on   bool
			name string
		}{
			{s.Interval, "interval"}, {s.Timeouts, "timeouts"}, {s.Counter, "counter"}, {s.Limits, "limits"},
			{s.Dynamic, "dynamic"},
		} {
			if f.on {
				b.WriteString(" " + f.name)
			}
		}

		if s.Timeout != 0 {
			fmt.Fprintf(&b, " timeout %v", s.Timeout)
		}
		if s.Size != 0 {
			fmt.Fprintf(&b, " size %d", s.Size)
		}

		b.WriteByte('\n')
		for j := range s.Elements {
			b.WriteString("    " + s.formatElement(&s.Elements[j]) + "\n")
		}
	}

	for i := range p.Chains {
		c := &p.Chains[i]
		fmt.Fprintf(&b, "  chain %s", c.Name)
		if c.isBase() {
			fmt.Fprintf(&b, ": %s %s %d", c.Type, c.Hook, c.Priority)
			if c.DropByDefault {
				b.WriteString(" drop")
			}
		}

		b.WriteByte('\n')
		for j := range c.Rules {
			b.WriteString("    " + c.Rules[j].String() + "\n")
		}
	}

	return b.String()
}

// String prints the rule's ID and expressions.
func (r *Rule) String() string {
	var b strings.Builder
	b.WriteString(r.ID + ":")
	for i, e := range r.Exprs {
		if i > 0 {
			b.WriteByte(';')
		}
		b.WriteString(" " + FormatExpr(e))
	}
	return b.String()
}

func (s *Set) formatElement(e *Element) string {
	var b strings.Builder
	order := binary.ByteOrder(binary.NativeEndian)
	if s.Interval && len(s.Key) > 1 {
		order = binary.BigEndian
	}

	b.WriteString(formatFieldsInOrder(order, s.Key, e.Key))
	if e.End != "" && e.End != e.Key {
		b.WriteString(" to " + formatFieldsInOrder(order, s.Key, e.End))
	}

	if e.Verdict != nil {
		b.WriteString(" : " + FormatExpr(e.Verdict))
	} else if s.Data != nil {
		b.WriteString(" : " + formatFields(s.Data, e.Data))
	} else if s.Limits {
		b.WriteString(" " + FormatExpr(elementLimit(e.Data)))
	}

	if e.Timeout != 0 {
		fmt.Fprintf(&b, " timeout %v", e.Timeout)
	}

	return b.String()
}

func formatTypes(ts []Type) string {
	s := make([]string, len(ts))
	for i, t := range ts {
		s[i] = t.String()
	}
	return strings.Join(s, " . ")
}

// String prints the delta, with '+' for additions and '-' for deletions.
func (d *Delta) String() string {
	var b strings.Builder
	if d.NewTable {
		fmt.Fprintf(&b, "+ table inet %s\n", d.Table)
	}
	if d.Wake {
		b.WriteString("! wake\n")
	}
	if d.Rebuild {
		b.WriteString("! rebuild\n")
	}

	for i := range d.AddSets {
		fmt.Fprintf(&b, "+ set %s\n", d.AddSets[i].Name)
	}

	for i := range d.AddChains {
		fmt.Fprintf(&b, "+ chain %s\n", d.AddChains[i].Name)
	}

	for _, r := range d.DelRules {
		fmt.Fprintf(&b, "- rule %s %s\n", r.Chain, r.ID)
	}

	for i := range d.Elements {
		e := &d.Elements[i]
		for j := range e.Del {
			fmt.Fprintf(&b, "- %s %s\n", e.Set.Name, e.Set.formatElement(&e.Del[j]))
		}
		for j := range e.Add {
			fmt.Fprintf(&b, "+ %s %s\n", e.Set.Name, e.Set.formatElement(&e.Add[j]))
		}
	}

	for i := range d.AddRules {
		r := &d.AddRules[i]
		fmt.Fprintf(&b, "+ rule %s %v", r.Chain, &r.Rule)
		if r.Before != "" {
			fmt.Fprintf(&b, " (before %s)", r.Before)
		}
		b.WriteByte('\n')
	}

	for _, c := range d.DelChains {
		fmt.Fprintf(&b, "- chain %s\n", c)
	}

	for _, s := range d.DelSets {
		fmt.Fprintf(&b, "- set %s\n", s)
	}

	return b.String()
}

// Lines returns the lines of String, sorted, because the kernel lists chains in another order than plans do.
func (d *Delta) Lines() []string {
	var out []string
	for line := range strings.Lines(d.String()) {
		out = append(out, strings.TrimSuffix(line, "\n"))
	}
	slices.Sort(out)
	return out
}

// formatFields prints a key or datum field by field.
func formatFields(fields []Type, s string) string {
	return formatFieldsInOrder(binary.NativeEndian, fields, s)
}

// formatFieldsInOrder is formatFields with a given byte order for TypePriority.
func formatFieldsInOrder(order binary.ByteOrder, fields []Type, s string) string {
	if len(s) != paddedLen(fields) {
		return "0x" + hex.EncodeToString([]byte(s))
	}

	var out []string
	for _, t := range fields {
		n := typeInfos[t].len
		f := s[:n]
		s = s[alignedLen(n):]

		switch t {
		case TypeIPv4, TypeIPv6:
			a, _ := netip.AddrFromSlice([]byte(f))
			out = append(out, a.String())
		case TypeProto:
			switch f[0] {
			case 1:
				out = append(out, "icmp")
			case 6:
				out = append(out, "tcp")
			case 17:
				out = append(out, "udp")
			case 58:
				out = append(out, "icmpv6")
			case 132:
				out = append(out, "sctp")
			default:
				out = append(out, strconv.Itoa(int(f[0])))
			}
		case TypePort:
			out = append(out, strconv.Itoa(int(f[0])<<8|int(f[1])))
		case TypePriority:
			out = append(out, strconv.FormatUint(uint64(order.Uint32([]byte(f))), 10))
		case TypeMark, TypeIfIndex:
			out = append(out, strconv.FormatUint(uint64(binary.NativeEndian.Uint32([]byte(f))), 10))
		case TypeIfName:
			out = append(out, fmt.Sprintf("%q", strings.TrimRight(f, "\x00")))
		default:
			out = append(out, "0x"+hex.EncodeToString([]byte(f)))
		}
	}

	return strings.Join(out, " . ")
}

// FormatExpr prints an expression that was made by one of this package's constructors.
func FormatExpr(e Expr) string {
	switch e := e.(type) {
	case *Payload:
		name, ok := payloadNames[[3]uint32{uint32(e.Base), e.Offset, e.Len}]
		if !ok {
			name = fmt.Sprintf("payload %d+%d/%d", e.Base, e.Offset, e.Len)
		}
		return formatTransfer(name, e.DestRegister, false)
	case *Meta:
		return formatTransfer("meta "+nameOrNumber(metaKeyNames, e.Key), e.Register, e.SourceRegister)
	case *Ct:
		direction := ""
		if needsDirection(e.Key) {
			direction = [...]string{"original ", "reply "}[e.Direction&1]
		}
		return formatTransfer("ct "+direction+nameOrNumber(ctKeyNames, e.Key), e.Register, e.SourceRegister)
	case *Cmp:
		return fmt.Sprintf("%s %s 0x%x", RegOf(e.Register), nameOrNumber(cmpOpNames, e.Op), e.Data)
	case *Bitwise:
		return fmt.Sprintf("%s & 0x%x ^ 0x%x -> %s", RegOf(e.SourceRegister), e.Mask, e.Xor, RegOf(e.DestRegister))
	case *Immediate:
		return fmt.Sprintf("0x%x -> %s", e.Data, RegOf(e.Register))
	case *Byteorder:
		return "network order " + RegOf(e.SourceRegister).String()
	case *Verdict:
		return strings.TrimSpace(nameOrNumber(verdictNames, e.Kind) + " " + e.Chain)
	case *Lookup:
		return formatLookup(e)
	case *Dynset:
		if e.Operation == DynsetDelete {
			return fmt.Sprintf("delete %s[%s]", e.SetName, RegOf(e.SrcRegKey))
		}
		return fmt.Sprintf("update %s[%s : %s] timeout %v",
			e.SetName, RegOf(e.SrcRegKey), RegOf(e.SrcRegData), e.Timeout)
	case *Numgen:
		return fmt.Sprintf("numgen random mod %d -> %s", e.Modulus, RegOf(e.Register))
	case *Hash:
		return fmt.Sprintf("jhash %s/%d seed %d mod %d -> %s",
			RegOf(e.SourceRegister), e.Length, e.Seed, e.Modulus, RegOf(e.DestRegister))
	case *NAT:
		return formatNAT(e)
	case *Masq:
		return "masquerade"
	case *Counter:
		return "counter"
	case *Limit:
		return fmt.Sprintf("limit %d/%ds burst %d", e.Rate, e.Unit, e.Burst)
	case *Log:
		return fmt.Sprintf("log group %d %q", e.Group, e.Data)
	case *Reject:
		return "reject " + nameOrNumber(rejectNames, *e)
	case *Fib:
		switch {
		case e.ResultOIF:
			return formatTransfer("fib saddr.iif oif", e.Register, false)
		case e.FlagSADDR:
			return formatTransfer("fib saddr type", e.Register, false)
		}
		return formatTransfer("fib daddr type", e.Register, false)
	}

	return fmt.Sprintf("%#v", e)
}

var (
	payloadNames = map[[3]uint32]string{ // by base, offset and length
		{1, 12, 4}: "ip saddr", {1, 16, 4}: "ip daddr", {1, 8, 16}: "ip6 saddr", {1, 24, 16}: "ip6 daddr",
		{2, 0, 2}: "sport", {2, 2, 2}: "dport",
	}
	metaKeyNames = map[MetaKey]string{
		Priority: "priority", MetaMark: "mark", IIf: "iif", OIf: "oif", IIfName: "iifname", OIfName: "oifname",
		NFProto: "nfproto", L4Proto: "l4proto",
	}
	ctKeyNames = map[CtKey]string{
		CtState:     "state",
		CtDirection: "direction",
		CtStatus:    "status",
		CtMark:      "mark",
		CtDstPort:   "dport",
		CtDst4:      "daddr",
		CtDst6:      "daddr",
		CtID:        "id",
	}
	cmpOpNames   = map[CmpOp]string{Eq: "==", Ne: "!=", Lt: "<", Le: "<=", Gt: ">", Ge: ">="}
	verdictNames = map[VerdictKind]string{
		codeAccept:   "accept",
		codeDrop:     "drop",
		codeContinue: "continue",
		codeReturn:   "return",
		codeJump:     "jump",
		codeGoto:     "goto",
	}
	rejectNames = map[Reject]string{
		*RejectTCPReset:    "tcp reset",
		*RejectUnreachable: "port-unreachable",
		*RejectProhibited:  "admin-prohibited",
	}
)

func nameOrNumber[K comparable](names map[K]string, key K) string {
	if name, ok := names[key]; ok {
		return name
	}
	return fmt.Sprint(key)
}

// formatTransfer prints the load of a field into a register, or with store the reverse.
func formatTransfer(field string, reg uint32, store bool) string {
	if store {
		return RegOf(reg).String() + " -> " + field
	}
	return field + " -> " + RegOf(reg).String()
}

func formatLookup(e *Lookup) string {
	key := RegOf(e.SourceRegister)
	switch {
	case e.Invert:
		return fmt.Sprintf("%s not in %s", key, e.SetName)
	case !e.IsDestRegSet:
		return fmt.Sprintf("%s in %s", key, e.SetName)
	case e.DestRegister == regVerdict:
		return fmt.Sprintf("%s[%s] -> verdict", e.SetName, key)
	}

	return fmt.Sprintf("%s[%s] -> %s", e.SetName, key, RegOf(e.DestRegister))
}

func formatNAT(e *NAT) string {
	s := "dnat ip"
	if e.Type == natSource {
		s = "snat ip"
	}
	if e.Family == uint32(IPv6.NFProto) {
		s += "6"
	}

	s += " " + RegOf(e.RegAddrMin).String()
	if e.RegProtoMin != 0 {
		s += ":" + RegOf(e.RegProtoMin).String()
	}
	return s
}
