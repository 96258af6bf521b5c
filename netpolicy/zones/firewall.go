package zones

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Firewall is a validated set of zones and the rules between them. A Firewall is immutable and safe for concurrent use.
type Firewall struct {
	def      definition
	spans    [][]span           // of each rule
	prefixes [2][]addrSegment   // IPv4, IPv6
	pairs    [][]*pairClass     // by index of source and destination zone
	pods     map[netip.Addr]int // the zone of each pod address that a zone selects
}

// pairClass is shared by all pairs of zones to which the same rules apply.
type pairClass struct {
	signature     string // equal for equal classes
	rules         []int  // indexes of the Accept, Drop and Reject rules
	masquerade    bool
	defaultAction Action
}

// New returns a firewall. Rules are evaluated in order; the order of zones matters only for Zone.Pods. The error joins
// a *clusterparts.FieldError for each invalid field. If two zones claim the same member, the error names both.
func New(zones []Zone, rules []Rule) (*Firewall, error) {
	m := definition{zones, rules}
	if err := m.validate().Err(); err != nil {
		return nil, err
	}
	return buildFirewall(m.canonicalCopy()), nil
}

func buildFirewall(m definition) *Firewall {
	fw := &Firewall{def: m}
	for i := range m.Rules {
		fw.spans = append(fw.spans, m.Rules[i].keySpans())
	}

	var prefixes [2][]zonePrefix
	for i := range m.Zones {
		for _, p := range m.Zones[i].Prefixes {
			f := nft.FamilyOf(p.Addr()).Index
			prefixes[f] = append(prefixes[f], zonePrefix{p, i + 1})
		}
	}

	fw.prefixes = [2][]addrSegment{segmentPrefixes(prefixes[0]), segmentPrefixes(prefixes[1])}
	classes := map[string]*pairClass{}
	for from := range len(m.Zones) + 1 {
		row := make([]*pairClass, len(m.Zones)+1)
		for to := range row {
			c := m.classOfPair(from, to)
			if classes[c.signature] == nil {
				classes[c.signature] = c
			}
			row[to] = classes[c.signature]
		}
		fw.pairs = append(fw.pairs, row)
	}

	return fw
}

// Zones returns a copy of the zones.
func (fw *Firewall) Zones() []Zone { return fw.def.canonicalCopy().Zones }

// Rules returns a copy of the rules.
func (fw *Firewall) Rules() []Rule { return fw.def.canonicalCopy().Rules }

// MarshalJSON writes the zones and the rules, as in {"zones": [{"name": …}], "rules": [{"from": …}]}.
func (fw *Firewall) MarshalJSON() ([]byte, error) { return json.Marshal(fw.def) }

// UnmarshalJSON reads what MarshalJSON writes. Decoding is strict: unknown, misspelt and duplicate fields are errors.
// Like New, UnmarshalJSON reports all errors at once.
func (fw *Firewall) UnmarshalJSON(data []byte) error {
	var m definition
	f := &validation.FieldErrors{Object: firewallObject, Faults: manifest.Decode(data, &m)}
	if len(f.Faults) == 0 {
		f = m.validate()
		for i := range f.Faults {
			f.Faults[i].Path = strings.ToLower(f.Faults[i].Path)
		}
	}

	if err := f.Err(); err != nil {
		return err
	}

	*fw = *buildFirewall(m.canonicalCopy())
	return nil
}

func (m *definition) classOfPair(from, to int) *pairClass {
	c := &pairClass{defaultAction: Reject}
	if m.trustLevel(from) < m.trustLevel(to) {
		c.defaultAction = Drop
	}

	var text strings.Builder
	for i := range m.Rules {
		r := &m.Rules[i]
		if r.From != Any && r.From != m.zoneName(from) || r.To != Any && r.To != m.zoneName(to) {
			continue
		}

		switch r.Action {
		case Masquerade:
			c.masquerade = to != 0
		case Accept, Drop, Reject:
			c.rules = append(c.rules, i)
			fmt.Fprintln(&text, r)
		}
	}

	fmt.Fprint(&text, c.defaultAction, c.masquerade)
	c.signature = text.String()
	return c
}

// firstMatchingRule returns the index of the first rule of c that covers key, or none.
func (fw *Firewall) firstMatchingRule(c *pairClass, key uint32) int {
	for _, i := range c.rules {
		for _, s := range fw.spans[i] {
			if s.first <= key && key <= s.last {
				return i
			}
		}
	}
	return none
}

// With returns a copy of the firewall that knows exactly these pods.
func (fw *Firewall) With(pods ...clusterparts.Pod) *Firewall {
	r := newPodIndex()
	for _, p := range pods {
		r.indexPod(p)
	}
	return fw.withPodIndex(r)
}

func (fw *Firewall) withPodIndex(r *podIndex) *Firewall {
	c := *fw
	c.pods = map[netip.Addr]int{}
	for a := range r.owners {
		if zone := r.zoneOfOwner(&fw.def, a); zone > 0 {
			c.pods[a] = zone
		}
	}
	return &c
}

// zoneOfAddr returns the zone of the pod with this address, else that of the longest prefix, else none.
func (fw *Firewall) zoneOfAddr(a netip.Addr) int {
	a = a.Unmap().WithZone("")
	if zone := fw.pods[a]; zone > 0 {
		return zone
	}

	if !a.IsValid() {
		return none
	}

	segments := fw.prefixes[nft.FamilyOf(a).Index]
	i, found := slices.BinarySearchFunc(segments, a, func(p addrSegment, a netip.Addr) int { return p.from.Compare(a) })
	if !found {
		i--
	}
	if i < 0 {
		return none
	}

	return segments[i].zone
}

// zoneOfEnd returns the zone of a source or destination: by its address, else by the interface via.
func (fw *Firewall) zoneOfEnd(a netip.Addr, via string) int {
	if zone := fw.zoneOfAddr(a); zone != none {
		return zone
	}
	return fw.def.zoneOfInterface(via)
}
