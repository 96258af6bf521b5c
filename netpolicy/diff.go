package netpolicy

import (
	"cmp"
	"encoding/json"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
)

// Flows is a set of flows: from each of From to each of To, on each of Ports. If a pod is on both sides, its flows to
// itself are not implied.
type Flows struct {
	From, To Ends
	// Ports are port ranges; an entry without numbers covers its whole protocol. The protocol "other" stands for all
	// protocols except TCP, UDP and SCTP, such as ICMP. Port 0 is ignored.
	Ports []Port
	// Family is 4 or 6 if the set covers only IPv4 or only IPv6 although both sides have both. Otherwise Family is 0.
	Family int
}

// Diff returns the flows that now allows but old does not, and the reverse, as disjoint sets. Nil allows no flows, so
// Diff(nil, p) is everything that p allows.
//
// old and now may have different pods. A pod is identified by its key (by address, a deleted pod would seem open to
// everyone), and has no flows on a side where it is missing or has no address. Diff omits flows between two non-pod
// addresses, from a pod to itself, and from a node to its own pods. Diff does not compare the limits of rules.
//
// Pods that the policies cannot distinguish count as one. The cost is quadratic in the number of distinct pods, at one
// bit per pair.
func Diff(old, now *Policies) (opened, closed []Flows) {
	_, opened, closed = diffSnapshots(snapshotOf(old), snapshotOf(now))
	return opened, closed
}

const otherProtocols clusterparts.Protocol = "other"

func portOfRange(r portRange) Port {
	p := Port{Protocol: cmp.Or(r.proto, otherProtocols)}
	if r.proto != "" && (r.lo > 1 || r.hi < 65535) {
		p.Port = r.lo
		if r.lo != r.hi {
			p.EndPort = r.hi
		}
	}
	return p
}

func (f Flows) String() string {
	return f.From.String() + " > " + f.To.String() + ": " + f.describePorts()
}

// describePorts formats the ports and the address family.
func (f Flows) describePorts() string {
	text := "every port"
	if len(f.Ports) != 4 || slices.ContainsFunc(f.Ports, func(p Port) bool { return p.Port != 0 }) {
		text = strings.Join(f.portStrings(), ", ")
	}
	if f.Family != 0 {
		text += " (IPv" + strconv.Itoa(f.Family) + ")"
	}
	return text
}

func (f Flows) portStrings() []string {
	list := make([]string, len(f.Ports))
	for i, p := range f.Ports {
		list[i] = p.String()
	}
	return list
}

// MarshalJSON writes pods by their keys, and addresses and ports as their String does.
func (f Flows) MarshalJSON() ([]byte, error) {
	return json.Marshal(struct {
		From   Ends     `json:"from"`
		To     Ends     `json:"to"`
		Ports  []string `json:"ports"`
		Family int      `json:"family,omitempty"`
	}{f.From, f.To, f.portStrings(), f.Family})
}

// diffSnapshots implements Diff; either snapshot may be nil. For each destination it compares a few bitsets of sources.
func diffSnapshots(old, now *snapshot) (all *endUniverse, opened, closed []Flows) {
	ends := partitionEnds(old, now)
	all = newEndUniverse(ends)

	on := newPortSetCache()
	var more, less [len(nft.IPFamilies)]flowCollector
	for f := range nft.IPFamilies {
		more[f], less[f] = newFlowCollector(ends), newFlowCollector(ends)
		var was, is *reachability
		if old != nil {
			was = newReachability(on, ends, 0, f).evaluateAllEnds(old, ends, 0)
		}
		if now != nil {
			is = newReachability(on, ends, 1, f).evaluateAllEnds(now, ends, 1)
		}

		for to := range ends {
			a, b := was.sourcesOf(to), is.sourcesOf(to)
			more[f].addDestination(to, subtractReach(on, b, a))
			less[f].addDestination(to, subtractReach(on, a, b))
		}
	}

	return all, mergeFamilies(on, more, all, 1), mergeFamilies(on, less, all, 0)
}

// subtractReach returns the (end, port) pairs that are in a but not in b.
func subtractReach(t *portSetCache, a, b reachList) (list reachList) {
	for _, x := range a {
		rest := slices.Clone(x.ends)
		for _, y := range b {
			if both := x.ends.Intersection(y.ends); both != nil {
				list.addEnds(t.Difference(x.ports, y.ports), both)
				rest.RemoveAll(both)
			}
		}

		if !rest.Empty() {
			list.addEnds(x.ports, rest)
		}
	}

	return list
}

// flowCollector accumulates the flows of one family. It merges destinations that the same sources reach on the same
// ports.
type flowCollector struct {
	ends  []flowEnd
	pods  bitset // which of them are pods
	list  []flowBlock
	index map[string]int // by ports and sources
}

// flowBlock is the product of sources, destinations and ports.
type flowBlock struct {
	ports    portSetID
	from, to bitset
}

func newFlowCollector(ends []flowEnd) flowCollector {
	g := flowCollector{ends: ends, pods: newBitset(len(ends)), index: map[string]int{}}
	for i := range ends {
		if ends[i].pods != nil {
			g.pods.Set(i)
		}
	}
	return g
}

func (g *flowCollector) addDestination(to int, sources reachList) {
	for _, p := range sources {
		from := p.ends
		if !g.pods.Has(to) {
			from = from.Intersection(g.pods)
		}
		if from == nil || len(g.ends[to].pods) == 1 && from.HasOnly(to) {
			continue
		}

		k := from.mapKey(p.ports)
		i, ok := g.index[k]
		if !ok {
			i = len(g.list)
			g.index[k] = i
			g.list = append(g.list, flowBlock{p.ports, from, newBitset(len(g.ends))})
		}

		g.list[i].to.Set(to)
	}
}

// mergeFamilies builds the result, and merges blocks that IPv4 and IPv6 share. The index i selects the view of the
// ends.
func mergeFamilies(t *portSetCache, by [len(nft.IPFamilies)]flowCollector, all *endUniverse, i int) (list []Flows) {
	ends := all.ends
	var has [len(nft.IPFamilies)]bitset
	for f := range nft.IPFamilies {
		has[f] = newBitset(len(ends))
		for n := range ends {
			if ends[n].views[i].idents[f] != nil {
				has[f].Set(n)
			}
		}
	}

	// Two blocks can be merged if their dual-stack sources and destinations are equal: the union then adds no flow.
	key := func(b *flowBlock, other int) (string, bool) {
		from, to := b.from.Intersection(has[other]), b.to.Intersection(has[other])
		return from.mapKey(b.ports) + to.mapKey(0), from != nil && to != nil
	}

	four := map[string]int{}
	for f, g := range by {
		for n := range g.list {
			b := &g.list[n]
			k, both := key(b, 1-f)
			if at, ok := four[k]; ok && both && f == 1 {
				delete(four, k)
				list[at].Family = 0
				list[at].From.in.AddAll(b.from)
				list[at].To.in.AddAll(b.to)
				continue
			}

			x := Flows{From: Ends{all, b.from}, To: Ends{all, b.to}, Ports: portsOfSet(t, b.ports)}
			if both {
				x.Family = 4 + 2*f
				if f == 0 {
					four[k] = len(list)
				}
			}

			list = append(list, x)
		}
	}

	return list
}

// portsOfSet lists a port set. Protocols that rules cannot name are all in a set or all absent, so protocol 0 stands
// for them.
func portsOfSet(t *portSetCache, n portSetID) (list []Port) {
	for _, p := range [...]clusterparts.Protocol{clusterparts.TCP, clusterparts.UDP, clusterparts.SCTP, ""} {
		base := uint32(protocolNumbers[p]) << 16
		for _, s := range t.Intervals(n) {
			if lo, hi := max(s.lo, base), min(s.hi, base|0xffff); lo <= hi {
				list = append(list, portOfRange(portRange{p, uint16(lo), uint16(hi)}))
			}
		}
	}
	return list
}
