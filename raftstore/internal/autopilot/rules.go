package autopilot

import (
	"cmp"
	"math"
	"slices"
)

// The rules are those of hashicorp/raft-autopilot, except that a failed voter is removed only if Timing.DeadAfter is
// set.
//
//   - One change at a time, based on the newest configuration.
//   - A new node joins as a learner. It is promoted once it has kept up for Stabilization, and a voter is needed. Odd
//     numbers of voters are preferred, because an even number tolerates no more failures. Among several candidates, one
//     from the zone with the fewest voters wins.
//   - A degraded learner is the last resort. Voting needs no discovery, and the probes show whether the learner works.
//   - A learner that has asked for its vote need not wait for Stabilization, unless it is only to spread the zones.
//   - A node that runs beside an earlier one with its name is not promoted, and does not replace it later.
//   - Promotions come before demotions, and those before removals. Servers that have left (gone, forgotten, or replaced
//     by a new directory with the same name) are removed before those that are only unreachable, and learners before
//     voters.
//   - No change leaves the reachable voters without a majority. At most (voters-1)/2 voters are removed per
//     RemovalWindow. A voter that is only unreachable is removed only if MinVoters remain.
//   - An unreachable voter is not considered dead while the discovery source of this node, or of another reachable
//     voter, reports that it is up or will return, or is itself unreliable.
//   - Demotions end with an odd number of voters, at least MinVoters, so that one wrong hint cannot lower fault
//     tolerance.
//   - handover.go has the rules for a voter that is about to stop.
//   - A leader that is leaving or degraded transfers leadership to a healthy voter that stays.

// planAddressUpdate follows a server that has moved.
func (d *decision) planAddressUpdate() Step {
	for _, m := range d.Servers {
		c, alive := d.reachable[m.ID]
		if alive && c.Addr != m.Addr && d.leaving[m.ID] == "" {
			return Step{d.stepKeepingRole(m), m.ID, c.Addr, "address"}
		}
	}
	return Step{}
}

func (d *decision) stepKeepingRole(m Server) Kind {
	if m.Voter {
		return AddVoter
	}
	return AddLearner
}

// planNewLearner adds a new node as a learner.
func (d *decision) planNewLearner() Step {
	for _, c := range d.Statuses {
		_, ours := d.reachable[c.ID]
		if ours && !hasServer(d.Servers, c.ID) && !d.isGone(c.ID) {
			return Step{AddLearner, c.ID, c.Addr, "new"}
		}
	}
	return Step{}
}

// planPromotion makes a learner a voter.
func (d *decision) planPromotion() Step {
	voters, stay := d.currentVoters(), d.countRemainingVoters()
	var eligible []Server
	for _, m := range d.listFitLearners() {
		// A voter that comes and goes lowers the failure tolerance, so a learner proves itself or vouches for itself.
		if c := d.reachable[m.ID]; d.isStable(c) || c.WantsVote && stay < d.targetVoters {
			eligible = append(eligible, m)
		}
	}

	isUnstable := func(m Server) bool { return d.isCandidate(m) && !d.isStable(d.reachable[m.ID]) }
	if stay < d.targetVoters && slices.ContainsFunc(d.Servers, isUnstable) {
		d.recheckSoon = true
	}

	if len(eligible) == 0 {
		return Step{}
	}

	zones := d.votersPerZone()
	d.sortByPreference(eligible)

	best := eligible[0]
	switch {
	case d.needsVoter(stay, len(eligible)):
		return Step{AddVoter, best.ID, best.Addr, "kept up"}
	case stay == d.targetVoters && len(voters) == stay && d.allReachable(voters) && !d.reachable[best.ID].Degraded:
		// Add an extra voter if that spreads the voters better. A voter of the largest zone is demoted next, which
		// might be impossible while any voter is unreachable.
		if z := d.zoneOfServer(best.ID); z != "" && zones[z]+2 <= d.largestZoneSize(zones) {
			return Step{AddVoter, best.ID, best.Addr, "zone"}
		}
	}

	return Step{}
}

// sortByPreference puts the learners first whose zones have the fewest voters, and the degraded ones last. Those
// that have failed the probes come after all others, and take turns.
func (d *decision) sortByPreference(learners []Server) {
	zones := d.votersPerZone()
	rank := func(m Server) int {
		if d.reachable[m.ID].Degraded {
			return math.MaxInt
		}
		return d.votersInZoneOf(zones, m)
	}

	slices.SortStableFunc(learners, func(a, b Server) int {
		byRejection := d.rejectedAt[a.ID].Compare(d.rejectedAt[b.ID])
		return cmp.Or(byRejection, cmp.Compare(rank(a), rank(b)), cmp.Compare(a.ID, b.ID))
	})
}

// needsVoter reports whether one of so many candidates is to join so many voters. An even number tolerates no more
// failures than the odd one below, so it is only a step to the next. Two voters at least keep each write on two disks.
func (d *decision) needsVoter(voters, candidates int) bool {
	return voters < d.targetVoters && (voters%2 == 0 || voters == 1 || candidates > 1)
}

// mayBecomeVoter reports whether a server is a reachable learner that stays, and that nothing forbids to vote.
func (d *decision) mayBecomeVoter(m Server) bool {
	c, alive := d.reachable[m.ID]
	return !m.Voter && alive && d.leaving[m.ID] == "" && !d.mustBeLearner(c) && !c.YieldsVote
}

// isCandidate reports whether a server only has to keep up in order to be eligible for a vote.
func (d *decision) isCandidate(m Server) bool {
	c := d.reachable[m.ID]
	return d.mayBecomeVoter(m) && (!c.Degraded || d.isStable(c)) && !d.isDuplicate(m.ID)
}

// listFitLearners returns the candidates that have caught up. In a young cluster an empty log is within MaxLag too,
// although the leader may be unable to reach that learner.
func (d *decision) listFitLearners() (fit []Server) {
	for _, m := range d.Servers {
		c := d.reachable[m.ID]
		hasCaughtUp := !c.CaughtUpSince.IsZero() && (c.Applied > 0 || !c.WantsVote)
		if d.isCandidate(m) && hasCaughtUp {
			fit = append(fit, m)
		}
	}
	return fit
}

func (d *decision) isStable(c PeerStatus) bool {
	return !c.CaughtUpSince.IsZero() && d.Now.Sub(c.CaughtUpSince) >= d.Stabilization
}

func (d *decision) allReachable(servers []Server) bool {
	return !slices.ContainsFunc(servers, func(m Server) bool { _, alive := d.reachable[m.ID]; return !alive })
}

// votersInZoneOf returns the number of voters in a server's zone. A server without a zone ranks last.
func (d *decision) votersInZoneOf(zones map[string]int, m Server) int {
	if z := d.zoneOfServer(m.ID); z != "" {
		return zones[z]
	}
	return d.targetVoters + 1
}

// largestZoneSize returns the most voters in any zone that has a voter other than this node.
func (d *decision) largestZoneSize(zones map[string]int) (most int) {
	for _, m := range d.currentVoters() {
		if m.ID != d.Self.ID && d.remainsVoter(m) {
			most = max(most, zones[d.zoneOfServer(m.ID)]) // zones[""] is 0
		}
	}
	return most
}

// planLeaderTransfer picks another leader if this one is degraded, leaving, or to become a learner.
func (d *decision) planLeaderTransfer() Step {
	me := slices.IndexFunc(d.Servers, func(m Server) bool { return m.ID == d.Self.ID })
	why, leastReach := "", 0
	switch {
	case me < 0 || !d.Servers[me].Voter:
		return Step{}
	case d.leaving[d.Self.ID] != "":
		// A leader never takes away its own vote, here or below: Raft would step down without a successor.
		why = d.leaving[d.Self.ID]
	case !d.remainsVoter(d.Servers[me]) && d.canDemote(d.Servers[me]):
		why = "to be a learner"
	case d.canYield(d.Servers[me]):
		why = reasonYields
	case d.Self.Degraded && d.Now.Sub(d.termStart) >= d.Stabilization:
		// Its hints about the others are unreliable. The delay keeps leadership from circling.
		why, leastReach = "unwell", d.Proof.Reach(d.Self.ID) // a voter with less would hand leadership back
	default:
		return Step{}
	}

	var best PeerStatus
	for _, m := range d.currentVoters() {
		c, alive := d.reachable[m.ID]
		if m.ID == d.Self.ID || !alive || !d.remainsVoter(m) || c.CaughtUpSince.IsZero() {
			continue
		}

		// Such a successor would hand leadership on at once. It is better than none only if this node has to go.
		if c.Degraded && !d.Self.YieldsVote || c.YieldsVote && d.leaving[d.Self.ID] == "" {
			continue
		}

		reach := d.Proof.Reach(m.ID)
		isBetter := cmp.Or(cmp.Compare(reach, d.Proof.Reach(best.ID)), cmp.Compare(c.Applied, best.Applied)) > 0
		if reach >= leastReach && (best.ID == "" || isBetter) {
			best = c
		}
	}

	if best.ID == "" {
		return Step{}
	}

	return Step{Kind: TransferLeadership, ID: best.ID, Reason: why}
}

// planDemotion demotes a voter that must be a learner or yields its vote, or a surplus voter.
func (d *decision) planDemotion() Step {
	voters := d.currentVoters()
	for _, m := range voters {
		if m.ID != d.Self.ID && d.leaving[m.ID] == "" && !d.remainsVoter(m) && d.canDemote(m) {
			return Step{Kind: Demote, ID: m.ID, Reason: "to be a learner"}
		}
	}

	if d.countStayingVoters()-1 < max(d.targetVoters, MinVoters) ||
		slices.ContainsFunc(voters, func(m Server) bool { return d.leaving[m.ID] != "" }) {
		return Step{} // a pending removal reduces the voters anyway
	}

	zones := d.votersPerZone()
	var worst Server
	for _, m := range voters {
		if m.ID == d.Self.ID || !d.remainsVoter(m) || !d.hasQuorumWithout(m.ID) {
			continue
		}
		if worst.ID == "" || d.demotionScore(zones, m) >= d.demotionScore(zones, worst) {
			worst = m
		}
	}

	if worst.ID == "" {
		return Step{}
	}

	return Step{Kind: Demote, ID: worst.ID, Reason: "one too many"}
}

// demotionScore ranks voters for demotion: first by the size of their zone, then unreachable before reachable.
func (d *decision) demotionScore(zones map[string]int, m Server) int {
	n := 2 * zones[d.zoneOfServer(m.ID)]
	if _, alive := d.reachable[m.ID]; !alive {
		n++
	}
	return n
}

// canDemote reports whether a voter that must be a learner can become one now. A hint may be wrong, so it takes effect
// only if the voters that remain tolerate a failure, and none of them is superfluous.
func (d *decision) canDemote(m Server) bool {
	stay := d.countRemainingVoters()
	return stay >= MinVoters && stay%2 == 1 && d.hasQuorumWithout(m.ID)
}

// planRemoval removes a server that is gone, replaced or dead. The dead come last: they may return, and the other
// removals may leave too few voters to do without them.
func (d *decision) planRemoval() Step {
	order := func(m Server) int {
		n := 0
		if m.Voter {
			n++
		}
		if d.leaving[m.ID] == reasonDead {
			n += 2
		}
		return n
	}

	servers := slices.Clone(d.Servers)
	slices.SortStableFunc(servers, func(a, b Server) int { return cmp.Or(order(a)-order(b), cmp.Compare(a.ID, b.ID)) })
	for _, m := range servers {
		why := d.leaving[m.ID]
		if why == "" || m.ID == d.Self.ID {
			continue
		}
		if m.Voter && !d.reserveVoterRemoval(m, why) {
			d.recheckSoon = d.recheckSoon || why != reasonDead
			continue
		}
		return Step{Kind: Remove, ID: m.ID, Reason: why}
	}

	return Step{}
}

// reserveVoterRemoval reports whether a voter may be removed now, and if so counts it against the window's limit.
func (d *decision) reserveVoterRemoval(m Server, why string) bool {
	voters := d.currentVoters()
	switch {
	case !d.hasQuorumWithout(m.ID):
		// The removal could be neither committed nor undone.
		return false
	case d.departs(m) && d.delaysRemoval():
		// The standby votes first, so that whoever waits for the removal can rely on the voters afterwards.
		return false
	case d.reachable[m.ID].YieldsVote:
		// It asks itself, so no wrong hint is behind this.
		return true
	case why == reasonDead && len(voters)-1 < MinVoters:
		// It may be rebooting, whatever it has said. Three voters can use it when it returns, and two cannot.
		return false
	case why == reasonReplaced && !d.isVoteTakenOver(m):
		// A lost disk must not lower the number of voters, and the successor may never catch up.
		return false
	}

	// A discovery source that is wrong about many voters at once takes away only a minority of them.
	if !d.Now.Before(d.windowEnd) {
		d.windowEnd, d.removalsLeft = d.Now.Add(d.RemovalWindow), max(1, (len(voters)-1)/2)
	}
	if d.removalsLeft == 0 {
		return false
	}

	d.removalsLeft--
	return true
}

// isVoteTakenOver reports whether the successor of a replaced voter votes, or a standby has come before it.
func (d *decision) isVoteTakenOver(old Server) bool {
	hasEnoughVoters := !d.needsVoter(d.countRemainingVoters(), 1)
	return slices.ContainsFunc(d.Servers, func(m Server) bool {
		return d.isReplacement(m, old) && (m.Voter || hasEnoughVoters && d.isStable(d.reachable[m.ID]))
	})
}
