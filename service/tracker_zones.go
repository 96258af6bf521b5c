package service

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// maxOverload is how much more than an even share of the traffic an endpoint may get for the sake of staying in a zone.
const maxOverload = 1.2

// SetZoneCapacity says how much CPU the ready nodes of each zone have, in any unit. The key "" stands for nodes without
// a zone, and values below 1 are ignored. Each call replaces the last, and the tracker does not keep the map.
//
// The capacity matters only to services whose [clusterparts.AnnotationTopologyMode] is "Auto". The tracker divides the
// ready endpoints of such a service among the zones by hints, and expects each zone's traffic to match its capacity. As
// in Kubernetes, there are no hints with fewer than two zones, if a node or an endpoint has no zone, or if an endpoint
// would get over 20 % more than its share.
func (t *Tracker) SetZoneCapacity(capacity map[string]int64) {
	capacity = maps.Clone(capacity)
	maps.DeleteFunc(capacity, func(_ string, cpu int64) bool { return cpu < 1 })
	if len(capacity) < 2 || capacity[""] > 0 {
		capacity = nil
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	if maps.Equal(capacity, t.zoneCapacity) {
		return
	}
	t.zoneCapacity = capacity

	for _, namespace := range sortedKeys(t.namespaces) {
		sp := t.namespaces[namespace]
		for _, name := range sortedKeys(sp.services) {
			if v := sp.services[name]; v.topologyMode && t.isPublished(sp) {
				t.reconcileSlices(sp, v, v.affectedPods())
			}
		}
	}
}

// usesTopologyMode reports whether a service has the annotation, older than Distribution, that spreads endpoints over
// zones by the CPUs of their nodes. As in Kubernetes it overrides Distribution.
func usesTopologyMode(s *clusterparts.Service) bool {
	mode, has := s.Annotations[clusterparts.AnnotationTopologyHints]
	if !has {
		mode = s.Annotations[clusterparts.AnnotationTopologyMode]
	}
	return mode == "Auto" || mode == "auto"
}

// zonePlan divides the ready endpoints of a service in one family among the zones. The plan does not depend on earlier
// hints, so the trackers of all nodes agree.
type zonePlan struct {
	zoneOf map[*pod]string   // the pods with a ready endpoint
	byZone map[string][]*pod // the same, sorted by name

	hasHints bool
	loans    map[string][]loan // by the zone that lends
}

// loan is a run of a zone's pods that serve another zone.
type loan struct {
	first, last string   // names of pods
	hint        []string // the zone that borrows
}

// hintFor returns the zone that a pod with a ready endpoint serves, or nil if there are no hints.
func (z *zonePlan) hintFor(p *pod) []string {
	if !z.hasHints || p.node == nil {
		return nil
	}

	for _, l := range z.loans[p.node.zone] {
		if l.first <= p.name && p.name <= l.last {
			return l.hint
		}
	}
	return p.node.zoneHint
}

// replanZones updates the service's zone plans after the pods have changed. It returns the pods together with all
// others whose hints may have changed. Both lists are sorted by name.
func (t *Tracker) replanZones(v *service, pods []*pod) []*pod {
	if !v.topologyMode || t.zoneCapacity == nil {
		v.zonePlans = nil
		return pods
	}
	if v.zonePlans == nil {
		v.zonePlans = new([2]zonePlan)
	}

	var others []*pod
	for family, ipv6 := range [2]bool{false, true} {
		z := &v.zonePlans[family]
		z.movePods(pods, func(p *pod) (string, bool) {
			e, _, ok := v.desiredEndpoint(t, p, ipv6)
			return e.Zone, ok && e.Ready
		})
		others = append(others, z.rebalance(t.zoneCapacity)...)
	}

	if len(others) == 0 {
		return pods
	}

	all := map[*pod]struct{}{}
	for _, p := range slices.Concat(pods, others) {
		all[p] = struct{}{}
	}
	return sortedPods(maps.Keys(all))
}

// movePods files each of the pods under the zone in which it is now ready, if any.
func (z *zonePlan) movePods(pods []*pod, readyIn func(*pod) (zone string, isReady bool)) {
	if z.zoneOf == nil {
		z.zoneOf, z.byZone = map[*pod]string{}, map[string][]*pod{}
	}

	// Removals come first, because a new pod may have the name of a deleted one. Backwards, they shift the fewest pods.
	for _, p := range slices.Backward(pods) {
		before, wasReady := z.zoneOf[p]
		if zone, isReady := readyIn(p); !wasReady || isReady && zone == before {
			continue
		}

		i, _ := slices.BinarySearchFunc(z.byZone[before], p.name, comparePodName)
		z.byZone[before] = slices.Delete(z.byZone[before], i, i+1)
		delete(z.zoneOf, p)
		if len(z.byZone[before]) == 0 {
			delete(z.byZone, before)
		}
	}

	for _, p := range pods {
		_, isFiled := z.zoneOf[p]
		if zone, isReady := readyIn(p); isReady && !isFiled {
			i, _ := slices.BinarySearchFunc(z.byZone[zone], p.name, comparePodName)
			z.byZone[zone] = slices.Insert(z.byZone[zone], i, p)
			z.zoneOf[p] = zone
		}
	}
}

func comparePodName(p *pod, name string) int { return cmp.Compare(p.name, name) }

// rebalance plans the loans afresh, and returns the pods whose hints may have changed by that.
func (z *zonePlan) rebalance(capacity map[string]int64) (changed []*pod) {
	hadHints, before := z.hasHints, z.loans
	z.loans, z.hasHints = balanceZones(z.byZone, capacity)

	for _, zone := range sortedKeys(z.byZone) {
		pods := z.byZone[zone]
		if hadHints != z.hasHints {
			changed = append(changed, pods...)
			continue
		}

		changed = append(changed, lentDifferently(pods, before[zone], z.loans[zone])...)
		changed = append(changed, lentDifferently(pods, z.loans[zone], before[zone])...)
	}

	return changed
}

// lentDifferently returns those of a zone's pods by which a loan in a is new or begins earlier than in b. Loans follow
// each other without a gap up to the zone's last pod, so where they begin decides all hints.
func lentDifferently(pods []*pod, a, b []loan) (found []*pod) {
	for _, l := range a {
		i := slices.IndexFunc(b, func(other loan) bool { return other.hint[0] == l.hint[0] })
		if i < 0 {
			found = append(found, podsBetween(pods, l.first, l.last)...)
			continue
		}

		if l.first < b[i].first {
			found = append(found, podsBetween(pods, l.first, b[i].first)...)
		}
	}

	return found
}

// podsBetween returns the part of the sorted pods with names from first to last.
func podsBetween(pods []*pod, first, last string) []*pod {
	from, _ := slices.BinarySearchFunc(pods, first, comparePodName)
	to, hasLast := slices.BinarySearchFunc(pods, last, comparePodName)
	return pods[from : to+boolToInt(hasLast)]
}

// balanceZones lends pods to the zones that have too few for their capacity, each from the end of the zone that can
// best spare one. ok is false if there are not enough pods, or if a pod has no zone.
func balanceZones(byZone map[string][]*pod, capacity map[string]int64) (loans map[string][]loan, ok bool) {
	if len(byZone[""]) > 0 {
		return nil, false
	}

	var pods, total float64
	for _, inZone := range byZone {
		pods += float64(len(inZone))
	}

	zones := sortedKeys(capacity)
	for _, zone := range zones {
		total += float64(capacity[zone])
	}

	needed := func(zone string) int {
		share := pods * float64(capacity[zone]) / total
		return int(math.Ceil(share / maxOverload))
	}

	lenders := sortedKeys(byZone)
	surplus := make([]int, len(lenders))
	for i, zone := range lenders {
		surplus[i] = len(byZone[zone]) - needed(zone)
	}

	loans = map[string][]loan{}
	for _, zone := range zones {
		lent := make([]int, len(lenders))
		for range needed(zone) - len(byZone[zone]) {
			most := slices.Max(surplus)
			if most < 1 {
				return nil, false
			}

			i := slices.Index(surplus, most)
			surplus[i]--
			lent[i]++
		}

		for i, lender := range lenders {
			if lent[i] > 0 {
				run := byZone[lender][needed(lender)+surplus[i]:][:lent[i]]
				loans[lender] = append(loans[lender], loan{run[0].name, run[len(run)-1].name, []string{zone}})
			}
		}
	}

	return loans, true
}
