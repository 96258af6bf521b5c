package engine

import (
	"cmp"
	"slices"
)

// CandidateDomains groups the nodes by the value of a label and returns the groups, tightest first, that may
// fit the wanted number of pods of each spec.
func CandidateDomains(nodes []*Node, label string, wanted map[*Spec]int64) (all [][]*Node) {
	type domain struct {
		nodes []*Node
		room  map[*Spec]int64
		sum   int64
	}

	byValue, order := map[string]*domain{}, []*domain(nil)
	for _, n := range nodes {
		value, has := n.labels[label]
		if !has {
			continue
		}

		d := byValue[value]
		if d == nil {
			d = &domain{room: map[*Spec]int64{}}
			byValue[value], order = d, append(order, d)
		}

		d.nodes = append(d.nodes, n)
		for sp := range wanted {
			room := n.CountFitting(sp)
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

// HasRunningMembers reports whether a pod of the spec's gang runs, or is assumed to run, on a known node.
func (sp *Spec) HasRunningMembers() bool {
	return slices.ContainsFunc(sp.members.nodes, func(n *Node) bool { return n.Known })
}

// NearGang returns a member's template with one more constraint: its domain of a topology must have a running member.
// The caches keep that like any other constraint, so a member that joins visits neither the nodes nor the others.
func (e *Engine) NearGang(tmpl Template, label string) Template {
	near := podConstraint{kind: nearGang, topology: e.topologyID(label), topologyKey: label, counter: tmpl.Spec.members}
	return tmpl.withConstraints(append(slices.Clip(tmpl.Spec.constraints), near))
}

// NodesNearGang returns the nodes that meet the constraint of NearGang, or all nodes if label is "".
func (e *Engine) NodesNearGang(tmpl Template, label string) []*Node {
	if label == "" {
		return e.byName
	}
	near := e.NearGang(tmpl.withConstraints(nil), label)
	return slices.DeleteFunc(slices.Clone(e.byName), func(n *Node) bool { return !e.MeetsAffinity(near, n) })
}

// WithoutAffinity returns the template without its required affinity.
func (k Template) WithoutAffinity() Template {
	return k.withConstraints(slices.DeleteFunc(slices.Clone(k.Spec.constraints), podConstraint.isAffinity))
}

// withConstraints returns a template to select nodes with, and not to give to a pod.
func (k Template) withConstraints(constraints []podConstraint) Template {
	sp := *k.Spec
	sp.constraints = constraints
	if sp.fallback != nil {
		sp.fallback = k.fallback().withConstraints(constraints).Spec
	}
	return Template{&sp, k.Labels}
}

func (b podConstraint) isAffinity() bool { return b.kind == requiredAffinity }

// FindAnchor follows required affinities from p, each to the first of the members that meets it. It returns the member
// at which they end, and the topology of p's own affinity. Without such a partner it returns p and "".
func FindAnchor(p *Pod, members []*Pod) (anchor *Pod, topologyKey string) {
	for seen := map[*Pod]bool{}; !seen[p]; {
		seen[p] = true
		i := slices.IndexFunc(p.Spec.constraints, podConstraint.isAffinity)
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

// MeetsAffinity reports whether a known node meets the required affinity of a template, and that of NearGang.
func (e *Engine) MeetsAffinity(tmpl Template, n *Node) bool {
	c := e.topologyStateFor(tmpl)
	return !slices.ContainsFunc(c.counts, func(r domainCounts) bool {
		_, ok := r.checkDomain(c, n.domains[r.topology])
		return (r.kind == requiredAffinity || r.kind == nearGang) && !ok
	})
}

// CountFeasibleNodes returns a sort key for each spec of the pods: its number of feasible nodes. With a single spec,
// or too many, nothing is counted and all keys are 0.
func (e *Engine) CountFeasibleNodes(pods []*Pod) map[*Spec]int {
	const maxSpecs = 32
	first := map[*Spec]*Pod{}
	for _, p := range pods {
		first[p.Spec] = cmp.Or(first[p.Spec], p)
	}
	if len(first) == 1 || len(first) > maxSpecs {
		return nil
	}

	choices := map[*Spec]int{}
	for sp, p := range first {
		choices[sp] = e.SummarizeFilters(p.Template).Feasible
	}
	return choices
}
