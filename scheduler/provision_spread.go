package scheduler

import (
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// spreadDomain is one domain, such as a zone, of a pod's hard spread.
type spreadDomain struct {
	spec   *compiledSpec
	spread Spread
	value  string
}

// containsNode reports whether the spread counts n as part of the domain.
func (d spreadDomain) containsNode(n *Node) bool {
	value, labeled := n.Labels[d.spread.TopologyKey]
	filter := staticFilter{Node: n}
	return labeled && value == d.value && (d.spread.IgnoreAffinity || filter.matchesSelectorAndAffinity(d.spec)) &&
		(!d.spread.HonorTaints || filter.untoleratedTaint(&d.spec.pod) == nil)
}

// domainOffer is a node without room. It makes spreads see the domains that a shape offers and no real node has.
type domainOffer struct {
	node    string
	domains []spreadDomain
}

// spansNodeGroups reports whether the spread is required, and over domains that a shape's labels can name.
func (t Spread) spansNodeGroups() bool { return !t.Soft && t.TopologyKey != clusterparts.LabelHostname }

func (u *scaleUp) offerMissingDomains() error {
	for _, shape := range u.shapes {
		domains := u.fork.missingDomains(&shape.Node, u.left)
		if len(domains) == 0 {
			continue
		}

		shape.Node.Name, shape.Node.Allocatable = "offer", Resources{ResourcePods: 0}
		n := u.fork.newNodeOfShape(shape.Node, len(u.offers))
		if err := u.fork.SetNode(n); err != nil {
			return err
		}

		u.offers = append(u.offers, domainOffer{n.Name, domains})
	}

	return nil
}

// missingDomains returns the domains that a node of the shape would add to the spreads of the pods.
func (s *State) missingDomains(shape *Node, runs []*replicaRun) (missing []spreadDomain) {
	s.lockForRead()
	defer s.mu.Unlock()

	seen := map[*compiledSpec]bool{}
	for _, run := range runs {
		spec := compiledSpecOf(s.lookupPod(run.pods[0]).Spec)
		if seen[spec] {
			continue
		}

		seen[spec] = true
		for _, t := range spec.pod.Spread {
			d := spreadDomain{spec, t, shape.Labels[t.TopologyKey]}
			if t.spansNodeGroups() && d.containsNode(shape) && s.passesStaticFilters(spec, shape) &&
				!slices.ContainsFunc(s.eng.Nodes(), func(n *engine.Node) bool {
					return d.containsNode(s.nodes[n.Name])
				}) {
				missing = append(missing, d)
			}
		}
	}

	return missing
}

// withdrawOffers deletes the offers whose domains are all settled. An empty node would hold back spreads over host
// names.
func (u *scaleUp) withdrawOffers(settled func(spreadDomain) bool) {
	var open []domainOffer
	for _, o := range u.offers {
		o.domains = slices.DeleteFunc(o.domains, settled)
		if len(o.domains) > 0 {
			open = append(open, o)
		} else {
			_ = u.fork.DeleteNode(o.node) // never fails
		}
	}

	u.offers = open
}

// sizeHeldBackBySpread estimates what else a node will take once the other domains have caught up: at most its domain's
// part of each spec's pods. A spread admits a pod or two at a time, by which the smallest shape would always look best.
func (u *scaleUp) sizeHeldBackBySpread(trial *State, node *engine.Node, binds []Placement) (size int64) {
	taken := map[*engine.Spec]int{}
	for _, b := range binds {
		taken[trial.lookupPod(b.Pod).Spec]++
	}

	for _, b := range binds {
		p, run := trial.lookupPod(b.Pod), u.runOf[b.Pod]
		domains := u.countOfferedDomains(compiledSpecOf(p.Spec))
		for ; domains > 0 && taken[p.Spec]*domains < *run.ofSpec &&
			trial.fitsButForSpread(p, node); taken[p.Spec]++ {
			trial.assumePod(nil, p.Template, node, node.DeviceFor(p.Spec))
			size += run.size
		}
	}

	return size
}

func (u *scaleUp) countOfferedDomains(spec *compiledSpec) (most int) {
	for _, t := range spec.pod.Spread {
		values := map[string]bool{}
		for i := range u.shapes {
			if value, ok := u.shapes[i].Node.Labels[t.TopologyKey]; ok && t.spansNodeGroups() {
				values[value] = true
			}
		}
		most = max(most, len(values))
	}

	return most
}

func (s *sharedState) fitsButForSpread(p *engine.Pod, n *engine.Node) bool {
	for _, failure := range s.eng.FilterFailures(p.Template, n) {
		if failure.Filter != engine.FilterSpread {
			return false
		}
	}
	return true
}
