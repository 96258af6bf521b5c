package netpolicy

import (
	"slices"
)

// reachEntry is a set of ends that share a set of allowed ports.
type reachEntry struct {
	ports portSetID
	ends  bitset
}

// reachList gives the allowed ports of every end. Its entries have distinct port sets; an end in no entry has no port.
type reachList []reachEntry

// endsWithPorts returns the ends of the entry for p, which it adds if necessary.
func (list *reachList) endsWithPorts(p portSetID, words int) bitset {
	for i := range *list {
		if (*list)[i].ports == p {
			return (*list)[i].ends
		}
	}
	*list = append(*list, reachEntry{p, make(bitset, words)})
	return (*list)[len(*list)-1].ends
}

func (list *reachList) addEnds(p portSetID, ends bitset) {
	if p != noPorts {
		list.endsWithPorts(p, len(ends)).AddAll(ends)
	}
}

// tierPolicies holds the policies that apply to a pod in one direction.
type tierPolicies struct {
	byTier [numTiers][]*compiledPolicy
	ports  []namedPort // of the pod; only ingress rules use them
}

func (s *snapshot) policiesOfClasses(classes [numTiers]contentID) (x tierPolicies) {
	for t, n := range classes {
		if c, ok := s.classes.Get(n); ok {
			x.byTier[t] = c.v.policies
			x.ports = append(x.ports, c.v.ports...)
		}
	}
	return x
}

// reachability computes which ends reach which, for one snapshot and one address family.
type reachability struct {
	portSets   *portSetCache
	present    bitset // ends with an address of this family
	idents     []*identity
	groups     map[contentID][]int32      // ends in a group
	byPortName map[string][]namedPortEnds // ends with a named port
	in         []reachList                // for each end, the sources that its ingress allows
	out        []egressGroup              // a partition of the ends

	verdicts   []portVerdict // scratch space of evaluatePolicies, by end
	singledOut []int32       // the ends whose entry in verdicts is in use

	// The cache of sourcesOf, for a block of 64 destinations.
	block  int
	common reachList      // sources whose egress allows the whole block
	mixed  []*egressGroup // sources whose egress allows a part of it
}

type namedPortEnds struct {
	port namedPort
	ends []int32
}

// egressGroup is the ends with the same egress classes, and the destinations that those allow.
type egressGroup struct {
	ends  bitset // without leading and trailing zero words
	first int    // the number of leading words removed
	to    reachList
}

// newReachability indexes the ends by their view i.
func newReachability(ports *portSetCache, ends []flowEnd, i, family int) *reachability {
	r := &reachability{
		portSets:   ports,
		present:    newBitset(len(ends)),
		idents:     make([]*identity, len(ends)),
		groups:     map[contentID][]int32{},
		byPortName: map[string][]namedPortEnds{},
		in:         make([]reachList, len(ends)),
		verdicts:   make([]portVerdict, len(ends)),
		block:      -1,
	}

	for n := range ends {
		x := ends[n].views[i].idents[family]
		if x == nil {
			continue
		}

		r.present.Set(n)
		r.idents[n] = x
		for _, g := range x.groups {
			r.groups[g] = append(r.groups[g], int32(n))
		}

		for _, p := range x.ports {
			r.indexNamedPort(p, int32(n))
		}
	}

	return r
}

// evaluateAllEnds evaluates each distinct combination of classes once. It must precede sourcesOf.
func (r *reachability) evaluateAllEnds(s *snapshot, ends []flowEnd, i int) *reachability {
	in, out := map[[numTiers]contentID]reachList{}, map[[numTiers]contentID]int{}
	for n := range r.present.All() {
		classes := ends[n].views[i].classes
		from, ok := in[classes[dirIngress]]
		if !ok {
			from = r.evaluatePolicies(dirIngress, s.policiesOfClasses(classes[dirIngress]))
			in[classes[dirIngress]] = from
		}

		r.in[n] = from
		k, ok := out[classes[dirEgress]]
		if !ok {
			k = len(r.out)
			out[classes[dirEgress]] = k
			r.out = append(r.out, egressGroup{
				newBitset(len(ends)),
				0,
				r.evaluatePolicies(dirEgress, s.policiesOfClasses(classes[dirEgress])),
			})
		}

		r.out[k].ends.Set(n)
	}

	for i := range r.out {
		x := &r.out[i]
		for x.ends[0] == 0 {
			x.ends, x.first = x.ends[1:], x.first+1
		}
		for x.ends[len(x.ends)-1] == 0 {
			x.ends = x.ends[:len(x.ends)-1]
		}
		x.ends = slices.Clone(x.ends)
	}

	return r
}

func (r *reachability) indexNamedPort(p namedPort, n int32) {
	list := r.byPortName[p.name]
	for i := range list {
		if list[i].port == p {
			list[i].ends = append(list[i].ends, n)
			return
		}
	}
	r.byPortName[p.name] = append(list, namedPortEnds{p, []int32{n}})
}

// portVerdict is the result of the rules so far for one end.
type portVerdict struct {
	undecided portSetID // no rule of this tier has matched yet
	accepted  portSetID
	passed    portSetID // left to the next tier
	own       bool      // a rule has singled out this end
}

// evaluatePolicies returns the ports on which x allows flows from or to each present end.
//
// It visits each rule once. All ends share one verdict until a rule singles them out.
func (r *reachability) evaluatePolicies(d directionIndex, x tierPolicies) (list reachList) {
	rest := portVerdict{undecided: allPorts}
	all := func(change func(v *portVerdict)) {
		change(&rest)
		for _, n := range r.singledOut {
			change(&r.verdicts[n])
		}
	}

	for t, policies := range x.byTier {
		if len(policies) == 0 || tierIndex(t) == baselineTier && len(x.byTier[standardTier]) > 0 {
			continue
		}

		for _, p := range policies {
			for i := range p.rules[d] {
				r.applyRule(d, &p.rules[d][i], x.ports, &rest, all)
			}
		}

		all(func(v *portVerdict) {
			if tierIndex(t) == standardTier {
				v.undecided = noPorts
			}
			v.undecided, v.passed = r.portSets.Union(v.undecided, v.passed), noPorts
		})
	}

	all(func(v *portVerdict) { v.accepted = r.portSets.Union(v.accepted, v.undecided) })
	others := slices.Clone(r.present)
	for _, n := range r.singledOut {
		others.Clear(int(n))
		if on := r.verdicts[n].accepted; on != noPorts {
			list.endsWithPorts(on, len(others)).Set(int(n))
		}
		r.verdicts[n] = portVerdict{}
	}

	r.singledOut = r.singledOut[:0]
	list.addEnds(rest.accepted, others)
	return list
}

// applyRule updates the verdicts of all ends that x matches.
func (r *reachability) applyRule(
	d directionIndex, x *compiledRule, own []namedPort, rest *portVerdict, all func(func(*portVerdict)),
) {
	if d == dirEgress {
		own = nil // named ports are those of the other end
	}

	on := r.portSets.Intern(x.portIntervals(own))
	if x.anyPeer {
		all(func(v *portVerdict) { applyAction(r.portSets, v, x.action, on) })
	}

	for _, g := range x.groupIDs {
		r.applyToEnds(r.groups[g], rest, x.action, on)
	}

	if d == dirIngress {
		return
	}

	for _, name := range x.portNames {
		for _, h := range r.byPortName[name.name] {
			if !name.refersTo(h.port) {
				continue
			}

			have := h.ends
			if !x.anyPeer {
				have = slices.DeleteFunc(slices.Clone(have), func(n int32) bool {
					return !x.selectsIdentity(r.idents[n])
				})
			}

			r.applyToEnds(have, rest, x.action, r.portSets.Intern(x.portIntervals([]namedPort{h.port})))
		}
	}
}

// applyToEnds singles out these ends and applies an action to their verdicts.
func (r *reachability) applyToEnds(ends []int32, rest *portVerdict, a Action, on portSetID) {
	var was, is portVerdict // the previous transition; most are the same
	for _, n := range ends {
		v := &r.verdicts[n]
		if !v.own {
			*v = *rest
			v.own = true
			r.singledOut = append(r.singledOut, n)
		}

		if *v != was {
			was = *v
			applyAction(r.portSets, v, a, on)
			is = *v
		}

		*v = is
	}
}

func applyAction(t *portSetCache, v *portVerdict, a Action, on portSetID) {
	fit := t.Intersection(v.undecided, on)
	if fit == noPorts {
		return
	}

	v.undecided = t.Difference(v.undecided, fit)
	switch a {
	case Accept:
		v.accepted = t.Union(v.accepted, fit)
	case Pass:
		v.passed = t.Union(v.passed, fit)
	}
}

// sourcesOf returns the sources and ports that both their egress and the ingress of to allow. It is fastest for
// consecutive ends.
func (r *reachability) sourcesOf(to int) (list reachList) {
	if r == nil || !r.present.Has(to) {
		return nil
	}
	if r.block != to/64 {
		r.loadBlock(to / 64)
	}

	var out reachList
	for _, p := range r.common {
		out = append(out, reachEntry{p.ports, slices.Clone(p.ends)})
	}

	for _, x := range r.mixed {
		for _, p := range x.to {
			if p.ends.Has(to) {
				out.endsWithPorts(p.ports, len(r.present))[x.first:].AddAll(x.ends)
				break
			}
		}
	}

	for _, i := range r.in[to] {
		for _, e := range out {
			if on := r.portSets.Intersection(i.ports, e.ports); on != noPorts {
				if both := i.ends.Intersection(e.ends); both != nil {
					list.addEnds(on, both)
				}
			}
		}
	}

	return list
}

func (r *reachability) loadBlock(block int) {
	r.block, r.common, r.mixed = block, nil, nil
	want := r.present[block]
	for i := range r.out {
		x := &r.out[i]
		k := slices.IndexFunc(x.to, func(p reachEntry) bool { return p.ends[block]&want == want })
		if k >= 0 {
			r.common.endsWithPorts(x.to[k].ports, len(r.present))[x.first:].AddAll(x.ends)
		} else if slices.ContainsFunc(x.to, func(p reachEntry) bool { return p.ends[block] != 0 }) {
			r.mixed = append(r.mixed, x)
		}
	}
}

func (list reachList) sameReach(other reachList) bool {
	return len(list) == len(other) && !slices.ContainsFunc(list, func(p reachEntry) bool {
		return !slices.ContainsFunc(other, func(q reachEntry) bool {
			return p.ports == q.ports && slices.Equal(p.ends, q.ends)
		})
	})
}
