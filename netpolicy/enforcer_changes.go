package netpolicy

import (
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/conntrack"
)

// addrRole stands for the flows of which an address is the client (dirEgress) or the server (dirIngress).
type addrRole struct {
	addr      netip.Addr
	direction directionIndex
}

// flowWork says which established flows some commits may have affected.
type flowWork struct {
	all        bool                // any flow may have become forbidden
	ends       map[addrRole]bool   // the flows of these may have
	isUrgent   bool                // more than a pod's arrival is the cause, so the caller waits
	inherited  map[netip.Addr]bool // their flows are those of a former pod
	changed    map[netip.Addr]bool // their cut flows may be allowed again
	needsPrune bool
}

func (w *flowWork) merge(other flowWork) {
	w.all, w.isUrgent, w.needsPrune = w.all || other.all, w.isUrgent || other.isUrgent, w.needsPrune || other.needsPrune
	w.ends, w.inherited = union(w.ends, other.ends), union(w.inherited, other.inherited)
	w.changed = union(w.changed, other.changed)
}

// union may modify and return either set.
func union[K comparable](a, b map[K]bool) map[K]bool {
	if len(a) == 0 {
		return b
	}
	maps.Copy(a, b)
	return a
}

func (w *flowWork) needsListing() bool { return w.all || len(w.ends)+len(w.inherited) > 0 }

func (w *flowWork) covers(f *conntrack.Flow) bool {
	ends := endsOf(f)
	return w.all || w.ends[addrRole{ends[dirEgress], dirEgress}] || w.ends[addrRole{ends[dirIngress], dirIngress}]
}

func hasEndIn(addrs map[netip.Addr]bool, f *conntrack.Flow) bool {
	ends := endsOf(f)
	return addrs[ends[dirEgress]] || addrs[ends[dirIngress]]
}

// noteChange records what p takes from addresses, and which flows it may affect, in time proportional to the change.
// The caller holds the table's lock, and has advanced the elements and the local pods to p.
func (e *Enforcer) noteChange(p *Policies) {
	owners, index := e.local.owners, elementsOf(e)
	w := flowWork{ends: map[addrRole]bool{}, changed: map[netip.Addr]bool{}}
	w.needsPrune = len(owners.last) >= owners.pruneAt+index.coverage.countAddrs()
	if !e.cfg.DryRun {
		w.inherited = maps.Clone(owners.inherited)
	}
	clear(owners.inherited)

	if e.noted == nil {
		w.all, w.isUrgent = true, true
	} else {
		old, now := snapshotOf(e.noted), snapshotOf(p)
		noteClasses(e, &w, index.classesWithNewPolicies(old), now)
		noteNames(e, old, now)
		old.addrs.Diff(&now.addrs, func(a ipKey, _ *addressInfo, _ bool, _ *addressInfo, _ bool) {
			noteAddress(e, &w, netip.Addr(a), old, now)
		})
		old.nodes.Diff(&now.nodes, func(_ stringKey, _ nodeInfo, _ bool, n nodeInfo, _ bool) {
			for _, a := range n.Addrs { // a node reaches its pods, also without a group
				w.changed[a] = true
			}
		})
	}

	if e.cfg.KeepEstablished {
		w = flowWork{inherited: w.inherited, needsPrune: w.needsPrune}
	}

	e.noted = p
	e.unapplied.merge(w)
}

// maxAddrsToSearch limits the search for the pods of a class. Beyond it, all flows are listed.
const maxAddrsToSearch = 4096

// noteClasses adds the flows of the guarded pods that have these classes.
func noteClasses(e *Enforcer, w *flowWork, classes map[contentID]bool, now *snapshot) {
	if len(classes) == 0 {
		return
	}

	w.isUrgent = true
	addrs, t := e.local.owners.last, &elementsOf(e).target // it has each guarded address of a node
	if t.InsidePods() || len(addrs) > maxAddrsToSearch {
		w.all = true
		return
	}

	isAffected := func(n contentID) bool { return classes[n] }
	for a := range addrs {
		pod, _ := now.lookupAddress(a)
		for d := range numDirections {
			if now.isGuardedAt(t, a) && slices.ContainsFunc(pod.classes[d][:], isAffected) {
				w.ends[addrRole{a, d}] = true
			}
		}
	}
}

// classesWithNewPolicies returns the classes in use with a policy that old lacks, or has in another version.
func (t *elementIndex) classesWithNewPolicies(old *snapshot) map[contentID]bool {
	found := map[contentID]bool{}
	isNew := func(p *compiledPolicy) bool {
		return !p.hasSameSource(old.policyByKey(strings.TrimSuffix(p.key, "\x00"))) // see compileForUndecided
	}
	old.classes.Diff(&t.state.classes,
		func(n contentID, _ refCounted[*policyClass], _ bool, c refCounted[*policyClass], has bool) {
			if has && t.guarded[n] > 0 && slices.ContainsFunc(c.v.policies, isNew) {
				found[n] = true
			}
		})
	return found
}

// hasSameSource reports whether p and q are equal, although they may have been compiled twice. q may be nil.
func (p *compiledPolicy) hasSameSource(q *compiledPolicy) bool {
	return p == q || q != nil && reflect.DeepEqual(p.source, q.source)
}

// noteNames records a name when it comes, for the next process, and when it goes, in case it was evicted meanwhile.
func noteNames(e *Enforcer, old, now *snapshot) {
	old.domainsByAddr.Diff(&now.domainsByAddr, func(a ipKey, was []string, _ bool, is []string, _ bool) {
		for _, name := range slices.Concat(was, is) {
			_, had := slices.BinarySearch(was, name)
			if _, has := slices.BinarySearch(is, name); had != has {
				addPastName(&e.past, domainAddr{name, netip.Addr(a)}, 0, now)
			}
		}
	})
}

// noteAddress is noteChange for an address whose pod or identity may have changed.
func noteAddress(e *Enforcer, w *flowWork, a netip.Addr, old, now *snapshot) {
	index := elementsOf(e)
	oldPod, oldIdent := old.lookupAddress(a)
	pod, ident := now.lookupAddress(a)
	w.changed[a] = true

	if old.isKnown(a) && !now.isKnown(a) {
		isSelected := func(g contentID) bool { return len(index.classesByGroup[g]) > 0 }
		if len(oldIdent.ports) > 0 || slices.ContainsFunc(oldIdent.groups, isSelected) {
			recordDeparture(e, a, oldIdent.groupsAndPorts(), old)
		}
		return
	}

	had, has := oldIdent.groupsAndPorts(), ident.groupsAndPorts()
	mayForbid := index.endsThatMayBeForbidden(had, has)

	// The flows that the former owner has left are now judged as those of the new one.
	if !old.isKnown(a) && now.isKnown(a) {
		e.past.update(a, func(f fact) bool {
			if f.isOfOwner() && !slices.Contains(has, contentID(uint32(f))) {
				mayForbid = [numDirections]bool{true, true}
			}
			return f.isOfOwner()
		})
	}

	arePortsUsed := len(oldIdent.ports)+len(ident.ports) > 0
	if arePortsUsed && oldPod != nil && pod != nil && !slices.Equal(oldPod.ports, pod.ports) {
		mayForbid[dirIngress] = true
	}

	isArrival := pod != nil && (oldPod == nil || oldPod.key != pod.key)
	wasGuarded, isGuarded := old.isGuardedAt(&index.target, a), now.isGuardedAt(&index.target, a)
	for d := range numDirections {
		hasOtherPolicies := isGuarded && pod.hasPolicies(d) && (!wasGuarded || oldPod.classes[d] != pod.classes[d])
		if mayForbid[d] || hasOtherPolicies {
			w.ends[addrRole{a, d}] = true
			w.isUrgent = w.isUrgent || !isArrival
		}
	}
}

// endsThatMayBeForbidden reports at which end of a flow an address can lose by having other groups.
func (t *elementIndex) endsThatMayBeForbidden(had, has []contentID) (ends [numDirections]bool) {
	for _, n := range slices.Concat(had, has) {
		isLost, isGained := !slices.Contains(has, n), !slices.Contains(had, n)
		if g, ok := t.state.groups.Get(n); !isLost && !isGained || !ok || g.v.domain != "" { // names only accept
			continue
		}

		for class := range t.classesByGroup[n] {
			if c := t.inUse[class]; isLost || c.tier != standardTier { // NetworkPolicies only accept too
				ends[1-c.direction] = true
			}
		}
	}
	return ends
}
