package engine

import "slices"

const (
	maxDryRunCandidates = 128 // the search stops after this many successful dry runs
	maxRepelledDryRuns  = 32  // after this many failed ones, an anti-affinity gets a cache of its own
)

// FindPreemption returns the node on which making room for an unschedulable pod costs the least, or nil, and the
// victims. Victims have a lower priority, and the most important pods are reprieved first. With withinBudget no budget
// is violated. Excluded nodes are skipped.
func (e *Engine) FindPreemption(tmpl Template, withinBudget bool, isExcluded func(*Node) bool) (*Node, []*Pod) {
	e.preemptionUsed = true
	e.refreshDerivedState()
	if e.IsSpreadClosed(tmpl) {
		return nil, nil
	}

	own := preemptionQuery{Template: tmpl, isBound: e.needsDryRun(tmpl), repellers: e.listRepellers(tmpl)}
	query := own
	if len(own.repellers) > 0 && e.preemptionCaches[own.key()] == nil {
		query.repellers = nil // a cache of its own would cost each small workload a visit to all nodes
	}

	var (
		best          *Node
		victims       []*Pod
		least         preemptionCost
		found, failed int
	)
	beatsBest := func(n *Node, cost preemptionCost) bool {
		c := cost.compare(&least)
		return best == nil || c < 0 || c == 0 && e.nameRank[n.slot] < e.nameRank[best.slot]
	}

	// The replicas of a pod that finds nothing would each try all nodes again. The change log does not cover volumes.
	cache := e.preemptionCacheFor(query)
	isRepeatable := query.isBound && len(tmpl.Spec.Volumes) == 0
	isHopeless := isRepeatable && cache.lastFailure == e.describeSearch(tmpl, withinBudget)

	for slot := range cache.tree.ascending {
		n, bound := e.slots[slot], cache.costs[slot]
		if isHopeless || withinBudget && bound.violations > 0 || !beatsBest(n, bound) ||
			found >= maxDryRunCandidates {
			break
		}
		if isExcluded(n) {
			isRepeatable = false
			continue
		}

		pods, cost := e.selectVictimsWithAllFilters(tmpl, n)
		if !cost.feasible || withinBudget && cost.violations > 0 {
			failed++
			continue
		}

		if beatsBest(n, cost) {
			best, victims, least = n, pods, cost
		}
		if !query.isBound {
			break
		}

		// A violation does not count towards the limit while a later node may do without.
		found += int(BoolToInt(cost.violations == 0 || bound.violations > 0))
	}

	if best == nil && isRepeatable {
		cache.lastFailure = e.describeSearch(tmpl, withinBudget)
	}
	if failed > maxRepelledDryRuns && len(query.repellers) < len(own.repellers) && best != nil {
		e.preemptionCacheFor(own)
	}
	if best == nil && tmpl.Spec.fallback != nil {
		return e.FindPreemption(tmpl.fallback(), withinBudget, isExcluded)
	}
	return best, victims
}

// preemptionSearch is equal for searches of one preemptionCache that have the same result.
type preemptionSearch struct {
	class                              string
	withinBudget                       bool
	logEnd                             int
	budgetGeneration, layoutGeneration uint64
}

func (e *Engine) describeSearch(tmpl Template, withinBudget bool) preemptionSearch {
	return preemptionSearch{e.classKey(tmpl), withinBudget, e.logEnd(), e.budgetGeneration, e.layoutGeneration}
}

// needsDryRun reports whether the choice of victims depends on more than resources and host ports.
func (e *Engine) needsDryRun(tmpl Template) bool {
	return e.mayBeRejectedForOtherPods(tmpl) || tmpl.Spec.Share.Milli > 0 || len(tmpl.Spec.Volumes) > 0 ||
		tmpl.Spec.VolumeRefusal != Refusal{}
}

// listRepellers returns the anti-affinities that apply to a template.
func (e *Engine) listRepellers(tmpl Template) []podConstraint {
	all := slices.Concat(tmpl.Spec.constraints, e.matchingAntiAffinity(tmpl.Labels))
	return slices.DeleteFunc(all, func(c podConstraint) bool { return c.kind != requiredAntiAffinity })
}

// CanPreemptOn reports whether a pod would fit on a known node after preempting pods, or displacing nominations, of
// lower priority.
func (e *Engine) CanPreemptOn(tmpl Template, withinBudget bool, n *Node) (ok bool) {
	e.withoutLowerNominations(&Pod{Template: tmpl}, n, func() {
		ok = e.FilterNode(tmpl, n) == (Refusal{})
		if ok {
			return
		}
		_, p := e.selectVictimsWithAllFilters(tmpl, n)
		ok = p.feasible && (!withinBudget || p.violations == 0)
	})

	return ok || tmpl.Spec.fallback != nil && e.CanPreemptOn(tmpl.fallback(), withinBudget, n)
}

// selectVictimsWithAllFilters is selectVictims for any template. If need be it makes a dry run: it removes pods from
// the node, and restores them before it returns.
func (e *Engine) selectVictimsWithAllFilters(tmpl Template, n *Node) ([]*Pod, preemptionCost) {
	victims, cost := e.selectVictims(tmpl, n)
	if !cost.feasible || !e.needsDryRun(tmpl) {
		return victims, cost
	}

	if e.isRefusedWhoeverGoes(tmpl, n) {
		return nil, preemptionCost{}
	}

	run := dryRun{e, n, func() bool { return e.filterWithoutFallback(tmpl, n) == Refusal{} }}
	lower := slices.Clone(e.lowerPriorityPods(tmpl.Spec.Priority, n))
	for {
		run.account(-1, lower...)
		if !run.fits() {
			run.account(1, lower...)
			return nil, preemptionCost{}
		}

		victims, cost = e.chooseVictims(n, lower, run)
		run.account(1, victims...)
		if e.affinityOutlasts(tmpl, n, victims) {
			return victims, cost
		}

		// The affinity may need one of these victims, or a gang that they would break. Other victims may do.
		broken, candidates := e.findBrokenGangs(victims), len(lower)
		lower = slices.DeleteFunc(lower, func(p *Pod) bool {
			return slices.Contains(broken, e.gangOf(p)) || slices.Contains(victims, p) && isAffinityPartner(tmpl, p)
		})
		if len(lower) == candidates {
			return nil, preemptionCost{}
		}
	}
}

// isAffinityPartner reports whether a required affinity of the template can count on a pod.
func isAffinityPartner(tmpl Template, p *Pod) bool {
	for _, c := range tmpl.Spec.constraints {
		if c.kind == requiredAffinity && !p.Terminating && slices.Contains(p.Labels.counters, c.counter) {
			return true
		}
	}
	return false
}

// isRefusedWhoeverGoes reports whether a node fails an inter-pod constraint, and has no pod whose eviction could change
// that. This saves a dry run, which all caches would have to catch up with.
func (e *Engine) isRefusedWhoeverGoes(tmpl Template, n *Node) bool {
	if !e.mayBeRejectedForOtherPods(tmpl) {
		return false
	}

	r := e.violatedConstraint(e.topologyStateFor(tmpl), n)
	return r != nil && !r.countsPodBelow(n, tmpl.Spec.Priority)
}

// IsSpreadClosed reports whether a required spread refuses all its domains, and counts no pod that the template may
// evict. Replicas that preempt meet that after every few nominations, and need not visit each node to find out.
func (e *Engine) IsSpreadClosed(tmpl Template) bool {
	if tmpl.Spec.fallback != nil {
		return false
	}

	c := e.topologyStateFor(tmpl)
	for i := range c.counts {
		r := &c.counts[i]
		hasVictim := func(n *Node) bool { return r.countsPodBelow(n, tmpl.Spec.Priority) }
		if r.admitsInTurn() && r.refusesAllDomains(c) && !slices.ContainsFunc(r.counter.nodes, hasVictim) {
			return true
		}
	}
	return false
}

func (r *domainCounts) refusesAllDomains(c *topologyState) bool {
	for d, nodes := range r.domainNodes {
		if _, ok := r.checkDomain(c, int32(d)); ok && nodes > 0 {
			return false
		}
	}
	return true
}

func (r *domainCounts) countsPodBelow(n *Node, priority int32) bool {
	return slices.ContainsFunc(n.Pods, func(p *Pod) bool { return p.Spec.Priority < priority && r.countsPod(p) })
}

// affinityOutlasts reports whether a template's required affinity holds on a node once the victims, their gangs and all
// other leaving pods are gone. The filters count those pods, but the preemptor would come too late for them.
func (e *Engine) affinityOutlasts(tmpl Template, n *Node, victims []*Pod) bool {
	broken := e.findBrokenGangs(victims)
	keepsOne := func(o *Node, c *podCounter) bool {
		count := o.podCountOf(c.id)
		for _, p := range o.Pods {
			leaves := p.Terminating || p.EvictionPlanned || slices.Contains(victims, p) ||
				len(broken) > 0 && slices.Contains(broken, e.gangOf(p))
			count -= int32(BoolToInt(leaves && slices.Contains(p.Labels.counters, c)))
		}
		return count > 0
	}

	isMet, isFirstOfGroup := true, true
	for _, c := range tmpl.Spec.constraints {
		if c.kind != requiredAffinity {
			continue
		}

		isNear, isAnywhere := false, false
		for _, o := range c.counter.nodes {
			if o.Known && o.domains[c.topology] >= 0 && keepsOne(o, c.counter) {
				isNear, isAnywhere = o.domains[c.topology] == n.domains[c.topology], true
			}
			if isNear {
				break
			}
		}
		isMet = isMet && isNear
		isFirstOfGroup = isFirstOfGroup && !isAnywhere && e.matchesSelf(&c, tmpl.Labels)
	}
	return isMet || isFirstOfGroup
}
