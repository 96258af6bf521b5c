package netpolicy

import (
	"encoding/json"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// Ends is a set of sources or destinations: pods, and addresses that belong to no pod.
type Ends struct {
	all *endUniverse
	in  bitset
}

// Pods returns the sorted keys of the pods. If a pod has several addresses of one family, its key stands for the first
// address, and each further address is listed as "key (address)".
func (e Ends) Pods() []string {
	var list []string
	for i := range e.in.All() {
		list = append(list, e.all.ends[i].pods...)
	}
	slices.Sort(list)
	return list
}

// Addresses returns the non-pod addresses as sorted ranges. A range may span addresses of pods, which are not meant.
func (e Ends) Addresses() []Range {
	var list []Range
	for i := range e.in.All() {
		list = append(list, e.all.ends[i].addrs...)
	}

	slices.SortFunc(list, func(a, b Range) int { return a.First.Compare(b.First) })
	joined := list[:0]
	for _, r := range list {
		if n := len(joined); n > 0 && joined[n-1].Last.Next() == r.First {
			joined[n-1].Last = r.Last
		} else {
			joined = append(joined, r)
		}
	}

	return joined
}

// String lists the ends. The text abbreviates a whole namespace as shop/*, and lists the exceptions instead if that is
// shorter.
func (e Ends) String() string {
	if e.all == nil {
		return ""
	}

	rest := Ends{e.all, e.in.Complement(len(e.all.ends))}
	in, out := e.podsPerNamespace(), rest.podsPerNamespace()
	var list []string
	switch here, there := countPodNames(in, out), countPodNames(out, in); {
	case here > 1 && there == 0:
		list = []string{"all pods"}
	case here > there+1:
		list = []string{"all pods but " + strings.Join(rest.podNames(out, in), " and ")}
	default:
		list = e.podNames(in, out)
	}

	here, there := e.addressStrings(), rest.addressStrings()
	switch {
	case len(here) > 1 && len(there) == 0:
		here = []string{"all addresses"}
	case len(here) > len(there)+1:
		here = []string{"all addresses but " + strings.Join(there, " and ")}
	}

	return strings.Join(append(list, here...), ", ")
}

// MarshalJSON writes the ends as [Flows.MarshalJSON] does.
func (e Ends) MarshalJSON() ([]byte, error) {
	return json.Marshal(struct {
		Pods      []string `json:"pods,omitempty"`
		Addresses []string `json:"addresses,omitempty"`
	}{e.Pods(), e.addressStrings()})
}

// podsPerNamespace counts the pods of e, indexed like endUniverse.namespaces.
func (e Ends) podsPerNamespace() []int {
	count := make([]int, len(e.all.namespaces))
	for i := range e.in.All() {
		for _, n := range e.all.namespaceOf[i] {
			count[n]++
		}
	}
	return count
}

// countPodNames returns how many names podNames would list. A namespace without any of the other pods counts as one.
func countPodNames(pods, others []int) (n int) {
	for i, count := range pods {
		if others[i] == 0 {
			count = min(count, 1)
		}
		n += count
	}
	return n
}

func (e Ends) podNames(pods, others []int) (list []string) {
	whole := func(space int) bool { return others[space] == 0 && pods[space] > 1 }
	for i := range e.in.All() {
		for k, space := range e.all.namespaceOf[i] {
			if !whole(space) {
				list = append(list, e.all.ends[i].pods[k])
			}
		}
	}

	for i, space := range e.all.namespaces {
		if whole(i) {
			list = append(list, space+"/*")
		}
	}

	slices.Sort(list)
	return list
}

func (e Ends) addressStrings() (list []string) {
	for _, r := range e.Addresses() {
		list = append(list, r.String())
	}
	return list
}

// Range is the addresses from First to Last.
type Range struct{ First, Last netip.Addr }

// String returns a prefix such as 10.0.0.0/8 if the range is one, and otherwise the form 10.0.0.1-10.0.0.6.
func (r Range) String() string {
	for bits := range r.First.BitLen() + 1 {
		if p := netip.PrefixFrom(r.First, bits); p.Masked() == p && lastAddrOfPrefix(p) == r.Last {
			return p.String()
		}
	}
	return r.First.String() + "-" + r.Last.String()
}

// endUniverse lists all ends of one comparison. Bitsets of ends are indexes into it.
type endUniverse struct {
	ends        []flowEnd
	namespaces  []string
	namespaceOf [][]int // for each pod of each end, an index into namespaces
}

func newEndUniverse(ends []flowEnd) *endUniverse {
	u := &endUniverse{ends: ends, namespaceOf: make([][]int, len(ends))}
	number := map[string]int{}
	for i, end := range ends {
		for _, p := range end.pods {
			space, _, _ := strings.Cut(p, "/")
			n, ok := number[space]
			if !ok {
				n = len(u.namespaces)
				number[space] = n
				u.namespaces = append(u.namespaces, space)
			}
			u.namespaceOf[i] = append(u.namespaceOf[i], n)
		}
	}

	return u
}

// flowEnd is a set of pods, or of non-pod addresses, that no rule can distinguish.
type flowEnd struct {
	pods  []string   // sorted keys; a pod's further addresses in one family appear as "key (address)"
	addrs []Range    // sorted
	views [2]endView // in the old and the new snapshot
}

// endView describes a flowEnd in one snapshot.
type endView struct {
	idents  [len(nft.IPFamilies)]*identity // by family; nil without an address of that family
	classes [numDirections][numTiers]contentID
}

// partitionEnds groups the pods and addresses that are indistinguishable in both snapshots. Pods come first.
func partitionEnds(states ...*snapshot) []flowEnd {
	pods := map[string][2]endView{}
	for i, s := range states {
		if s == nil {
			continue
		}

		for _, p := range s.pods.All() {
			for f := range nft.IPFamilies {
				for _, a := range p.claimed {
					at, ident := s.lookupAddress(a)
					if nft.FamilyOf(a) != nft.IPFamilies[f] || at == nil || at.key != p.key {
						continue
					}

					name := p.key
					if pods[name][i].idents[f] != nil {
						name += " (" + a.String() + ")"
					}

					seen := pods[name]
					seen[i].idents[f] = ident
					seen[i].classes = p.classes
					pods[name] = seen
				}
			}
		}
	}

	alike := map[[2]endView]*flowEnd{}
	for name, seen := range pods {
		if alike[seen] == nil {
			alike[seen] = &flowEnd{views: seen}
		}
		alike[seen].pods = append(alike[seen].pods, name)
	}

	var ends []flowEnd
	for _, e := range alike {
		slices.Sort(e.pods)
		ends = append(ends, *e)
	}

	slices.SortFunc(ends, func(a, b flowEnd) int { return strings.Compare(a.pods[0], b.pods[0]) })
	return append(ends, partitionAddresses(states)...)
}

// partitionAddresses splits the non-pod address space wherever the identity changes in either snapshot.
func partitionAddresses(states []*snapshot) (ends []flowEnd) {
	at := map[[2]*identity]int{}
	for f, first := range [...]netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		edges := []netip.Addr{first}
		for _, s := range states {
			if s == nil {
				continue
			}

			for _, x := range s.blocks.familySpans(f) {
				edges = append(edges, x.from)
			}

			for a, x := range s.addrs.All() {
				if a := netip.Addr(a); x.pod == nil && nft.FamilyOf(a) == nft.IPFamilies[f] {
					edges = append(edges, a)
					if next := a.Next(); next.IsValid() {
						edges = append(edges, next)
					}
				}
			}
		}

		slices.SortFunc(edges, netip.Addr.Compare)
		edges = slices.Compact(edges)
		for i, from := range edges {
			var known [2]*identity
			for n, s := range states {
				if s != nil {
					known[n] = s.blocks.identityOf(from)
					if pod, ident := s.lookupAddress(from); pod == nil {
						known[n] = ident
					}
				}
			}

			n, ok := at[known]
			if !ok {
				n = len(ends)
				at[known] = n
				ends = append(ends, flowEnd{})
			}

			e := &ends[n]
			for i, x := range known {
				e.views[i].idents[f] = x
			}

			to := lastAddrOfPrefix(netip.PrefixFrom(from, 0))
			if i+1 < len(edges) {
				to = edges[i+1].Prev()
			}

			if k := len(e.addrs) - 1; k >= 0 && e.addrs[k].Last.Next() == from {
				e.addrs[k].Last = to
			} else {
				e.addrs = append(e.addrs, Range{from, to})
			}
		}
	}

	return ends
}
