package engine

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// A reservation is a nomination that a plan has made. It keeps other pods out of the domains and volumes that its pod
// needs, and must attract none, since that pod may never start. So a constraint has to hold twice: for the pods that
// run, and as if the preemptors had started. To let a pod pass lower priorities, the caller clears their nominations.
//
// The spreads and the affinity of a gang's member ignore the reservations of its own gang. The caller checks them when
// it plans the gang, each member beside the earlier ones.

// reservationIndex finds the reservations that concern a pod.
type reservationIndex struct {
	byCounter   map[*podCounter]map[*Spec]map[*Pod]struct{} // by the counters of their spreads and affinities
	withVolumes map[*Pod]struct{}
}

// ReachesOtherNodes reports whether the nomination of a pod can keep other pods off other nodes.
func (p *Pod) ReachesOtherNodes() bool {
	return p.HasPreempted && len(p.Labels.counters)+len(p.Spec.constraints)+len(p.Spec.Volumes) > 0
}

// accountReservation is the part of AccountNomination that concerns other nodes.
func (e *Engine) accountReservation(p *Pod, n *Node, delta int32) {
	if !p.ReachesOtherNodes() {
		return
	}

	e.Events.ClusterChanged = true
	n.changedCounters |= e.CountersOf(p.Template)

	index := &e.reservations
	for _, a := range p.Spec.Volumes {
		index.withVolumes = WithMember(index.withVolumes, p, delta > 0)
		if a.SinglePod {
			e.singlePodUsers[a.ID] += delta
		}
	}

	for _, c := range p.Spec.constraints {
		if c.counter == nil || !c.countsOnOthers() {
			continue
		}

		specs := index.byCounter[c.counter]
		if specs == nil {
			specs = map[*Spec]map[*Pod]struct{}{}
			index.byCounter[c.counter] = specs
		}

		fileUnder(specs, p.Spec, p, delta > 0)
		if len(specs) == 0 {
			delete(index.byCounter, c.counter)
		}
	}
}

// WithMember adds a key to a set, which may be nil, or removes it.
func WithMember[K comparable](set map[K]struct{}, key K, isMember bool) map[K]struct{} {
	if set == nil {
		set = map[K]struct{}{}
	}

	if isMember {
		set[key] = struct{}{}
	} else {
		delete(set, key)
	}
	return set
}

// fileUnder adds a pod to the set of a key, or removes it. It leaves no empty set.
func fileUnder[K comparable](sets map[K]map[*Pod]struct{}, key K, p *Pod, isMember bool) {
	sets[key] = WithMember(sets[key], p, isMember)
	if len(sets[key]) == 0 {
		delete(sets, key)
	}
}

// PreemptorsWithVolumes returns the pods with a reservation that have volumes, in no particular order.
func (e *Engine) PreemptorsWithVolumes() []*Pod {
	return slices.Collect(maps.Keys(e.reservations.withVolumes))
}

// recountReservations updates r.started for slot i, whose node has so many matching pods.
func (r *domainCounts) recountReservations(sp *Spec, n *Node, i, running int32) {
	reserved := int32(0)
	if r.isEligible[i] && r.kind != softSpread && r.kind != preferredAffinity {
		for _, p := range n.nominated {
			isIgnored := r.countsOnOthers() && sp.sharesGang(p.Spec)
			reserved += int32(BoolToInt(p.ReachesOtherNodes() && r.countsPod(p) && !isIgnored))
		}
	}

	if reserved > 0 && r.started == nil {
		started := *r
		started.slotPods, started.domainPods = r.slotPods.clone(), r.domainPods.clone()
		started.histogram = slices.Clone(r.histogram)
		r.started = &started
	}

	if r.started != nil {
		r.started.setSlot(i, running+reserved)
	}
}

func (sp *Spec) sharesGang(other *Spec) bool { return sp.Gang != "" && sp.Gang == other.Gang }

// countsWithGang returns the topologyState of a preemptor, in which the reservations of its own gang count too.
func (e *Engine) countsWithGang(p *Pod) *topologyState {
	if p.Spec.Gang == "" {
		return e.topologyStateFor(p.Template)
	}

	outsider := *p.Spec
	outsider.Gang = ""
	return e.topologyStateFor(Template{&outsider, p.Labels})
}

// updateStartedAggregates reports whether something has changed that concerns all domains.
func (r *domainCounts) updateStartedAggregates() (hasChanged bool) {
	globalMin, isClaimed := r.started.globalMin, r.isClaimed
	if r.kind == hardSpread {
		r.started.globalMin = r.started.computeGlobalMin()
	}
	r.isClaimed = r.kind == requiredAffinity && r.started.totalPods > 0

	return globalMin != r.started.globalMin || isClaimed != r.isClaimed
}

// allowsBesideReservations reports whether a domain would allow one more pod if the preemptors had started.
func (r *domainCounts) allowsBesideReservations(c *topologyState, d int32) bool {
	if r.kind == requiredAffinity { // the first pod of a group may go anywhere until a preemptor has chosen the domain
		return !r.isClaimed || r.started.domainPods.at(d) > 0
	}

	_, ok := r.started.checkDomain(c, d)
	return ok
}

// fitsLast reports whether a node passes the inter-pod constraints, with the spreads counted as if the preemptors had
// started. Replicas that preempt together can start only in turn, zone by zone, and keep their room meanwhile.
// For a gang's member only the anti-affinities are checked.
func (e *Engine) fitsLast(tmpl Template, n *Node) bool {
	c := e.topologyStateFor(tmpl)
	for i := range c.counts {
		r := &c.counts[i]
		if r.countsOnOthers() && tmpl.Spec.Gang != "" {
			continue
		}
		if r.kind == hardSpread && r.started != nil {
			r = r.started
		}
		if !r.allowsNode(c, n) {
			return false
		}
	}
	return true
}

// ReservedDomains are where a pod would break the spread or the affinity of a preemptor that counts it.
type ReservedDomains struct {
	Holder *Pod // the first of those preemptors by name; nil if there is none
	rules  []reservedDomainRule
}

// reservedDomainRule holds the domains of the preemptors that depend on one constraint. Their spread closes these
// domains, and their affinity all others.
type reservedDomainRule struct {
	counts  *domainCounts
	domains map[int32]bool
}

// Contains reports whether the pod must stay off a known node.
func (d ReservedDomains) Contains(n *Node) bool {
	return slices.ContainsFunc(d.rules, func(rule reservedDomainRule) bool {
		r := rule.counts
		return r.isEligible[n.slot] && rule.domains[n.domains[r.topology]] == (r.kind == hardSpread)
	})
}

// FindReservedDomains returns the domains that the preemptors' own constraints close to a pod of the template. Unlike
// an anti-affinity, a spread or an affinity does not otherwise bind the pods that it counts.
func (e *Engine) FindReservedDomains(tmpl Template) (reserved ReservedDomains) {
	if len(e.reservations.byCounter) == 0 {
		return reserved
	}

	e.refreshDerivedState()
	for _, counter := range tmpl.Labels.counters {
		for sp, holders := range e.reservations.byCounter[counter] {
			for i, c := range sp.constraints {
				if c.counter == counter && !tmpl.Spec.sharesGang(sp) && !tmpl.Spec.obeys(sp, c) {
					e.addReservedDomains(&reserved, holders, i)
				}
			}
		}
	}
	return reserved
}

// obeys reports whether sp has a constraint that is at least as strict as c, which belongs to other. The
// filters then keep c, and a replica need not visit each replica that has preempted before it.
func (sp *Spec) obeys(other *Spec, c podConstraint) bool {
	return sp.InclusionKey == other.InclusionKey && slices.ContainsFunc(sp.constraints, func(own podConstraint) bool {
		if own.kind != c.kind || own.counter != c.counter || own.topology != c.topology {
			return false
		}
		return c.spread == nil || own.spread.MaxSkew <= c.spread.MaxSkew &&
			own.spread.MinDomains >= c.spread.MinDomains &&
			own.spread.IgnoreAffinity == c.spread.IgnoreAffinity && own.spread.HonorTaints == c.spread.HonorTaints
	})
}

// addReservedDomains adds the rule for one constraint, by its index, of preemptors that share a spec.
func (e *Engine) addReservedDomains(reserved *ReservedDomains, holders map[*Pod]struct{}, constraint int) {
	rule := reservedDomainRule{domains: map[int32]bool{}}
	for p := range holders {
		n := e.nodes[p.Nominated]
		if !n.Known {
			continue
		}

		c := e.countsWithGang(p)
		r := &c.counts[constraint]
		started, d := cmp.Or(r.started, r), n.domains[r.topology]
		isFull := r.kind == hardSpread && d >= 0 && started.domainPods.at(d)-started.globalMin >= r.spread.MaxSkew
		if isFirst := r.kind == requiredAffinity && c.firstOfGroup; !isFull && !isFirst {
			continue
		}

		rule.counts, rule.domains[d] = r, true
		if first := reserved.Holder; first == nil || comparePodNames(p, first) < 0 {
			reserved.Holder = p
		}
	}

	if rule.counts != nil {
		reserved.rules = append(reserved.rules, rule)
	}
}

// IsNeededByPreemptor reports whether a planned victim takes away the affinity, or upsets the spread, of a preemptor
// that the victim's own preemptor does not outrank.
func (e *Engine) IsNeededByPreemptor(victim, preemptor *Pod) bool {
	for _, counter := range victim.Labels.counters {
		for sp, holders := range e.reservations.byCounter[counter] {
			if sp.Priority < preemptor.Spec.Priority || sp.sharesGang(preemptor.Spec) {
				continue
			}
			for i, c := range sp.constraints {
				if c.counter == counter && e.isConstraintLost(holders, i, victim, preemptor) {
					return true
				}
			}
		}
	}
	return false
}

// isConstraintLost checks one constraint, by its index, of preemptors that share a spec.
func (e *Engine) isConstraintLost(holders map[*Pod]struct{}, constraint int, victim, preemptor *Pod) bool {
	checked, from := map[int32]bool{}, e.nodes[victim.Node]
	for p := range holders {
		n, c := e.nodes[p.Nominated], &p.Spec.constraints[constraint]
		if p == preemptor || !n.Known || !from.Known || n.domains[c.topology] < 0 || checked[n.domains[c.topology]] {
			continue
		}

		d := n.domains[c.topology]
		checked[d] = true
		isNear := d == from.domains[c.topology]
		if c.kind == requiredAffinity && isNear && !e.affinityOutlasts(p.Template, n, nil) {
			return true
		}

		if c.kind == hardSpread && !isNear { // the victim's domain may have become the emptiest
			r := &e.countsWithGang(p).counts[constraint]
			started := cmp.Or(r.started, r)
			if started.domainPods.at(d)-started.globalMin > r.spread.MaxSkew {
				return true
			}
		}
	}
	return false
}

func comparePodNames(a, b *Pod) int {
	if order := strings.Compare(a.Name, b.Name); order != 0 {
		return order
	}
	return strings.Compare(a.Labels.Namespace, b.Labels.Namespace)
}
