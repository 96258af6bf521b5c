package netpolicy

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// cutDelay is how long Follow puts off a cut for a Sync. A program need not call Sync after each change.
const cutDelay = time.Second

// cutState is what an Enforcer knows about established flows. It is guarded by the table's lock.
type cutState struct {
	committed   *Policies // nil before the first commit
	checked     *Policies // the last policies that left nothing to cut; nil until the flows have been read once
	hasCutFlows bool      // as of the last reading
	isDue       bool      // policies or labels have changed since checked

	// wasRestricted has the addresses that had policies in the table of an earlier process. It stands in for checked.
	wasRestricted [numDirections]map[netip.Addr]bool
	dryRun        map[conntrack.Tuple]bool // flows that a dry run would have cut
}

// readRestrictedAddrs sets wasRestricted, before the first commit.
func (e *Enforcer) readRestrictedAddrs(ctx context.Context, table *nft.Plan) error {
	for d := range numDirections {
		found := map[netip.Addr]bool{}
		e.cuts.wasRestricted[d] = found
		for tier := range numTiers {
			err := e.readAddrs(ctx, table, rules.ClassSet(d, tier), func(a netip.Addr, _ string) { found[a] = true })
			if err != nil {
				return err
			}
		}
	}

	return nil
}

// cutAfterCommit cuts the flows that p has come to forbid, or puts that off if p is partial. The caller holds the
// table's lock, and p is in force.
func (e *Enforcer) cutAfterCommit(ctx context.Context, p *Policies, isPartial bool) error {
	c := &e.cuts
	c.isDue = c.isDue || c.committed == nil || e.policiesOrLabelsDiffer(c.committed, p)
	c.committed = p

	if !c.isDue {
		c.checked = p
	} else if !isPartial {
		return e.cutForbiddenFlows(ctx)
	}
	return nil
}

// completePolicies declares that no change is missing from the policies, and makes the cut that was put off, if any.
func (e *Enforcer) completePolicies(ctx context.Context) error {
	ctx, end, err := e.owner.BeginCall(ctx)
	if err != nil {
		return err
	}
	defer end()

	e.mu.Lock()
	if e.isPartial {
		e.isPartial = false
		e.desiredSeq++
		e.completeSeq = e.desiredSeq
	}
	seq := e.completeSeq
	e.mu.Unlock()

	return e.commitUpTo(ctx, seq)
}

// policiesOrLabelsDiffer reports whether anything that a guarded pod's flows depend on has changed, other than the
// presence of pods and the addresses of names. It takes time proportional to the change.
func (e *Enforcer) policiesOrLabelsDiffer(before, after *Policies) (differ bool) {
	old, now, index := snapshotOf(before), snapshotOf(after), elementsOf(e)
	differ = e.cuts.hasCutFlows && now.policyCount < old.policyCount // a policy's pods may have gone with it

	isNew := func(p *compiledPolicy) bool {
		return !p.hasSameSource(old.policyByKey(strings.TrimSuffix(p.key, "\x00"))) // see compileForUndecided
	}
	old.classes.Diff(&now.classes,
		func(n contentID, _ refCounted[*policyClass], _ bool, c refCounted[*policyClass], has bool) {
			differ = differ || has && index.guarded[n] > 0 && slices.ContainsFunc(c.v.policies, isNew)
		})

	// A peer's labels matter through the groups that the rules of guarded pods select.
	isUsedAndMissing := func(from []contentID) func(contentID) bool {
		return func(g contentID) bool { return len(index.classesByGroup[g]) > 0 && !slices.Contains(from, g) }
	}
	old.pods.Diff(&now.pods, func(_ stringKey, x *podInfo, had bool, y *podInfo, has bool) {
		if differ || !had || !has || len(x.claimed) == 0 || len(y.claimed) == 0 {
			return
		}

		differ = x.classes != y.classes && index.target.Guards(&y.pod) || !slices.Equal(x.ports, y.ports) ||
			slices.ContainsFunc(x.groups, isUsedAndMissing(y.groups)) ||
			slices.ContainsFunc(y.groups, isUsedAndMissing(x.groups))
	})

	old.nodes.Diff(&now.nodes, func(_ stringKey, x nodeInfo, had bool, y nodeInfo, has bool) {
		differ = differ || had && has && now.hostGroups.Len() > 0 && !maps.Equal(x.Labels, y.Labels)

		// A pod may have connected to another machine's new address before the news came.
		differ = differ || has && y.gainsAddress(x) && index.deniesWholeNodes(now)
	})

	return differ
}

// hasSameSource reports whether p and q are equal, although they may have been compiled twice. q may be nil.
func (p *compiledPolicy) hasSameSource(q *compiledPolicy) bool {
	return p == q || q != nil && reflect.DeepEqual(p.source, q.source)
}

// cutForbiddenFlows marks the conntrack entries that the committed policies have come to forbid, and unmarks those that
// they allow again. The table resets or drops packets of marked flows.
func (e *Enforcer) cutForbiddenFlows(ctx context.Context) (err error) {
	var flows []conntrack.Flow
	if !e.owner.HasNoFlows() {
		flows, err = e.owner.Conntrack.AllFlows(ctx)
	}
	if err != nil {
		return fmt.Errorf("netpolicy: cutting flows: %w", err)
	}

	used := map[netip.Addr]bool{}
	for _, f := range flows {
		used[canonicalAddr(f.Reply.Src.Addr())] = true
	}

	e.mu.Lock()
	maps.DeleteFunc(e.expiredNames, func(x domainAddr, _ bool) bool { return !used[x.addr] })
	expired := maps.Clone(e.expiredNames)
	e.mu.Unlock()

	// With the expired names, so that expiry never cuts a flow.
	change := policyChange{target: e.target, wasRestricted: e.cuts.wasRestricted}
	change.after = e.cuts.committed.withOverlay(nil, expired)
	if e.cuts.checked != nil {
		change.before = e.cuts.checked.withOverlay(nil, expired)
	}

	e.cuts.hasCutFlows = false
	revoked := func(f conntrack.Flow) bool {
		isCut := change.cuts(f, f.Mark&nft.MarkPolicyRevoked != 0 || e.cuts.dryRun[f.Orig])
		e.cuts.hasCutFlows = e.cuts.hasCutFlows || isCut
		return isCut
	}

	var marked uint64
	if e.cfg.DryRun { // a mark would outlive the dry run
		would := map[conntrack.Tuple]bool{}
		for _, f := range flows {
			if revoked(f) {
				would[f.Orig] = true
				if !e.cuts.dryRun[f.Orig] {
					marked++
				}
			}
		}

		e.cuts.dryRun = would
	} else {
		marked, err = e.owner.Conntrack.MarkRevoked(ctx, flows, nft.MarkPolicyRevoked, revoked)
		if err != nil {
			return fmt.Errorf("netpolicy: cutting flows: %w", err)
		}
	}

	e.mu.Lock()
	e.stats.Cut += marked
	e.mu.Unlock()

	e.cuts.checked, e.cuts.isDue = e.cuts.committed, false
	clear(e.cuts.wasRestricted[:])
	return nil
}

// policyChange decides which established flows a change of policies or labels cuts.
type policyChange struct {
	target        Target
	before, after *Policies // before is nil at the start of the process
	wasRestricted [numDirections]map[netip.Addr]bool
}

// cuts reports whether the policies of a guarded end forbid f. Like the first packet, f is evaluated by its original
// source and its destination after DNAT, which is the source of the replies.
func (c *policyChange) cuts(f conntrack.Flow, isCut bool) bool {
	flow := Flow{Src: f.Orig.Src, Dst: f.Reply.Src, Proto: protocolOfNumber(f.Orig.Proto)}
	flow.Service = f.Orig.Dst != f.Reply.Src
	src, dst := flow.Src.Addr(), flow.Dst.Addr()
	fromHere, toHere := c.after.isGuardedAt(c.target, src), c.after.isGuardedAt(c.target, dst)

	// The rules accept these flows without the policies.
	staysInside := len(c.target.Pods) > 0 && src != dst &&
		(fromHere || src.IsLoopback()) && (toHere || dst.IsLoopback())
	if staysInside || f.Status&conntrack.Expected != 0 {
		return false
	}

	d := c.after.Allowed(flow)
	return fromHere && !d.Egress.Allows() && (isCut || !c.mayBeAllowed(flow, dirEgress)) ||
		toHere && !d.Ingress.Allows() && (isCut || !c.mayBeAllowed(flow, dirIngress))
}

// mayBeAllowed reports whether a denied flow may be denied only because its peer is forgotten: a pod that has gone or
// finished, or a name that was resolved before a restart. Such a flow stays while each rule that can have allowed it
// stays.
func (c *policyChange) mayBeAllowed(f Flow, d directionIndex) bool {
	own, peer := f.endsOf(d)
	now := snapshotOf(c.after)
	pod, _ := now.lookupAddress(peer)
	isKnown := pod != nil || now.nodeByAddress(peer) != "" // then only its name can be forgotten

	groups := now.groupsThatAllow(f, d, isKnown)
	if isKnown && len(groups) == 0 {
		return false
	}

	if c.before == nil {
		// If the pod was open, its policies are new, and an unknown peer is no pod that they have allowed.
		isName := func(g *peerGroup) bool { return g.domain != "" }
		return len(groups) > 0 && c.wasRestricted[d][own] || !isKnown && slices.ContainsFunc(groups, isName)
	}

	decision := c.before.Allowed(f)
	wasAllowed := [numDirections]Step{dirIngress: decision.Ingress, dirEgress: decision.Egress}[d].Allows()
	if isKnown && wasAllowed { // its labels may have changed
		return false
	}

	old := snapshotOf(c.before)
	if slices.EqualFunc(old.policiesAt(own, d), now.policiesAt(own, d), (*compiledPolicy).hasSameSource) {
		return true
	}

	// If the flow was allowed as it is, nothing was forgotten.
	if pod, _ := old.lookupAddress(peer); pod == nil && wasAllowed {
		return false
	}

	former := old.groupsThatAllow(f, d, isKnown)
	isRemoved := func(g *peerGroup) bool { return !slices.ContainsFunc(groups, g.isWithin) }
	return len(former) > 0 && !slices.ContainsFunc(former, isRemoved)
}

// isWithin reports whether other is g, or a wildcard that matches all names of g.
func (g *peerGroup) isWithin(other *peerGroup) bool {
	return g.id == other.id || g.domain != "" && domainMatches(other.domain, g.domain)
}

// endsOf returns the address whose policies decide direction d, and the other one.
func (f Flow) endsOf(d directionIndex) (own, peer netip.Addr) {
	if d == dirEgress {
		return canonicalAddr(f.Src.Addr()), canonicalAddr(f.Dst.Addr())
	}
	return canonicalAddr(f.Dst.Addr()), canonicalAddr(f.Src.Addr())
}

// policiesAt returns the policies of all tiers that apply to the pod at a.
func (s *snapshot) policiesAt(a netip.Addr, d directionIndex) (policies []*compiledPolicy) {
	if pod, _ := s.lookupAddress(a); pod != nil {
		for _, n := range pod.classes[d] {
			if c, ok := s.classes.Get(n); ok {
				policies = append(policies, c.v.policies...)
			}
		}
	}
	return policies
}

// groupsThatAllow returns the groups of pods and names that would be allowed in place of the peer of f. If the peer is
// known, they are the names that would be allowed if they had its address.
func (s *snapshot) groupsThatAllow(f Flow, d directionIndex, isKnown bool) (groups []*peerGroup) {
	own, peer := f.endsOf(d)
	pod, _ := s.lookupAddress(own)
	target, _ := s.lookupAddress(canonicalAddr(f.Dst.Addr()))

	base := s.blocks.identityOf(peer)
	if isKnown {
		_, base = s.lookupAddress(peer)
	}

	for _, p := range s.policiesAt(own, d) {
		for _, g := range p.groups {
			if g.domain == "" && (g.pods == nil || isKnown) {
				continue
			}

			member := &identity{groups: append(slices.Clone(base.groups), g.id)}
			slices.Sort(member.groups)

			step := s.evaluateDirection(pod, d, member, f.canonicalProto(), f.Dst.Port(), target, false)
			if step.Allows() {
				groups = append(groups, g)
			}
		}
	}

	return groups
}

// isGuardedAt reports whether t enforces the policies of the pod at a.
func (p *Policies) isGuardedAt(t Target, a netip.Addr) bool {
	pod, ok := snapshotOf(p).podByAddress(canonicalAddr(a))
	at := rules.Target(t)
	return ok && at.Guards(&pod)
}
