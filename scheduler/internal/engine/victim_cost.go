package engine

import (
	"cmp"
	"math"
	"slices"
)

// preemptionCost ranks the candidate nodes for preemption. Fields are compared in order, as in kube-scheduler 1.37;
// lower is better. The victims include the rest of each gang that goes with them, but no terminating pod.
type preemptionCost struct {
	violations    int32 // disruptions beyond what the budgets allow
	maxPriority   int32 // among the victims
	prioritySum   int64 // of the victims, each offset by 2^31
	victims       int32
	earliestStart int64 // among the victims with maxPriority; later is better
	feasible      bool
}

// noVictims is the lowest cost.
var noVictims = preemptionCost{feasible: true, maxPriority: math.MinInt32, earliestStart: math.MaxInt64}

func (a *preemptionCost) compare(b *preemptionCost) int {
	if a.maxPriority != b.maxPriority && a.violations == b.violations {
		return cmp.Compare(a.maxPriority, b.maxPriority)
	}
	return cmp.Or(cmp.Compare(a.violations, b.violations), cmp.Compare(a.maxPriority, b.maxPriority),
		cmp.Compare(a.prioritySum, b.prioritySum),
		cmp.Compare(a.victims, b.victims), cmp.Compare(b.earliestStart, a.earliestStart))
}

func (a *preemptionCost) add(b preemptionCost) {
	a.victims += b.victims
	a.prioritySum += b.prioritySum
	if b.maxPriority > a.maxPriority {
		a.maxPriority, a.earliestStart = b.maxPriority, b.earliestStart
	} else if b.maxPriority == a.maxPriority {
		a.earliestStart = min(a.earliestStart, b.earliestStart)
	}
}

func (a *preemptionCost) addVictim(p *Pod) {
	a.add(preemptionCost{
		victims:       1,
		prioritySum:   int64(p.Spec.Priority) + 1<<31,
		maxPriority:   p.Spec.Priority,
		earliestStart: p.startTimeOrMax(),
	})
}

// costOf returns the cost of victims, without their violations.
func (e *Engine) costOf(victims ...*Pod) preemptionCost {
	cost, broken := noVictims, e.findBrokenGangs(victims)
	for _, g := range broken {
		cost.add(g.cost)
	}
	for _, p := range victims {
		if !p.Terminating && !slices.Contains(broken, e.gangOf(p)) {
			cost.addVictim(p)
		}
	}
	return cost
}

// budgetDemand holds a number of disruptions for each budget.
type budgetDemand map[*budgetAccount]int32

func (d budgetDemand) addPod(e *Engine, p *Pod) {
	for _, b := range e.budgetsToCharge(p) {
		d[b]++
	}
}

// demandOf returns what victims, and the gangs that go with them, take from the budgets. The map is valid until the
// next call.
func (e *Engine) demandOf(victims []*Pod) budgetDemand {
	if len(e.budgets) == 0 {
		return nil
	}

	clear(e.demand)
	broken := e.findBrokenGangs(victims)
	for _, g := range broken {
		for b, pods := range e.demandOfGang(g) {
			e.demand[b] += pods
		}
	}
	for _, p := range victims {
		if !slices.Contains(broken, e.gangOf(p)) {
			e.demand.addPod(e, p)
		}
	}
	return e.demand
}

// countViolations returns how many disruptions victims cause beyond what their budgets allow.
func (e *Engine) countViolations(victims []*Pod) (violations int32) {
	for b, demand := range e.demandOf(victims) {
		violations += max(demand-max(b.left(), 0), 0)
	}
	return violations
}

// victimGang is what preemption needs to know of a gang. It lasts until the gang or a member changes.
type victimGang struct {
	running []*Pod
	spare   int            // members that it can lose; with one more, all go
	cost    preemptionCost // of all running members

	demand           budgetDemand // likewise
	budgetGeneration uint64       // of demand
}

// gangOf returns the gang that evicting a pod weakens, or nil.
func (e *Engine) gangOf(p *Pod) *victimGang {
	key := p.Spec.Gang
	if key == "" || p.Terminating {
		return nil
	}

	g := e.victimGangs[key]
	if g == nil {
		g = &victimGang{cost: noVictims}
		g.running, g.spare = e.opts.DescribeGang(key)
		for _, member := range g.running {
			g.cost.addVictim(member)
		}
		e.victimGangs[key] = g
	}
	return g
}

// InvalidateGang notes that a gang or one of its members has changed, and with it the cost of preempting the others.
func (e *Engine) InvalidateGang(key string) {
	g := e.victimGangs[key]
	if g == nil {
		return
	}

	delete(e.victimGangs, key)
	for _, p := range g.running {
		n := e.nodes[p.Node]
		if n == nil || !n.Known {
			continue
		}
		e.logNodeChange(n, false)
		if len(g.demand) > 0 { // a budget may now allow what it has forbidden
			e.Events.NoteImproved(n.Name)
		}
	}
}

// NoteBoundMember notes that an assumed pod has become one of its node's Pods. A gang's member may have been assumed
// before a pod of higher priority looked for victims, which could not see it. Other pods are planned by priority.
func (e *Engine) NoteBoundMember(p *Pod, n *Node) {
	if p.Spec.Gang != "" && e.preemptionUsed {
		e.logNodeChange(n, false)
	}
	e.InvalidateGang(p.Spec.Gang)
}

func (e *Engine) demandOfGang(g *victimGang) budgetDemand {
	if g.budgetGeneration != e.budgetGeneration {
		g.budgetGeneration, g.demand = e.budgetGeneration, budgetDemand{}
		for _, p := range g.running {
			g.demand.addPod(e, p)
		}
	}
	return g.demand
}

// findBrokenGangs returns the gangs that would be below their minimum without the victims.
func (e *Engine) findBrokenGangs(victims []*Pod) (broken []*victimGang) {
	for i, p := range victims {
		g := e.gangOf(p)
		if g == nil || slices.Contains(broken, g) {
			continue
		}

		lost := 0
		for _, o := range victims[i:] {
			lost += int(BoolToInt(o.Spec.Gang == p.Spec.Gang && !o.Terminating))
		}
		if lost > g.spare {
			broken = append(broken, g)
		}
	}
	return broken
}
