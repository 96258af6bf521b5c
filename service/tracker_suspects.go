package service

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
)

// suspicionGrace outlasts a suspicion that the next probe refutes, a second later.
const suspicionGrace = 1500 * time.Millisecond

// SetSuspects names the nodes that may be down, in place of those of the previous call. [Tracker.Watch] then reports
// their endpoints as Suspected, and neither ready nor serving, so new connections go to other nodes. Established TCP
// connections stay, and so do the DNS names of single pods. Do not name the node that runs the tracker. Unknown names
// are not an error.
//
// UDP flows and clients with affinity do not come back once they have moved. They therefore stay until the node has
// been suspected for 1.5 s without a break, and its endpoints are NewlySuspected until then. So a suspicion that is
// soon refuted is harmless, and a hint such as one missed probe is enough.
//
// Each port of a service keeps the endpoints of at least half of its nodes. So a service never loses its last endpoint,
// and a node that suspects most others does not send all its traffic to a few. If too many nodes are suspected, those
// that have been suspected longest are avoided.
//
// Suspicion is one observer's opinion, so it does not affect [Tracker.Slices], which is meant to be stored. It also
// does not affect services with PublishNotReady.
func (t *Tracker) SetSuspects(nodes []string) {
	t.mu.Lock()
	defer t.mu.Unlock()

	before := t.suspects
	t.suspects = make(map[string]uint64, len(nodes))
	t.suspectCalls++
	for _, name := range nodes {
		if name != "" { // which stands for no node
			t.suspects[name] = cmp.Or(before[name], t.suspectCalls)
		}
	}

	changed := map[string]bool{}
	for name := range before {
		changed[name] = t.suspects[name] == 0
	}
	for name := range t.suspects {
		changed[name] = before[name] == 0
	}
	maps.DeleteFunc(changed, func(_ string, hasChanged bool) bool { return !hasChanged })

	t.republishOn(changed)

	if call := t.suspectCalls; len(changed) > 0 && len(t.suspects) > 0 {
		time.AfterFunc(suspicionGrace, func() { t.endGrace(call) })
	}
}

// endGrace ends NewlySuspected for the nodes that have been suspected ever since that call of SetSuspects.
func (t *Tracker) endGrace(call uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()

	aged := map[string]bool{}
	for name, since := range t.suspects {
		if since > t.agedCalls && since <= call {
			aged[name] = true
		}
	}

	t.agedCalls = max(t.agedCalls, call) // timers may overtake each other
	t.republishOn(aged)
}

func (t *Tracker) republishOn(nodes map[string]bool) {
	for _, v := range t.servicesOn(nodes) {
		v.avoidance = nil
		t.publishWithSlices(v, v.listed)
	}
}

// servicesOn lists the published services that have an endpoint on one of the nodes, sorted by key.
func (t *Tracker) servicesOn(nodes map[string]bool) []*service {
	if len(nodes) == 0 {
		return nil
	}

	found := map[*service]bool{}
	for name := range nodes {
		for _, p := range cmp.Or(t.nodes[name], &node{}).pods {
			for _, ref := range p.endpoints {
				found[ref.slice.service] = true
			}
		}
	}

	isOnNodes := func(e clusterparts.Endpoint) bool { return nodes[e.Node] }
	for _, sp := range t.namespaces {
		for _, manual := range sp.manual {
			v := sp.services[manual.Service]
			if v != nil && t.isPublished(sp) && slices.ContainsFunc(manual.Endpoints, isOnNodes) {
				found[v] = true
			}
		}
	}

	return slices.SortedFunc(maps.Keys(found), func(a, b *service) int { return cmp.Compare(a.Key(), b.Key()) })
}

// avoidance is what avoidSuspects keeps of a service, so that it reads only the slices that have changed. It is valid
// as long as the suspicions of the service's nodes stay the same.
type avoidance struct {
	listed, shown []*clusterparts.EndpointSlice // the last argument and result
	avoided       map[string]bool               // the nodes that shown avoids

	suspects map[string]int               // by suspected node, the number of its endpoints in use
	ports    map[familyPort]*portBackends // nil while suspects is empty
}

// avoidSuspects returns a service's slices with the endpoints of the nodes to avoid made unready. It copies what it
// changes.
func (t *Tracker) avoidSuspects(v *service, listed []*clusterparts.EndpointSlice) []*clusterparts.EndpointSlice {
	if len(t.suspects) == 0 || v.PublishNotReady {
		v.avoidance = nil
		return listed
	}
	if v.avoidance == nil {
		v.avoidance = &avoidance{suspects: map[string]int{}}
	}

	a := v.avoidance
	before := *a
	a.recount(listed, t.suspects)
	a.avoided = a.chooseAvoided(t.suspects)
	if len(a.avoided) == 0 {
		a.shown = listed
		return listed
	}

	avoidsTheSame := maps.Equal(a.avoided, before.avoided)
	a.shown = make([]*clusterparts.EndpointSlice, len(listed))
	for i, sl := range listed {
		if avoidsTheSame && i < len(before.listed) && sl == before.listed[i] {
			a.shown[i] = before.shown[i]
		} else {
			a.shown[i] = t.markAvoided(sl, a.avoided)
		}
	}

	return a.shown
}

// markAvoided returns the slice, or a copy in which the endpoints of the avoided nodes are unready.
func (t *Tracker) markAvoided(sl *clusterparts.EndpointSlice, avoided map[string]bool) *clusterparts.EndpointSlice {
	isAvoided := func(e clusterparts.Endpoint) bool { return avoided[e.Node] }
	if !slices.ContainsFunc(sl.Endpoints, isAvoided) {
		return sl
	}

	changed := *sl
	changed.Endpoints = slices.Clone(sl.Endpoints)
	for i, e := range changed.Endpoints {
		if isAvoided(e) {
			e.NewlySuspected = (e.Ready || e.Serving) && t.suspects[e.Node] > t.agedCalls
			e.Suspected, e.Ready, e.Serving = e.Ready, false, false
			changed.Endpoints[i] = e
		}
	}

	return &changed
}

// recount brings the counts from a.listed to listed.
func (a *avoidance) recount(listed []*clusterparts.EndpointSlice, suspectedSince map[string]uint64) {
	changes := changedSlices(a.listed, listed)
	a.listed = listed
	for sl, by := range changes {
		for i := range sl.Endpoints {
			if e := &sl.Endpoints[i]; (e.Ready || e.Serving) && suspectedSince[e.Node] != 0 {
				addCount(a.suspects, e.Node, by)
			}
		}
	}

	if len(a.suspects) == 0 { // as in most services, which need not pay for the rest
		a.ports = nil
		return
	}

	if a.ports == nil {
		a.ports, changes = map[familyPort]*portBackends{}, changedSlices(nil, listed)
	}
	for sl, by := range changes {
		a.countBackends(sl, by)
	}
}

// changedSlices returns 1 for each slice that only after has, and -1 for each that only before has.
func changedSlices(before, after []*clusterparts.EndpointSlice) map[*clusterparts.EndpointSlice]int {
	changes := map[*clusterparts.EndpointSlice]int{}
	for i := range max(len(before), len(after)) {
		if i < len(before) && i < len(after) && before[i] == after[i] {
			continue
		}

		if i < len(before) {
			addCount(changes, before[i], -1)
		}
		if i < len(after) {
			addCount(changes, after[i], 1)
		}
	}

	return changes
}

// addCount changes a count, and keeps no count of 0.
func addCount[K comparable](counts map[K]int, key K, by int) {
	if n := counts[key] + by; n != 0 {
		counts[key] = n
	} else {
		delete(counts, key)
	}
}

// chooseAvoided returns as many of the suspects as each port can spare, those that have been suspected longest first.
func (a *avoidance) chooseAvoided(suspectedSince map[string]uint64) map[string]bool {
	suspects := slices.SortedFunc(maps.Keys(a.suspects), func(x, y string) int {
		return cmp.Or(cmp.Compare(suspectedSince[x], suspectedSince[y]), cmp.Compare(x, y))
	})

	ports := slices.Collect(maps.Values(a.ports))
	spare := make([]int, len(ports))
	for i, port := range ports {
		spare[i] = len(port.inUse()) / 2
	}

	avoided := map[string]bool{}
	for _, name := range suspects {
		var served []int
		for i, port := range ports {
			if port.inUse()[backend{node: name}] > 0 {
				served = append(served, i)
			}
		}

		if slices.ContainsFunc(served, func(i int) bool { return spare[i] == 0 }) {
			continue
		}

		avoided[name] = true
		for _, i := range served {
			spare[i]--
		}
	}

	return avoided
}

// noPort stands for the port of a slice that has none. No port has this name.
const noPort = "-"

// familyPort is a port of a service in one address family.
type familyPort struct {
	ipv6 bool
	name string
}

// backend is a node, or the address of an endpoint without a node.
type backend struct {
	node string
	addr netip.Addr
}

// portBackends counts the endpoints of a port by backend.
type portBackends struct{ ready, terminating map[backend]int }

// inUse returns where the traffic of the port goes: to the ready endpoints or, if there are none, to those that still
// serve while they terminate.
func (b *portBackends) inUse() map[backend]int {
	if len(b.ready) > 0 {
		return b.ready
	}
	return b.terminating
}

// countBackends adds the endpoints of a slice to the counts of its ports, or subtracts them if by is -1.
func (a *avoidance) countBackends(sl *clusterparts.EndpointSlice, by int) {
	for _, port := range servedPorts(sl) {
		b := a.ports[port]
		if b == nil {
			b = &portBackends{ready: map[backend]int{}, terminating: map[backend]int{}}
			a.ports[port] = b
		}

		for i := range sl.Endpoints {
			switch e := &sl.Endpoints[i]; {
			case e.Ready:
				addCount(b.ready, backendOf(e), by)
			case e.Serving && e.Terminating:
				addCount(b.terminating, backendOf(e), by)
			}
		}

		if len(b.inUse()) == 0 {
			delete(a.ports, port)
		}
	}
}

func servedPorts(sl *clusterparts.EndpointSlice) (ports []familyPort) {
	for _, p := range sl.Ports {
		if p.Port != 0 {
			ports = append(ports, familyPort{sl.IPv6, p.Name})
		}
	}

	if len(ports) == 0 { // DNS still returns its addresses
		return []familyPort{{ipv6: sl.IPv6, name: noPort}}
	}
	return ports
}

func backendOf(e *clusterparts.Endpoint) backend {
	if e.Node == "" {
		return backend{addr: e.Addr}
	}
	return backend{node: e.Node}
}
