package engine

import "slices"

// SetReplaced makes the spreads of sp ignore the bound pods with these names. Call it after adding all constraints.
//
// The spec gets a fallback that counts those pods. A domain may have no other node, and the pod would then wait for
// ever, although its spreads allow another domain while the replaced pods run.
func (e *Engine) SetReplaced(sp *Spec, names []string) {
	if len(names) == 0 {
		return
	}

	var key KeyBuilder
	key.AddInts(-2) // no other FitKey begins so
	key.AddStrings(sp.FitKey)

	fallback := *sp
	fallback.FitKey = string(key)
	sp.fallback, sp.replaced = &fallback, slices.Sorted(slices.Values(names))
}

// fallback returns the template to try if no node is feasible for this one. It requires Spec.fallback.
func (k Template) fallback() Template { return Template{k.Spec.fallback, k.Labels} }

// countReplaced returns how many of the pods that a spread's counter has on a node are replaced by sp.
func (n *Node) countReplaced(sp *Spec, c *podCounter) (count int32) {
	for _, p := range n.Pods {
		_, isNamed := slices.BinarySearch(sp.replaced, p.Name)
		isCounted := !p.Terminating && !p.EvictionPlanned && !p.isOutForDryRun
		if isNamed && isCounted && slices.Contains(p.Labels.counters, c) {
			count++
		}
	}
	return count
}
