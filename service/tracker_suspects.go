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

// avoidSuspects returns a service's slices with the endpoints of the nodes to avoid made unready. It copies what it
// changes.
func (t *Tracker) avoidSuspects(listed []*clusterparts.EndpointSlice) []*clusterparts.EndpointSlice {
	suspects := t.suspectsIn(listed)
	if len(suspects) == 0 {
		return listed
	}

	avoided := chooseAvoided(suspects, listed)
	isAvoided := func(e clusterparts.Endpoint) bool { return avoided[e.Node] }

	listed = slices.Clone(listed)
	for i, original := range listed {
		if !slices.ContainsFunc(original.Endpoints, isAvoided) {
			continue
		}

		changed := *original
		changed.Endpoints = slices.Clone(original.Endpoints)
		for j, e := range changed.Endpoints {
			if isAvoided(e) {
				e.NewlySuspected = (e.Ready || e.Serving) && t.suspects[e.Node] > t.agedCalls
				e.Suspected, e.Ready, e.Serving = e.Ready, false, false
				changed.Endpoints[j] = e
			}
		}
		listed[i] = &changed
	}

	return listed
}

// suspectsIn lists the suspected nodes that have an endpoint in use, those that have been suspected longest first.
func (t *Tracker) suspectsIn(listed []*clusterparts.EndpointSlice) (suspects []string) {
	if len(t.suspects) == 0 {
		return nil
	}

	for _, sl := range listed {
		for i := range sl.Endpoints {
			if e := &sl.Endpoints[i]; (e.Ready || e.Serving) && t.suspects[e.Node] != 0 {
				suspects = append(suspects, e.Node)
			}
		}
	}

	slices.SortFunc(suspects, func(a, b string) int {
		return cmp.Or(cmp.Compare(t.suspects[a], t.suspects[b]), cmp.Compare(a, b))
	})
	return slices.Compact(suspects)
}

// chooseAvoided returns as many of the suspects as each port can spare, in their order.
func chooseAvoided(suspects []string, listed []*clusterparts.EndpointSlice) map[string]bool {
	ports := slices.Collect(maps.Values(backendsByPort(listed)))
	spare := make([]int, len(ports))
	for i, backends := range ports {
		spare[i] = len(backends) / 2
	}

	avoided := map[string]bool{}
	for _, name := range suspects {
		var served []int
		for i, backends := range ports {
			if backends[backend{node: name}] {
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

// backendsByPort returns where the traffic of each port goes: to the ready endpoints or, if there are none, to those
// that still serve while they terminate.
func backendsByPort(listed []*clusterparts.EndpointSlice) map[familyPort]map[backend]bool {
	byPort := collectBackends(listed, func(e *clusterparts.Endpoint) bool { return e.Serving && e.Terminating })
	maps.Copy(byPort, collectBackends(listed, func(e *clusterparts.Endpoint) bool { return e.Ready }))
	return byPort
}

func collectBackends(
	listed []*clusterparts.EndpointSlice, counts func(*clusterparts.Endpoint) bool,
) map[familyPort]map[backend]bool {
	byPort := map[familyPort]map[backend]bool{}
	for _, sl := range listed {
		for _, port := range servedPorts(sl) {
			for i := range sl.Endpoints {
				e := &sl.Endpoints[i]
				if !counts(e) {
					continue
				}

				if byPort[port] == nil {
					byPort[port] = map[backend]bool{}
				}
				byPort[port][backendOf(e)] = true
			}
		}
	}

	return byPort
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
