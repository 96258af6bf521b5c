package engine

import (
	"cmp"
	"math"
	"slices"
)

// maxVictimSearchSteps limits the search of one node for victims within all budgets, which is a knapsack problem.
const maxVictimSearchSteps = 512

// vacatedNode is a node from which all potential victims have been taken, so that the preemptor fits.
type vacatedNode interface {
	reprieve(*Pod) bool // puts a pod back, unless the preemptor would no longer fit
	remove(*Pod)        // reverses reprieve
}

// selectVictims returns the victims on one node and their cost. It considers only static filters, resources and host
// ports.
func (e *Engine) selectVictims(tmpl Template, n *Node) (victims []*Pod, cost preemptionCost) {
	sp := tmpl.Spec
	if e.staticResult(sp, n.slot)&PassesStatic == 0 {
		return nil, preemptionCost{}
	}

	lower := e.lowerPriorityPods(sp.Priority, n)
	if len(lower) == 0 && n.plannedVictims == 0 {
		return nil, preemptionCost{}
	}

	// The pod must fit once all pods of lower priority are gone.
	room := &e.surplus
	*room = surplus{spec: sp, amounts: room.amounts[:0], freed: n.devicesFreedBy(lower)}
	for _, d := range sp.Requests {
		amount := n.Free(d.Resource) - d.Amount
		for _, device := range room.freed {
			amount += BoolToInt(int(device.resource) == d.Resource)
		}
		for _, p := range lower {
			amount += p.Spec.RequestFor(d.Resource)
		}
		if amount < 0 {
			return nil, preemptionCost{}
		}
		room.amounts = append(room.amounts, amount)
	}

	if n.keepsPortFrom(sp, lower) {
		return nil, preemptionCost{}
	}

	return e.chooseVictims(n, lower, room)
}

// keepsPortFrom reports whether a host port of the spec would stay taken without the lower pods. Unlike n.Pods, n.Ports
// includes the nominated pods, and those that the plan has just placed.
func (n *Node) keepsPortFrom(sp *Spec, lower []*Pod) bool {
	for _, wanted := range sp.Ports {
		count := func(ports []HostPort) (conflicts int64) {
			for _, h := range ports {
				conflicts += BoolToInt(wanted.conflictsWith(h))
			}
			return conflicts
		}

		left := count(n.Ports)
		for _, p := range lower {
			left -= count(p.Spec.Ports)
		}
		if left > 0 {
			return true
		}
	}
	return false
}

func (sp *Spec) hasPortConflict(o *Spec) bool {
	return slices.ContainsFunc(sp.Ports, func(h HostPort) bool { return slices.ContainsFunc(o.Ports, h.conflictsWith) })
}

// surplus is a vacatedNode of which only resources and host ports matter.
type surplus struct {
	spec    *Spec          // the preemptor's
	amounts []int64        // by request: what is left over
	freed   []sharedDevice // devices that only potential victims share; pods counts those that are reprieved
}

func (s *surplus) reprieve(p *Pod) bool {
	if p.Spec.hasPortConflict(s.spec) {
		return false
	}

	s.account(p, 1)
	if slices.ContainsFunc(s.amounts, func(amount int64) bool { return amount < 0 }) {
		s.remove(p)
		return false
	}
	return true
}

func (s *surplus) remove(p *Pod) { s.account(p, -1) }

func (s *surplus) account(p *Pod, delta int64) {
	isOnlyShare := false // the first share that stays on a freed device takes all of it back
	if i := indexOfDevice(s.freed, p); i >= 0 {
		device := &s.freed[i]
		hadNone := device.pods == 0
		device.pods += int32(delta)
		isOnlyShare = hadNone || device.pods == 0
	}

	for i, d := range s.spec.Requests {
		devices := BoolToInt(isOnlyShare && int(p.Spec.Share.Resource) == d.Resource)
		s.amounts[i] -= delta * (p.Spec.RequestFor(d.Resource) + devices)
	}
}

// dryRun is a vacatedNode with all filters. It takes the pods off the real node.
type dryRun struct {
	e    *Engine
	n    *Node
	fits func() bool
}

func (d dryRun) reprieve(p *Pod) bool {
	d.account(1, p)
	if d.fits() {
		return true
	}
	d.remove(p)
	return false
}

func (d dryRun) remove(p *Pod) { d.account(-1, p) }

func (d dryRun) account(delta int32, pods ...*Pod) {
	for _, p := range pods {
		p.isOutForDryRun = delta < 0
		d.e.AccountPod(d.n, Allocation{p.Template, p.Device}, p.Terminating, delta)
	}
}

// lowerPriorityPods returns the node's potential victims, most important first. The slice is valid until the next call.
func (e *Engine) lowerPriorityPods(priority int32, n *Node) []*Pod {
	e.scratch = e.scratch[:0]
	for _, p := range n.Pods {
		if p.Spec.Priority < priority && !p.EvictionPlanned {
			e.scratch = append(e.scratch, p)
		}
	}

	slices.SortFunc(e.scratch, func(a, b *Pod) int {
		if a.Terminating != b.Terminating { // it goes anyway
			return int(BoolToInt(a.Terminating) - BoolToInt(b.Terminating))
		}
		if a.Spec.Priority != b.Spec.Priority {
			return cmp.Compare(b.Spec.Priority, a.Spec.Priority)
		}
		if a.Spec.Gang != "" || b.Spec.Gang != "" { // a member may take its gang with it
			if c := cmp.Compare(e.costOf(b).victims, e.costOf(a).victims); c != 0 {
				return c
			}
		}
		if a.Started != b.Started {
			return cmp.Compare(a.startTimeOrMax(), b.startTimeOrMax())
		}
		return comparePodNames(a, b)
	})

	return e.scratch
}

func (p *Pod) startTimeOrMax() int64 {
	if p.Started == 0 { // not started yet
		return math.MaxInt64
	}
	return p.Started
}

// chooseVictims reprieves as many of a node's lower pods as it can, and returns the rest. It reorders lower.
func (e *Engine) chooseVictims(n *Node, lower []*Pod, room vacatedNode) (victims []*Pod, cost preemptionCost) {
	isLimited := e.readBudgets(n, lower)
	if isLimited {
		e.moveProtectedFirst(lower)
	}

	victims = e.reprieveInOrder(lower, room)
	if isLimited && e.countViolations(victims) > 0 {
		for _, p := range lower {
			if !slices.Contains(victims, p) {
				room.remove(p)
			}
		}

		var found bool
		victims, found = e.searchWithinBudgets(lower, room)
		if !found {
			victims = e.reprieveInOrder(lower, room)
		}
	}

	victims = e.reprieveBesideBrokenGangs(lower, victims, room)
	cost = e.costOf(victims...)
	if isLimited {
		cost.violations = e.countViolations(victims)
	}
	return victims, cost
}

func (e *Engine) reprieveInOrder(pods []*Pod, room vacatedNode) (victims []*Pod) {
	for _, p := range pods {
		if !room.reprieve(p) {
			victims = append(victims, p)
		}
	}
	return victims
}

// readBudgets reports whether evicting all these pods of a node would exceed a budget. A change to one of their
// budgets will invalidate the node's cached cost.
func (e *Engine) readBudgets(n *Node, pods []*Pod) (isLimited bool) {
	for b, demand := range e.demandOf(pods) {
		b.readers[n.slot], b.maxDemand = struct{}{}, max(b.maxDemand, demand)
		isLimited = isLimited || demand > b.left()
	}
	return isLimited
}

// moveProtectedFirst puts those pods first that would violate a budget if all were evicted in order, as kube-scheduler
// does.
func (e *Engine) moveProtectedFirst(pods []*Pod) {
	var protected, others []*Pod
	spent := map[*budgetAccount]int32{}
	for _, p := range pods {
		violates := slices.ContainsFunc(e.budgetsToCharge(p), func(b *budgetAccount) bool {
			spent[b]++
			return spent[b] > b.left() // its remaining budgets are not charged
		})
		if violates {
			protected = append(protected, p)
		} else {
			others = append(others, p)
		}
	}
	copy(pods, append(protected, others...))
}

// searchWithinBudgets looks for victims that violate no budget, by backtracking. If it finds none, room is unchanged.
func (e *Engine) searchWithinBudgets(lower []*Pod, room vacatedNode) (victims []*Pod, found bool) {
	// Pods that must stay come first, so that a hopeless search ends at once. Pods that may always go come last, since
	// they are never worth a second attempt.
	var pinned, limited, free []*Pod
	for i, p := range lower {
		switch {
		case e.countViolations(lower[i:i+1]) > 0:
			pinned = append(pinned, p)
		case len(e.budgetsToCharge(p)) > 0 || e.gangOf(p) != nil:
			limited = append(limited, p)
		default:
			free = append(free, p)
		}
	}

	steps := len(lower) + maxVictimSearchSteps
	var search func(rest []*Pod) bool
	search = func(rest []*Pod) bool {
		if len(rest) == 0 {
			return true
		}
		steps--
		if steps < 0 {
			return false
		}

		p := rest[0]
		if room.reprieve(p) {
			if search(rest[1:]) {
				return true
			}
			room.remove(p)
		}

		victims = append(victims, p)
		if e.countViolations(victims) == 0 && search(rest[1:]) {
			return true
		}
		victims = victims[:len(victims)-1]
		return false
	}

	if !search(append(pinned, limited...)) {
		return nil, false
	}
	return append(victims, e.reprieveInOrder(free, room)...), true
}

// reprieveBesideBrokenGangs revises the victims if a gang goes with them. Its other members on the node free room too,
// for which another victim or gang may stay.
func (e *Engine) reprieveBesideBrokenGangs(lower, victims []*Pod, room vacatedNode) (revised []*Pod) {
	broken := e.findBrokenGangs(victims)
	if len(broken) == 0 {
		return victims
	}

	var groups [][]*Pod // pods that stay or go together
	groupOfGang := map[*victimGang]int{}
	for _, p := range lower {
		g, isVictim := e.gangOf(p), slices.Contains(victims, p)
		if !slices.Contains(broken, g) {
			if isVictim {
				groups = append(groups, []*Pod{p})
			}
			continue
		}

		if !isVictim {
			room.remove(p)
		}
		if _, exists := groupOfGang[g]; !exists {
			groupOfGang[g] = len(groups)
			groups = append(groups, nil)
		}
		groups[groupOfGang[g]] = append(groups[groupOfGang[g]], p)
	}

	for _, group := range groups {
		if !reprieveAll(group, room) {
			revised = append(revised, group...)
		}
	}
	return revised
}

// reprieveAll reprieves all pods or none.
func reprieveAll(pods []*Pod, room vacatedNode) bool {
	for i, p := range pods {
		if room.reprieve(p) {
			continue
		}
		for _, o := range pods[:i] {
			room.remove(o)
		}
		return false
	}
	return true
}

// AccountVictim frees a victim's resources for preemptors only. While a node has planned victims no pod is placed on
// it, and affinity terms still see them.
func (e *Engine) AccountVictim(p *Pod, n *Node, delta int32) {
	e.accountResources(n, Allocation{p.Template, p.Device}, -delta)
	for _, c := range p.Labels.counters {
		if c.skipTerminating && !p.Terminating {
			n.addPodCount(c, -delta)
		}
	}
	if c := p.Spec.members; c != nil && !p.Terminating {
		n.addPodCount(c, -delta)
	}
	n.plannedVictims += delta
	e.markNodeChanged(n, true)
}
