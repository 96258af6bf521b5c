package engine

import (
	"slices"

	"github.com/clusterparts/clusterparts"
)

// scopedLabel is a label within a namespace. A counter is filed under one that it requires, so that a new workload is
// not compared with all others. Every label set has the zero value.
type scopedLabel struct{ namespace, key, value string }

// labelUsers are the label sets that have a label, and the counters that are filed under it.
type labelUsers struct {
	sets     []*LabelSet // at most half of them are released
	released int
	counters []*podCounter
}

func (ls *LabelSet) scopedLabels(yield func(scopedLabel) bool) {
	for key, value := range ls.Labels {
		if !yield(scopedLabel{ls.Namespace, key, value}) {
			return
		}
	}
	yield(scopedLabel{})
}

func (e *Engine) usersOf(label scopedLabel) *labelUsers {
	u := e.byLabel[label]
	if u == nil {
		u = new(labelUsers)
		e.byLabel[label] = u
	}
	return u
}

// rarestLabel returns, of the labels that all pods of a counter have, the one with the fewest label sets.
func (e *Engine) rarestLabel(c *podCounter) (rarest scopedLabel) {
	count := func(label scopedLabel) int {
		if u := e.byLabel[label]; u != nil {
			return len(u.sets) - u.released
		}
		return 0
	}

	for _, m := range c.matchers {
		for _, r := range m.Selector.Requirements() {
			if len(m.Namespaces) == 1 && m.NamespaceSelector == nil && r.Operator == clusterparts.OpIn &&
				len(r.Values) == 1 {
				if label := (scopedLabel{m.Namespaces[0], r.Key, r.Values[0]}); count(label) <= count(rarest) {
					rarest = label
				}
			}
		}
	}

	return rarest
}

func (e *Engine) indexLabelSet(ls *LabelSet) {
	for label := range ls.scopedLabels {
		u := e.usersOf(label)
		u.sets = append(u.sets, ls)
	}
}

// unindexLabelSet takes a label set that is marked as released.
func (e *Engine) unindexLabelSet(ls *LabelSet) {
	for label := range ls.scopedLabels {
		u := e.usersOf(label)
		u.released++
		if 2*u.released > len(u.sets) {
			u.sets, u.released = slices.DeleteFunc(u.sets, func(ls *LabelSet) bool { return ls.released }), 0
		}
		e.dropUnusedLabel(label, u)
	}
}

func (e *Engine) dropUnusedLabel(label scopedLabel, u *labelUsers) {
	if len(u.sets)+len(u.counters) == 0 {
		delete(e.byLabel, label)
	}
}
