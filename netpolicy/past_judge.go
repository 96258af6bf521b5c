package netpolicy

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// flowJudge decides established flows by one version of the policies, and by the past of their addresses.
type flowJudge struct {
	policies   *Policies // not their snapshot, which importers would compile; see opaque.go
	target     rules.Target
	past       *addressPast
	nameGroups map[fact]contentID // nil until it is needed
}

// endsOf returns the addresses whose policies decide each direction of f. Like its first packet, a flow is judged by
// its original source and its destination after DNAT, which is the source of the replies.
func endsOf(f *conntrack.Flow) (ends [numDirections]netip.Addr) {
	ends[dirEgress], ends[dirIngress] = canonicalAddr(f.Orig.Src.Addr()), canonicalAddr(f.Reply.Src.Addr())
	return ends
}

// guardedEnds reports, by direction, whether the table enforces the policies of that end.
func (j *flowJudge) guardedEnds(f *conntrack.Flow) (isGuarded [numDirections]bool) {
	for d, a := range endsOf(f) {
		isGuarded[d] = snapshotOf(j.policies).isGuardedAt(&j.target, a)
	}
	return isGuarded
}

// isGuardedAt reports whether t enforces the policies of the pod at a.
func (s *snapshot) isGuardedAt(t *rules.Target, a netip.Addr) bool {
	x, ok := s.addrs.Get(ipKey(a))
	return ok && x.pod != nil && t.Guards(&x.pod.pod)
}

// isKnown reports whether a pod or node has the address.
func (s *snapshot) isKnown(a netip.Addr) bool {
	x, ok := s.addrs.Get(ipKey(a))
	return ok && x.pod != nil || s.nodesByAddr.Has(ipKey(a))
}

// deniedDirections reports in which directions the table would deny f if it were new.
func (j *flowJudge) deniedDirections(f *conntrack.Flow) (isDenied [numDirections]bool) {
	ends, isGuarded := endsOf(f), j.guardedEnds(f)
	src, dst := ends[dirEgress], ends[dirIngress]
	fromHere, toHere := isGuarded[dirEgress], isGuarded[dirIngress]

	// The rules accept these flows without the policies.
	staysInside := j.target.InsidePods() && src != dst && (fromHere || src.IsLoopback()) && (toHere || dst.IsLoopback())
	if !fromHere && !toHere || staysInside || f.Status&conntrack.Expected != 0 {
		return isDenied
	}

	isService := f.Orig.Dst != f.Reply.Src
	state := snapshotOf(j.policies)
	egress, ingress := state.evaluateFlow(src, dst, protocolOfNumber(f.Orig.Proto), f.Reply.Src.Port(), isService)
	isDenied[dirEgress], isDenied[dirIngress] = fromHere && !egress.Allows(), toHere && !ingress.Allows()
	return isDenied
}

// forbids reports whether the policies of a guarded end deny f, also for what its peer was.
func (j *flowJudge) forbids(f *conntrack.Flow, trustsGuesses bool) bool {
	for d, isDenied := range j.deniedDirections(f) {
		if isDenied && !j.allowsFormerPeer(f, directionIndex(d), trustsGuesses) {
			return true
		}
	}
	return false
}

func (j *flowJudge) allowsFormerPeer(f *conntrack.Flow, d directionIndex, trustsGuesses bool) bool {
	peer := endsOf(f)[1-d]
	isKnown := snapshotOf(j.policies).isKnown(peer)

	var groups []contentID
	for _, x := range j.past.factsOf(peer) {
		switch {
		case x&factGuessed != 0 && !trustsGuesses:
		case x&factOfName != 0:
			if j.nameGroups == nil {
				j.nameGroups = snapshotOf(j.policies).groupsByNameFact()
			}
			if n := j.nameGroups[x&^factGuessed]; n != 0 {
				groups = append(groups, n)
			}
		case x.isOfOwner() && !isKnown:
			groups = append(groups, contentID(uint32(x)))
		}
	}

	return len(groups) > 0 && j.allowsMemberOf(groups, f, d)
}

// allowsMemberOf reports whether direction d of f would be allowed if its peer had these groups and ports too.
func (j *flowJudge) allowsMemberOf(groups []contentID, f *conntrack.Flow, d directionIndex) bool {
	ends, proto, port := endsOf(f), protocolOfNumber(f.Orig.Proto), f.Reply.Src.Port()
	state := snapshotOf(j.policies)
	own, _ := state.lookupAddress(ends[d])
	_, peer := state.lookupAddress(ends[1-d])

	member := &identity{groups: slices.Concat(peer.groups, groups)}
	slices.Sort(member.groups)

	server, _ := state.lookupAddress(ends[dirIngress])
	if server == nil {
		server = &podInfo{}
		for key := range state.egressPortNames.All() {
			_, name, _ := strings.Cut(string(key), " ")
			if q := (namedPort{proto, name, port}); slices.Contains(groups, q.groupID()) {
				server.ports = append(server.ports, q)
			}
		}
	}

	return state.evaluateDirection(own, d, member, proto, port, server, false).Allows()
}

// guessPast gives the benefit of the doubt to a flow that is older than the facts: its peer gets each name that would
// allow it. Nobody has recorded the answers from before the first rules.
func (j *flowJudge) guessPast(f *conntrack.Flow) {
	state := snapshotOf(j.policies)
	for i, isDenied := range j.deniedDirections(f) {
		d, ends := directionIndex(i), endsOf(f)
		if !isDenied || j.allowsFormerPeer(f, d, true) {
			continue
		}

		// compat: v0.8.0. It may have allowed the flow for a pod that has gone, or for a name of a pod or node.
		hadPolicies := slices.Contains(j.past.factsOf(ends[d]), factUnjudged+fact(d))
		peer := ends[1-d]
		isKnown := state.isKnown(peer)

		for _, g := range state.groupsSelectedBy(ends[d], d) {
			isName := g.domain != "" && (hadPolicies || !isKnown)
			isPod := g.pods != nil && hadPolicies && !isKnown
			switch {
			case !isName && !isPod || !j.allowsMemberOf([]contentID{g.id}, f, d):
			case isName:
				addPastName(j.past, domainAddr{g.domain, peer}, factGuessed, state)
			default:
				j.past.update(peer, nil, factGuessed|fact(g.id))
			}
		}
	}
}

// groupsSelectedBy returns the groups in the policies of the pod at a.
func (s *snapshot) groupsSelectedBy(a netip.Addr, d directionIndex) (groups []*peerGroup) {
	pod, _ := s.lookupAddress(a)
	for _, n := range pod.classes[d] {
		if c, ok := s.classes.Get(n); ok {
			for _, p := range c.v.policies {
				groups = append(groups, p.groups...)
			}
		}
	}
	return groups
}
