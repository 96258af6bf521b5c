package netpolicy

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// ErrUnknownNode means that Config.Node is not spelt as in the input. Apply and Follow return it, and leave the table
// as it was, if the first policies have neither that Node nor a pod on it, but have other Nodes, or a pod to which one
// of Config.PodLinks leads. At any other time, such a pod gives a *LinkError that matches ErrUnknownNode. A node
// without pods is no error.
var ErrUnknownNode = errors.New("netpolicy: unknown node")

// checkNodeKnown checks only the first policies: a node that is deleted later must not freeze the rules of its pods.
func (e *Enforcer) checkNodeKnown(ctx context.Context, policies *Policies) error {
	s := snapshotOf(policies)
	e.mu.Lock()
	first := e.policies == nil
	e.mu.Unlock()

	if !first || e.cfg.Node == "" || len(e.cfg.Pods) > 0 || s.nodes.Has(stringKey(e.cfg.Node)) {
		return nil
	}

	for _, p := range s.pods.All() {
		if p.pod.Node == e.cfg.Node {
			return nil
		}
	}

	if s.nodes.Len() > 0 {
		return fmt.Errorf("%w: %q is none of the %d nodes, and no pod runs on it",
			ErrUnknownNode, e.cfg.Node, s.nodes.Len())
	}

	return e.owner.Do(ctx, func(context.Context) error {
		if e.local != nil { // another call has come first
			return nil
		}

		t, l := rules.Target(e.target), newPodLinks(e.linkWatcher)
		l.readTopology(policies)
		for a, x := range l.routed {
			if err := l.findForeignPod(x.link, []netip.Addr{a}, &t); err != nil {
				// No LinkError, which would promise that the rules are installed.
				return fmt.Errorf("%w: %s", ErrUnknownNode, err.describe())
			}
		}

		return nil
	})
}

// linkErrors returns a *LinkError for each link on which the policies do not hold, or nil.
func (e *Enforcer) linkErrors() error {
	e.mu.Lock()
	defer e.mu.Unlock()

	var errs []error
	for _, err := range e.linkErrs {
		errs = append(errs, new(*err))
	}
	return errors.Join(errs...)
}

// coverage counts what a table guards.
type coverage struct {
	pods, selected int
	addrs          [len(nft.IPFamilies)]int
	unreadLabels   map[*podInfo]struct{}
}

func (c *coverage) countAddrs() int { return c.addrs[0] + c.addrs[1] }

// countAddress counts an address of a guarded pod in (by = 1) or out (by = -1). A pod counts with its first address.
func (c *coverage) countAddress(a netip.Addr, p *podInfo, by int) {
	c.addrs[nft.FamilyOf(a).Index] += by
	if a != p.claimed[0] {
		return
	}
	c.pods += by
	c.countUnreadLabels(p, by)
	if isSelected(p) {
		c.selected += by
	}
}

// recordCoverage publishes what the last commit guards, and checks the host again if a family or a problem of the
// links came or went. The caller holds the table's lock.
func (e *Enforcer) recordCoverage() {
	c := elementsOf(e).coverage
	families := [...]bool{c.addrs[0] > 0, c.addrs[1] > 0}
	e.logUnreadLabels(c.unreadLabels)

	t, l := rules.Target(e.target), e.local.links
	proven := linkReport{pods: c.pods, selected: c.selected} // inside a pod, every link is filtered
	if !t.InsidePods() {
		l.check(&t)
		proven = l.report
	}

	var problems []string
	if l.readErr != nil {
		problems = append(problems, "unchecked: "+l.readErr.Error())
	}
	for _, err := range proven.errs {
		problems = append(problems, err.describe())
	}

	if l.readErr != nil && !t.InsidePods() { // an outdated list proves nothing
		proven = linkReport{errs: append(slices.Clip(proven.errs), &LinkError{
			Link:    "*",
			Problem: "is unchecked: " + l.readErr.Error(),
			Remedy:  "try again",
			cause:   l.readErr,
		})}
	}

	e.mu.Lock()
	e.stats.UnreadLabels = len(c.unreadLabels)
	changed := families != e.families || !slices.Equal(problems, e.linkProblems)
	e.families, e.linkProblems, e.linkErrs = families, problems, proven.errs
	e.stats.Guarded, e.stats.Selected, e.stats.Unprotected = proven.pods, proven.selected, c.pods-proven.pods
	e.mu.Unlock()

	if changed {
		e.owner.CheckHost()
	}
}

// hostNeeds returns what the host must have for the pods that are guarded, and for those that PodPrefixes announces.
func (e *Enforcer) hostNeeds() nft.HostNeeds {
	e.mu.Lock()
	families, t, linkProblems := e.families, rules.Target(e.target), e.linkProblems
	e.mu.Unlock()

	for _, p := range t.PodPrefixes {
		families[nft.FamilyOf(p.Addr()).Index] = true
	}

	return nft.HostNeeds{
		Kernel:       nft.KernelVersion{5, 7},
		Ranges:       true,
		IPv4:         families[0],
		IPv6:         families[1],
		Forwarding:   !t.InsidePods(),
		LinkProblems: linkProblems,
	}
}
