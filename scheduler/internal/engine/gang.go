package engine

import (
	"cmp"
	"slices"
)

// CandidateDomains groups the nodes by the value of a label and returns the groups, tightest first, that may
// fit the wanted number of pods of each spec. If among is not empty, only its values are considered.
func CandidateDomains(nodes []*Node, label string, wanted map[*Spec]int64, among map[string]bool) (all [][]*Node) {
	type domain struct {
		nodes []*Node
		room  map[*Spec]int64
		sum   int64
	}

	byValue, order := map[string]*domain{}, []*domain(nil)
	for _, n := range nodes {
		value, has := n.labels[label]
		if !has || len(among) > 0 && !among[value] {
			continue
		}

		d := byValue[value]
		if d == nil {
			d = &domain{room: map[*Spec]int64{}}
			byValue[value], order = d, append(order, d)
		}

		d.nodes = append(d.nodes, n)
		for sp := range wanted {
			room := n.countFitting(sp)
			d.room[sp] += room
			d.sum += room
		}
	}

	order = slices.DeleteFunc(order, func(d *domain) bool {
		for sp, n := range wanted {
			if d.room[sp] < n {
				return true
			}
		}
		return false
	})

	slices.SortStableFunc(order, func(a, b *domain) int { return cmp.Compare(a.sum, b.sum) })
	for _, d := range order {
		all = append(all, d.nodes)
	}

	return all
}

// FindAnchor follows required affinities from p, each to the first of the members that meets it. It returns the member
// at which they end, and the topology of p's own affinity. Without such a partner it returns p and "".
func FindAnchor(p *Pod, members []*Pod) (anchor *Pod, topologyKey string) {
	isAffinity := func(c podConstraint) bool { return c.kind == requiredAffinity }
	for seen := map[*Pod]bool{}; !seen[p]; {
		seen[p] = true
		i := slices.IndexFunc(p.Spec.constraints, isAffinity)
		if i < 0 {
			break
		}

		c := p.Spec.constraints[i]
		partner := slices.IndexFunc(members, func(o *Pod) bool { return slices.Contains(o.Labels.counters, c.counter) })
		if partner >= 0 {
			p, topologyKey = members[partner], cmp.Or(topologyKey, c.topologyKey)
		}
	}
	return p, topologyKey
}

// NeedsMember reports whether one of the members meets the required affinity of p, and p itself does not.
func NeedsMember(p *Pod, members []*Pod) bool {
	return slices.ContainsFunc(p.Spec.constraints, func(c podConstraint) bool {
		meets := func(o *Pod) bool { return slices.Contains(o.Labels.counters, c.counter) }
		return c.kind == requiredAffinity && !meets(p) && slices.ContainsFunc(members, meets)
	})
}

// MeetsAffinity reports whether a known node meets the required affinity of a template.
func (e *Engine) MeetsAffinity(tmpl Template, n *Node) bool {
	c := e.topologyStateFor(tmpl)
	return !slices.ContainsFunc(c.counts, func(r domainCounts) bool {
		_, ok := r.checkDomain(c, n.domains[r.topology])
		return r.kind == requiredAffinity && !ok
	})
}

// CountFeasibleNodes returns a sort key for each spec of the pods: its number of feasible nodes, plus one. With a
// single spec, or too many, nothing is counted and all keys are 0.
func (e *Engine) CountFeasibleNodes(pods []*Pod) map[*Spec]int {
	const maxSpecs = 32
	choices := map[*Spec]int{}
	for _, p := range pods {
		choices[p.Spec] = 0
		if len(choices) > maxSpecs {
			return nil
		}
	}

	if len(choices) > 1 {
		for _, p := range pods {
			if choices[p.Spec] == 0 {
				choices[p.Spec] = e.SummarizeFilters(p.Template).Feasible + 1
			}
		}
	}

	return choices
}
