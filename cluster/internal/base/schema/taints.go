package schema

import (
	"slices"

	"github.com/clusterparts/clusterparts/scheduler"
)

// AddTaints returns a node's taints with those of more whose key and effect they lack, since these may occur only once.
func AddTaints(taints, more []scheduler.Taint) []scheduler.Taint {
	for _, t := range more {
		if !slices.ContainsFunc(taints, func(o scheduler.Taint) bool {
			return o.Key == t.Key && o.Effect == t.Effect
		}) {
			taints = append(slices.Clip(taints), t)
		}
	}
	return taints
}
