package zones

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// Plan is the nftables table for a firewall. The table has a constant number of rules, plus a short chain for each zone
// and each rate limit. Prefixes, pods, pairs of zones and firewall rules are set elements. A Plan is immutable.
//
// The sets hold numbers for zones, classes (pairs of zones with the same rules) and outcomes (the effect of a rule in a
// class). The numbers are hashes of what they stand for, so a restarted process computes the same table, and an
// unchanged rule keeps its counter.
type Plan struct {
	table    nft.Plan
	outcomes map[uint32]int // index of the rule, or none for a default action
}

// String prints the plan. Equal firewalls give equal text.
func (p *Plan) String() string { return p.table.String() }

// The names of the sets. Sets of addresses exist once per family, with the suffix 4 or 6.
const (
	setPods       = "pods"       // address -> zone
	setPrefixes   = "prefixes"   // addresses -> zone
	setInterfaces = "interfaces" // names -> zone
	setForwarded  = "forwarded"  // zone, permitted input interfaces -> the zone's chain
	setReceived   = "received"   // the same -> class, for local destinations
	setClasses    = "classes-"   // followed by a source zone's name: destination zone -> class
	setPorts      = "ports"      // class, protocol, port -> outcome
	setOutcomes   = "outcomes"   // outcome -> verdict, counted
	setLate       = "late"       // the same for postrouting, which cannot reject
	setForward    = "forward"    // zone, protocol, ports -> address, if the port is not translated
	setShifted    = "shifted"    // zone, protocol, port -> address, port
)

// hashedNumbers assigns unique non-zero numbers to texts, by hash with linear probing.
type hashedNumbers struct {
	byText map[string]uint32
	taken  map[uint32]bool
}

func newHashedNumbers() *hashedNumbers { return &hashedNumbers{map[string]uint32{}, map[uint32]bool{}} }

func (n *hashedNumbers) numberFor(text string) uint32 {
	if x, ok := n.byText[text]; ok {
		return x
	}

	h := fnv.New32a()
	_, _ = h.Write([]byte(text))

	x := h.Sum32()
	for x == 0 || n.taken[x] {
		x++
	}

	n.byText[text], n.taken[x] = x, true
	return x
}

// numberKey builds a set key of numbers in host byte order.
func numberKey(marks ...uint32) (b nft.Bytes) {
	for _, m := range marks {
		b = b.Mark(m)
	}
	return b
}

// numberIn decodes a key of one number.
func numberIn(key string) uint32 { return binary.NativeEndian.Uint32([]byte(key)) }

// zoneNumbers returns the number of each zone in the kernel, by zone index.
func (m *definition) zoneNumbers() []uint32 {
	n := newHashedNumbers()
	list := make([]uint32, len(m.Zones)+1)
	for i := range list {
		list[i] = n.numberFor(m.zoneName(i))
	}
	return list
}

// Compile returns the plan, without touching the kernel. table names the nftables table; the default is
// clusterparts-zones.
func (fw *Firewall) Compile(table string) *Plan {
	c := planCompiler{
		fw: fw,
		plan: &Plan{
			table:    nft.Plan{Table: cmp.Or(table, nft.ZonesTable), Chains: commonChains(), Sets: commonSets()},
			outcomes: map[uint32]int{},
		},
		number:   fw.def.zoneNumbers(),
		classes:  newHashedNumbers(),
		outcomes: newHashedNumbers(),
	}

	c.addAddresses()
	for from := range fw.pairs {
		c.addSourceZone(from)
	}
	c.addPortForwards()

	for i := range c.plan.table.Sets {
		nft.SortElements(c.plan.table.Sets[i].Elements)
	}

	return c.plan
}

// planCompiler holds a plan while Compile fills it.
type planCompiler struct {
	fw                *Firewall
	plan              *Plan
	number            []uint32 // of each zone, by its index
	classes, outcomes *hashedNumbers
}

func (c *planCompiler) addElement(set string, e nft.Element) {
	s := c.plan.table.Set(set)
	s.Elements = append(s.Elements, e)
}

// addAddresses maps the addresses of pods, and the ranges of prefixes, to their zones.
func (c *planCompiler) addAddresses() {
	for a, zone := range c.fw.pods {
		c.addElement(setPods+nft.FamilyOf(a).Suffix, podElement(a, c.number[zone]))
	}

	for i, f := range nft.IPFamilies {
		ranges := c.fw.prefixes[i]
		for k, r := range ranges {
			if r.zone == none {
				continue
			}

			// A range ends where the next one begins, the last one with the address space.
			last := lastAddrInPrefix(netip.PrefixFrom(r.from, 0))
			if k+1 < len(ranges) {
				last = ranges[k+1].from.Prev()
			}

			c.addElement(setPrefixes+f.Suffix, nft.Element{
				Key:  string(nft.Bytes(nil).Addr(r.from)),
				End:  string(nft.Bytes(nil).Addr(last)),
				Data: nft.U32(c.number[r.zone]),
			})
		}
	}
}

// internClass returns the number of a class, and adds its ports and outcomes the first time.
func (c *planCompiler) internClass(class *pairClass) uint32 {
	known := len(c.classes.byText)
	n := c.classes.numberFor(class.signature)
	if len(c.classes.byText) == known {
		return n
	}

	for _, piece := range c.fw.flattenClass(class) {
		outcome := c.plan.addOutcome(c.outcomes, c.fw, class, piece.rule)
		for _, b := range piece.splitByProtocol() {
			c.addElement(setPorts, b.intervalElement(n, nft.U32(outcome)))
		}
	}

	return n
}

// addSourceZone adds what packets from one zone need: the class for each destination zone, the zone's chain and
// interfaces, and the interfaces on which its packets may arrive.
func (c *planCompiler) addSourceZone(from int) {
	fw := c.fw
	name := fw.def.zoneName(from)
	row := fw.pairs[from]

	to := nft.Set{Name: setClasses + name, Key: []nft.Type{nft.TypePriority}, Data: []nft.Type{nft.TypePriority}}
	for i, class := range row {
		e := nft.Element{Key: string(numberKey(c.number[i])), Data: nft.U32(c.internClass(class))}
		to.Elements = append(to.Elements, e)
	}
	c.plan.table.Sets = append(c.plan.table.Sets, to)

	if from == 0 {
		return // the host has no interfaces, and its chains are among the common ones
	}

	chain := fromZoneChain("from-"+name, name, "judged")
	c.plan.table.Chains = append(c.plan.table.Chains, chain)
	for _, i := range fw.def.Zones[from-1].Interfaces {
		c.addElement(setInterfaces, interfaceElement(nil, i, nft.Element{Data: nft.U32(c.number[from])}))
	}

	for via := range fw.def.Zones {
		if !fw.def.mayArriveVia(from, via+1) {
			continue
		}

		for _, i := range fw.def.Zones[via].Interfaces {
			forwarded := nft.Element{Verdict: nft.Goto(chain.Name)}
			c.addElement(setForwarded, interfaceElement(nft.Bytes(nil).BigEndian(c.number[from]), i, forwarded))

			received := nft.Element{Data: nft.U32(c.internClass(row[0]))}
			c.addElement(setReceived, interfaceElement(nft.Bytes(nil).BigEndian(c.number[from]), i, received))
		}
	}
}

// addPortForwards adds each Forward rule for each zone that it applies to.
func (c *planCompiler) addPortForwards() {
	fw := c.fw
	for i := range fw.def.Rules {
		r := &fw.def.Rules[i]
		if r.Action != Forward {
			continue
		}

		for from := 1; from < len(c.number); from++ {
			if r.From == Any || r.From == fw.def.zoneName(from) {
				c.plan.addPortForward(c.number[from], fw.spans[i][0], r.Target)
			}
		}
	}
}

// addPortForward adds the elements that forward the ports of s from one zone.
func (p *Plan) addPortForward(zone uint32, s span, target netip.AddrPort) {
	family := nft.FamilyOf(target.Addr()).Suffix
	to := func() nft.Bytes { return nft.Bytes(nil).Addr(target.Addr()) }
	if uint16(s.first) == target.Port() {
		kept := p.table.Set(setForward + family)
		kept.Elements = append(kept.Elements, s.intervalElement(zone, string(to())))
		return
	}

	shifted := p.table.Set(setShifted + family)
	for n := range s.last - s.first + 1 {
		shifted.Elements = append(shifted.Elements, nft.Element{
			Key:  string(numberKey(zone).Proto(uint8(s.first >> 16)).Port(uint16(s.first + n))),
			Data: string(to().Port(target.Port() + uint16(n)))})
	}
}

// intervalElement returns the element for s, which must lie within one protocol or cover whole protocols.
func (s span) intervalElement(number uint32, data string) nft.Element {
	at := func(n uint32) string {
		return string(nft.Bytes(nil).BigEndian(number).Proto(uint8(n >> 16)).Port(uint16(n)))
	}
	return nft.Element{Key: at(s.first), End: at(s.last), Data: data}
}

func podElement(a netip.Addr, zone uint32) nft.Element {
	return nft.Element{Key: string(nft.Bytes(nil).Addr(a)), Data: nft.U32(zone)}
}

// interfaceElement sets the key of e to key followed by an interface name, or by the range of names that a pattern
// matches.
func interfaceElement(key nft.Bytes, name string, e nft.Element) nft.Element {
	stem, open := strings.CutSuffix(name, "*")
	e.Key = string(key.IfName(stem))
	if open {
		e.End = string(key) + stem + strings.Repeat("\xff", 16-len(stem))
	}
	return e
}

// decidedSpan is a span with the rule that decides it.
type decidedSpan struct {
	span
	rule int
}

// flattenClass splits the whole key space into disjoint spans, each with its deciding rule.
func (fw *Firewall) flattenClass(c *pairClass) []decidedSpan {
	edges := []uint32{0}
	for _, i := range c.rules {
		for _, s := range fw.spans[i] {
			edges = append(edges, s.first, s.last+1)
		}
	}

	slices.Sort(edges)
	edges = slices.Compact(edges)
	var all []decidedSpan
	for k, first := range edges {
		last := allTraffic.last
		if k+1 < len(edges) {
			last = edges[k+1] - 1
		}
		if first > last { // the edge past the last key
			break
		}

		rule := fw.firstMatchingRule(c, first)
		if n := len(all); n > 0 && all[n-1].rule == rule {
			all[n-1].last = last
		} else {
			all = append(all, decidedSpan{span{first, last}, rule})
		}
	}

	return all
}

// splitByProtocol splits s into spans that are each a range of protocols times a range of ports.
func (s span) splitByProtocol() []span {
	const ports = 0xffff
	var boxes []span
	if s.first&ports != 0 && s.first>>16 != s.last>>16 { // the rest of the first protocol
		boxes = append(boxes, span{s.first, s.first | ports})
		s.first = s.first | ports + 1
	}

	if s.last&ports != ports && s.first>>16 != s.last>>16 { // whole protocols, then the beginning of the last one
		boxes = append(boxes, span{s.first, s.last&^ports - 1})
		s.first = s.last &^ ports
	}

	return append(boxes, s)
}

// addOutcome returns the number for the effect of a rule in a class. On first use it adds the verdict elements, and the
// chain for a rate limit.
func (p *Plan) addOutcome(outcomes *hashedNumbers, fw *Firewall, c *pairClass, rule int) uint32 {
	r := Rule{Action: c.defaultAction}
	text := "otherwise " + string(c.defaultAction)
	if rule != none {
		r = fw.def.Rules[rule]
		text = r.String()
	}

	action := r.Action
	if action == Accept && c.masquerade {
		action = Masquerade
		text += " " + string(Masquerade)
	}

	known := len(outcomes.byText)
	n := outcomes.numberFor(text)
	if len(outcomes.byText) == known {
		return n
	}

	p.outcomes[n] = rule
	does := func(a Action) *nft.Verdict {
		if r.Log {
			return nft.Goto(logChainName(a))
		}
		return actionVerdicts[a]
	}

	verdict, late := does(action), does(action)
	if action == Reject {
		late = does(Drop)
	}

	if r.Limit > 0 {
		limit := fmt.Sprintf("limit-%d", n)
		p.table.Chains = append(p.table.Chains, nft.Chain{Name: limit, Rules: []nft.Rule{
			{ID: "within", Exprs: []nft.Expr{nft.RateLimit(r.Limit), verdict}},
			{ID: ruleLimited, Exprs: []nft.Expr{nft.Count, nft.Drop}},
		}})
		verdict, late = nft.Goto(limit), nft.Goto(limit)
	}

	for set, v := range map[string]*nft.Verdict{setOutcomes: verdict, setLate: late} {
		s := p.table.Set(set)
		s.Elements = append(s.Elements, nft.Element{Key: string(numberKey(n)), Verdict: v})
	}

	return n
}

// commonSets returns the sets that every firewall has, without elements.
func commonSets() []nft.Set {
	number := []nft.Type{nft.TypePriority}
	numbered := func(more ...nft.Type) []nft.Type { return append(slices.Clip(number), more...) }
	sets := []nft.Set{
		{Name: setInterfaces, Key: []nft.Type{nft.TypeIfName}, Data: number, Interval: true},
		{Name: setForwarded, Key: numbered(nft.TypeIfName), Data: []nft.Type{nft.TypeVerdict}, Interval: true},
		{Name: setReceived, Key: numbered(nft.TypeIfName), Data: number, Interval: true},
		{Name: setPorts, Key: numbered(nft.TypeProto, nft.TypePort), Data: number, Interval: true},
		{Name: setOutcomes, Key: number, Data: []nft.Type{nft.TypeVerdict}, Counter: true},
		{Name: setLate, Key: number, Data: []nft.Type{nft.TypeVerdict}, Counter: true},
	}

	for _, f := range nft.IPFamilies {
		sets = append(sets, podSet(f),
			nft.Set{Name: setPrefixes + f.Suffix, Key: []nft.Type{f.AddrType}, Data: number, Interval: true},
			nft.Set{
				Name:     setForward + f.Suffix,
				Key:      numbered(nft.TypeProto, nft.TypePort),
				Data:     []nft.Type{f.AddrType},
				Interval: true,
			},
			nft.Set{
				Name: setShifted + f.Suffix,
				Key:  numbered(nft.TypeProto, nft.TypePort),
				Data: []nft.Type{f.AddrType, nft.TypePort},
			})
	}

	return sets
}

func podSet(f *nft.IPFamily) nft.Set {
	return nft.Set{Name: setPods + f.Suffix, Key: []nft.Type{f.AddrType}, Data: []nft.Type{nft.TypePriority}}
}
