package netpolicy

import (
	"slices"

	"github.com/clusterparts/clusterparts"
)

// Of a namespace that is not set, only the name is known. A selector that needs another label is undecided there. A
// guess either way could open a flow, so what is undecided never accepts, and denies where it would deny or pass. A
// Pass must deny too, since following it and ignoring it may each lead to an Accept.

// isUndecided reports whether it depends on labels that are unknown whether s matches sp.
func (sp *namespaceInfo) isUndecided(s *clusterparts.Selector) bool {
	if sp.known || !needsLabels(s) {
		return false
	}

	onName := slices.DeleteFunc(s.Requirements(), isAboutLabels)
	byName, _ := clusterparts.NewSelector(nil, onName...) // they come from a valid selector
	return byName.Matches(clusterparts.Labels{namespaceNameLabel: sp.name})
}

// needsLabels reports whether a selector of namespaces asks for more than the name.
func needsLabels(s *clusterparts.Selector) bool {
	return slices.ContainsFunc(s.Requirements(), isAboutLabels)
}

func isAboutLabels(r clusterparts.Requirement) bool { return r.Key != namespaceNameLabel }

// undecidedPods returns the selection of the pods that p may or may not select, or nil if there can be none.
func (p *podSelection) undecidedPods() *podSelection {
	if p == nil || !needsLabels(p.namespaces) {
		return nil
	}
	return &podSelection{namespaces: p.namespaces, labels: p.labels, undecided: true}
}

// denyUndecidedPeers follows the last rule of direction d with one that denies the peers for which that rule is
// undecided. The new rule's groups are empty while all namespaces are set, so it then adds nothing to the kernel.
func (p *compiledPolicy) denyUndecidedPeers(d directionIndex) {
	r := p.rules[d][len(p.rules[d])-1]
	if r.action == Accept {
		return
	}

	var selections []peerSelection
	for _, q := range r.selections {
		if pods := q.pods.undecidedPods(); pods != nil {
			selections = append(selections, peerSelection{pods: pods})
		}
	}

	if len(selections) > 0 {
		r.action, r.selections, r.forUndecided = Deny, selections, true
		p.rules[d] = append(p.rules[d], r)
	}
}

// compileForUndecided returns the version of p for the pods for which its subject is undecided, or nil if there can be
// none. The groups of p must be linked.
func (p *compiledPolicy) compileForUndecided() *compiledPolicy {
	subject := p.subject.undecidedPods()
	if subject == nil {
		return nil
	}

	// Classes tell policies apart by their keys. This key sorts right after that of p.
	q := &compiledPolicy{
		key:      p.key + "\x00",
		tier:     p.tier,
		priority: p.priority,
		subject:  *subject,
		source:   p.source,
		groups:   p.groups,

		restrictsDNS: p.restrictsDNS,
		publicDNS:    p.publicDNS,
	}

	for d := range numDirections {
		for _, r := range p.rules[d] {
			if r.action != Accept {
				r.action, r.policy = Deny, q
				q.rules[d] = append(q.rules[d], r)
			}
		}
		q.applies[d] = len(q.rules[d]) > 0
	}

	return q
}

// versionOf returns the version of p whose subject can select pods of sp, or nil. It is no method of p, for the reason
// in opaque.go.
func (sp *namespaceInfo) versionOf(p *compiledPolicy) *compiledPolicy {
	switch {
	case sp.isSelectedBy(&p.subject):
		return p
	case p.forUndecided != nil && sp.isSelectedBy(&p.forUndecided.subject):
		return p.forUndecided
	}

	return nil
}

// markSubjects notes that the pods of each version of p have to be recomputed.
func (w *pendingChanges) markSubjects(p *compiledPolicy) {
	w.subjects = append(w.subjects, p.subject)
	if p.forUndecided != nil {
		w.subjects = append(w.subjects, p.forUndecided.subject)
	}
}
