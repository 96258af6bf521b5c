package netpolicy

// Restricts reports whether a policy isolates the pod with this key, or has a rule that denies it connections, in
// either direction. Policies that only accept do not count, and nor do those that select the pod only as a peer. The
// result is false for an unknown pod. Restricts does not wait for the first Sync.
//
// It is for a program that cannot enforce the policies for some pods, and has to know whether that matters.
func (t *Tracker) Restricts(pod string) bool {
	t.mu.Lock()
	if t.deferred != nil { // there has never been a policy
		t.mu.Unlock()
		return false
	}
	s := snapshotOf(t.withoutDeferredPods())
	t.mu.Unlock()

	p, isKnown := s.pods.Get(stringKey(pod))
	if !isKnown {
		return false
	}

	for _, tiers := range p.classes {
		for _, id := range tiers {
			if class, applies := s.classes.Get(id); applies && class.v.mayDeny() {
				return true
			}
		}
	}

	return false
}

// mayDeny reports whether the class isolates without accepting everything, or has a rule that denies.
func (c *policyClass) mayDeny() bool {
	denies, acceptsAll := c.tier == standardTier, false
	c.forEachRule(func(r *compiledRule) bool {
		denies = denies || r.action == Deny && !r.forUndecided // nobody has written the latter
		acceptsAll = r.action == Accept && r.anyPeer && r.anyPort && c.tier == standardTier
		return !acceptsAll
	})
	return denies && !acceptsAll
}
