package netpolicy

import "errors"

// The labels of a namespace that is not set are unknown. Selectors that need them fail closed, which may deny more
// than was meant, so such a namespace is reported. The callers of these methods hold mu.

var errNamespaceUnset = errors.New("rules that need its labels may deny its pods, and never accept; call SetNamespace")

// logIfUnset logs once that a namespace has pods and is not set. Before the first Sync the namespace may yet come.
func (t *Tracker) logIfUnset(namespace string) {
	if t.synced && t.countPodsIfUnset(namespace) > 0 {
		_ = t.unset.Record("Namespace "+namespace, errNamespaceUnset)
	} else {
		t.unset.Forget("Namespace " + namespace)
	}
}

// countPodsIfUnset returns the number of pods in a namespace, or 0 if the namespace is set.
func (t *Tracker) countPodsIfUnset(namespace string) (pods int) {
	if sp, ok := builderOf(t).namespaces.Get(stringKey(namespace)); ok {
		if sp.known {
			return 0
		}
		pods = sp.pods.Len()
	}

	if t.deferred != nil {
		pods += len(t.deferred.byNamespace[namespace])
	}

	return pods
}

// namespacesInUse returns the names of the namespaces that are set, or have pods or policies.
func (t *Tracker) namespacesInUse() map[string]bool {
	names := map[string]bool{}
	for _, sp := range builderOf(t).namespaces.All() {
		names[sp.name] = true
	}

	if t.deferred != nil {
		for name := range t.deferred.byNamespace {
			names[name] = true
		}
	}

	return names
}
