package engine

import (
	"cmp"
	"slices"
)

// CandidateDomains groups the nodes by the value of a label and returns up to limit groups, tightest first, that may
// fit the wanted number of pods of each spec. If among is not empty, only its values are considered.
func (e *Engine) CandidateDomains(
	label string, wanted map[*Spec]int64, among map[string]bool, limit int,
) (all [][]*Node) {
	type domain struct {
		nodes []*Node
		room  map[*Spec]int64
		sum   int64
	}

	byValue, order := map[string]*domain{}, []*domain(nil)
	for _, n := range e.byName {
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
	for _, d := range order[:min(len(order), limit)] {
		all = append(all, d.nodes)
	}

	return all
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
