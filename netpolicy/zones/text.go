package zones

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/pasted"
)

// The header lines of the two tables.
var (
	zoneHeader = []string{"zone", "trust", "members"}
	ruleHeader = []string{"from", "to", "action", "what"}
)

// String returns the firewall in the format that Parse reads.
func (fw *Firewall) String() string {
	var b strings.Builder
	table := func(head []string, n int, line func(i int) []string) {
		w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
		fmt.Fprintln(w, strings.Join(head, "\t"))
		for i := range n {
			fmt.Fprintln(w, strings.Join(line(i), "\t"))
		}
		_ = w.Flush() // to memory
	}

	table(zoneHeader, len(fw.def.Zones), func(i int) []string { return fw.def.Zones[i].tableColumns() })
	if len(fw.def.Rules) > 0 {
		b.WriteByte('\n')
		table(ruleHeader, len(fw.def.Rules), func(i int) []string { return fw.def.Rules[i].tableColumns() })
	}

	return b.String()
}

func (z *Zone) tableColumns() []string {
	members := slices.Clone(z.Interfaces)
	for _, p := range z.Prefixes {
		members = append(members, prefixText(p))
	}

	for _, o := range z.Within {
		members = append(members, "within:"+o)
	}

	if z.Pods != nil {
		members = append(members, "pods:"+z.Pods.String())
	}

	return []string{z.Name, strconv.Itoa(z.Trust), strings.Join(members, " ")}
}

// prefixText prints a single address without a prefix length.
func prefixText(p netip.Prefix) string {
	if p.IsSingleIP() {
		return p.Addr().String()
	}
	return p.String()
}

// String returns the rule as a line of the table.
func (r Rule) String() string { return strings.Join(r.tableColumns(), " ") }

func (r *Rule) tableColumns() []string {
	var what []string
	for _, p := range r.Ports {
		what = append(what, p.String())
	}

	if len(r.Ports) == 0 {
		what = append(what, "all")
	}
	if r.Limit != 0 {
		what = append(what, fmt.Sprintf("limit:%d/s", r.Limit))
	}
	if r.Log {
		what = append(what, "log")
	}

	if r.Target.IsValid() {
		what = append(what, "to:"+r.Target.String())
	}

	return []string{r.From, r.To, string(r.Action), strings.Join(what, " ")}
}

// Parse reads a firewall from a table such as
//
//	zone       trust  members
//	external   0      eth0
//	perimeter  50     dmz 10.2.0.0/24
//	bastion    60     10.2.0.9 within:perimeter
//	shop       60     veth* pods:app=shop
//
//	from       to         action      what
//	external   perimeter  accept      tcp/443 ping limit:100/s
//	bastion    shop       accept      tcp/22 log
//	shop       external   accept      all
//	shop       external   masquerade  all
//	external   perimeter  forward     tcp/443 to:10.2.0.5:8443
//	external   perimeter  forward     tcp/9000-9099 to:10.2.0.5:9000
//
// Columns are separated by white space, and '#' starts a comment. pods: must be the last member of a zone, because its
// selector may contain spaces. The error joins a *clusterparts.FieldError for each invalid field, with the line as its
// Object.
func Parse(text string) (*Firewall, error) {
	p := parser{lineOf: map[string]int{}, malformed: map[int]bool{}}
	n := 0
	for line := range strings.Lines(text) {
		n++
		line, _, _ = strings.Cut(line, "#")
		line = strings.TrimSpace(line)
		if line != "" {
			p.parseLine(n, line)
		}
	}

	for _, f := range p.def.validate().Faults {
		entry, field, _ := strings.Cut(f.Path, ".")
		if n := p.lineOf[entry]; !p.malformed[n] { // further faults of a malformed line would mislead
			p.addLineFault(n, columnOfField(field), f.Reason)
		}
	}

	if len(p.faults) > 0 {
		slices.SortStableFunc(p.faults, func(a, b lineFault) int { return a.line - b.line })
		errs := make([]error, len(p.faults))
		for i, f := range p.faults {
			object := firewallObject // it has no zone
			if f.line > 0 {
				object = "line " + strconv.Itoa(f.line)
			}
			errs[i] = &clusterparts.FieldError{Object: object, Path: f.Path, Reason: f.Reason}
		}

		return nil, errors.Join(errs...)
	}

	return buildFirewall(p.def.canonicalCopy()), nil
}

// columnOfField returns the table column that holds a field of Zone or Rule.
func columnOfField(field string) string {
	field, _, _ = strings.Cut(field, "[")
	switch field {
	case "Name":
		return zoneHeader[0]
	case "Interfaces", "Prefixes", "Pods", "Within":
		return zoneHeader[2]
	case "Ports", "Limit", "Log", "Target":
		return ruleHeader[3]
	}

	return strings.ToLower(field)
}

type lineFault struct {
	line int
	manifest.Fault
}

type parser struct {
	def definition
	// Parses a row of the current table; nil before the first header.
	parseRow  func(line int, words []string, rest string)
	lineOf    map[string]int // "Zones[2]" to its line
	malformed map[int]bool   // lines with a syntax error
	faults    []lineFault
}

func (p *parser) addLineFault(line int, field, reason string) {
	p.faults = append(p.faults, lineFault{line, manifest.Fault{Path: field, Reason: reason}})
}

func (p *parser) parseLine(n int, line string) {
	words := strings.Fields(line)
	before := len(p.faults)
	p.parseWords(n, words, line)

	// Any Unicode space separates words, so only what is within a word can be to blame.
	if cause := pasted.Describe(strings.Join(words, " ")); cause != "" {
		p.faults = p.faults[:before]
		p.addSyntaxFault(n, "", cause)
	}
}

func (p *parser) parseWords(n int, words []string, line string) {
	switch {
	case slices.Equal(words, zoneHeader):
		p.parseRow = p.parseZoneRow
	case slices.Equal(words, ruleHeader):
		p.parseRow = p.parseRuleRow
	case p.parseRow == nil:
		p.addSyntaxFault(n, "", "expected a table header: "+strings.Join(zoneHeader, " "))
		p.parseRow = func(int, []string, string) {} // report it only once
	default:
		p.parseRow(n, words, line)
	}
}

// addSyntaxFault records that a line cannot be parsed.
func (p *parser) addSyntaxFault(line int, field, reason string) {
	p.addLineFault(line, field, reason)
	p.malformed[line], p.malformed[0] = true, true // line 0 stands for the whole text
}

func (p *parser) parseZoneRow(n int, words []string, line string) {
	z := Zone{Name: words[0]}
	p.lineOf[fmt.Sprintf("Zones[%d]", len(p.def.Zones))] = n
	defer func() { p.def.Zones = append(p.def.Zones, z) }() // even a malformed zone, because rules refer to it

	if len(words) < 2 {
		p.addSyntaxFault(n, "trust", "is missing")
		return
	}

	var err error
	z.Trust, err = strconv.Atoi(words[1])
	if err != nil {
		p.addSyntaxFault(n, "trust", fmt.Sprintf("%q is not an integer", words[1]))
	}

	for _, w := range words[2:] {
		if within, ok := strings.CutPrefix(w, "within:"); ok {
			z.Within = append(z.Within, within)
		} else if strings.HasPrefix(w, "pods:") {
			_, selector, _ := strings.Cut(line, "pods:")
			z.Pods, err = clusterparts.ParseSelector(selector)
			if err != nil {
				p.addSyntaxFault(n, "members", err.Error())
			}
			return
		} else if strings.Contains(w, "/") {
			prefix, err := netip.ParsePrefix(w)
			if err != nil {
				p.addSyntaxFault(n, "members", fmt.Sprintf("%q is not a prefix such as 10.0.0.0/8 or 2001:db8::/64", w))
			}
			z.Prefixes = append(z.Prefixes, prefix)
		} else if a, err := netip.ParseAddr(w); err == nil && a.Zone() == "" {
			z.Prefixes = append(z.Prefixes, netip.PrefixFrom(a, a.BitLen()))
		} else {
			z.Interfaces = append(z.Interfaces, w)
		}
	}
}

func (p *parser) parseRuleRow(n int, words []string, _ string) {
	p.lineOf[fmt.Sprintf("Rules[%d]", len(p.def.Rules))] = n
	r := Rule{From: words[0]}
	if len(words) < 4 {
		p.addSyntaxFault(n, "", "must be "+strings.Join(ruleHeader, ", ")+", where what is ports or all")
	} else {
		r.To, r.Action = words[1], Action(words[2])
		for i, w := range words[3:] {
			if why := r.parseOption(i, w); why != "" {
				p.addSyntaxFault(n, "what", why)
			}
		}
		if all := words[3] == "all"; all != (len(r.Ports) == 0) && !p.malformed[n] {
			p.addSyntaxFault(n, "what", "must begin with ports, or with all instead of them")
		}
	}

	p.def.Rules = append(p.def.Rules, r)
}

// parseOption parses the i-th word of a rule's last column. It returns why the word is invalid, or "".
func (r *Rule) parseOption(i int, w string) string {
	key, value, _ := strings.Cut(w, ":")
	switch {
	case w == "all" && i == 0:
	case w == "log" && !r.Log:
		r.Log = true
	case key == "limit" && r.Limit == 0:
		n, err := strconv.ParseUint(strings.TrimSuffix(value, "/s"), 10, 32)
		r.Limit = uint32(n)
		if err != nil || n == 0 || !strings.HasSuffix(value, "/s") {
			return fmt.Sprintf("%q must be written as in limit:100/s", w)
		}
	case key == "to" && !r.Target.IsValid():
		var err error
		r.Target, err = netip.ParseAddrPort(value)
		if err != nil {
			return fmt.Sprintf("%q must be written as in to:10.0.0.1:80 or to:[2001:db8::1]:80", w)
		}
	default:
		var port Port
		if err := port.UnmarshalText([]byte(w)); err != nil {
			return err.Error()
		}
		r.Ports = append(r.Ports, port)
	}

	return ""
}
