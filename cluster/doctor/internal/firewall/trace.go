// Package firewall reads the rules of iptables and nftables, and says what they do to the first packet of a connection.
//
// A rule that the package does not understand may or may not match. The package follows both ways, and has a doubt only
// if they end differently.
package firewall

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Hook is where a packet meets the rules.
type Hook string

// The hooks that filter.
const (
	Input   Hook = "input"
	Forward Hook = "forward"
	Output  Hook = "output"
)

// Packet is the first packet of a connection, or an answer over UDP. It has no mark, and stays below all rate limits.
type Packet struct {
	Hook                Hook
	In, Out             string // the names of the interfaces
	Source, Destination netip.Addr
	Protocol            string // "tcp" or "udp"
	Port                uint16
	Translated          bool // DNAT has chosen the destination
	IsAnswer            bool
}

func (p *Packet) connectionState() string {
	if p.IsAnswer {
		return "established"
	}
	return "new"
}

// sourcePort is among the ports that Linux gives to clients.
const sourcePort = 45678

// Table is a table of iptables or nftables.
type Table struct {
	Program string // that changes the table: "nft", "iptables", "ip6tables-legacy"
	Family  string // "ip", "ip6" or "inet"
	Name    string

	chains map[string][]rule
	bases  []baseChain
}

type baseChain struct {
	name   string
	hook   Hook
	policy outcomes
}

// HasChain reports whether the table has a chain of that name.
func (t *Table) HasChain(name string) bool {
	_, found := t.chains[name]
	return found
}

type truth int

const (
	no truth = iota
	maybe
	yes
)

func truthOf(holds bool) truth {
	if holds {
		return yes
	}
	return no
}

func (t truth) negated() truth { return yes - t }

type condition func(*Packet) truth

func always(t truth) condition { return func(*Packet) truth { return t } }

// outcomes is a set of what may become of a packet.
type outcomes int

const (
	accepts outcomes = 1 << iota
	drops
	returns
	continues
)

type rule struct {
	number     int // within its chain, from 1
	conditions []condition
	verdict    outcomes // unless the rule has a target
	target     string
	isGoto     bool
}

func (r *rule) matches(p *Packet) truth {
	result := yes
	for _, holds := range r.conditions {
		result = min(result, holds(p))
	}
	return result
}

// Drop is a base chain that drops a packet, or may do so. Whatever other chains accept, the packet is then lost.
type Drop struct {
	Table   *Table
	Base    string   // the base chain
	By      string   // the chain whose rule drops the packet; "" for the policy
	Visited []string // the chains that the packet may pass, in their order
	Doubt   string   // a rule that decides and is not understood; "" if the drop is certain
}

// Trace returns the drops that a packet meets.
func Trace(tables []*Table, p Packet) (found []Drop) {
	for _, t := range tables {
		if t.Family != "inet" && (t.Family == "ip") != p.Destination.Is4() {
			continue
		}

		for _, base := range t.bases {
			if base.hook != p.Hook {
				continue
			}

			w := walk{packet: &p, drop: Drop{Table: t, Base: base.name}, results: map[string]outcomes{}}
			result := replaceOutcome(w.runChain(base.name), returns, base.policy)
			if result == drops {
				w.drop.Doubt = ""
			}
			if result&drops != 0 {
				found = append(found, w.drop)
			}
		}
	}

	return found
}

func replaceOutcome(all, old, replacement outcomes) outcomes {
	if all&old == 0 {
		return all
	}
	return all&^old | replacement
}

type walk struct {
	packet  *Packet
	drop    Drop
	results map[string]outcomes // a chain always does the same, however the packet gets there
}

func (w *walk) runChain(name string) (result outcomes) {
	if known, isKnown := w.results[name]; isKnown {
		return known
	}

	w.results[name] = returns // the kernel refuses loops, but this is only a text
	defer func() { w.results[name] = result }()
	w.drop.Visited = append(w.drop.Visited, name)

	for _, r := range w.drop.Table.chains[name] {
		match := r.matches(w.packet)
		if match == no {
			continue
		}

		verdict := w.runRule(&r)
		if verdict == drops && w.drop.By == "" {
			w.drop.By = name
		}

		isDoubtful := match == maybe && verdict != continues || r.verdict == accepts|drops
		if isDoubtful && w.drop.Doubt == "" {
			w.drop.Doubt = fmt.Sprintf("rule %d of the chain %s", r.number, name)
		}

		result |= verdict &^ continues
		if match == yes && verdict&continues == 0 {
			return result
		}
	}

	return result | returns
}

func (w *walk) runRule(r *rule) outcomes {
	switch {
	case r.target == "":
		return r.verdict
	case r.isGoto:
		return w.runChain(r.target)
	}

	return replaceOutcome(w.runChain(r.target), returns, continues)
}

// matchesInterface takes a pattern that may end in a wildcard.
func matchesInterface(name, pattern, wildcard string) bool {
	if prefix, isPrefix := strings.CutSuffix(pattern, wildcard); isPrefix {
		return strings.HasPrefix(name, prefix)
	}
	return name == pattern
}

var tcpFlagNames = []string{"fin", "syn", "rst", "psh", "ack", "urg", "ecn", "cwr"}

// synFlag is all that a first packet has.
const synFlag = 1 << 1

func tcpFlagBit(name string) int {
	name = strings.ToLower(name)
	switch {
	case name == "all":
		return 1<<len(tcpFlagNames) - 1
	case slices.Contains(tcpFlagNames, name):
		return 1 << slices.Index(tcpFlagNames, name)
	}
	return 0
}

// addressType is what the routing table says of one of the packet's addresses.
func (p *Packet) addressType(ofDestination bool) string {
	if ofDestination && p.Hook == Input || !ofDestination && p.Hook == Output {
		return "local"
	}
	return "unicast"
}
