package autopilot

import (
	"maps"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// decision is a View with the facts derived from it.
type decision struct {
	*Planner
	View
	reachable    map[datadir.NodeID]PeerStatus // including this node
	reporters    []PeerStatus                  // the other reachable nodes that list any node as gone
	leaving      map[datadir.NodeID]string     // the reason for each server's removal; "" if it stays
	targetVoters int
	unheard      int // learners of which this node has no status at all
	recheckSoon  bool
}

func (p *Planner) newDecision(v View) *decision {
	if p.lastSeen == nil || p.term != v.Term {
		p.term, p.termStart, p.lastSeen, p.unreachable =
			v.Term, v.Now, map[datadir.NodeID]time.Time{}, map[datadir.NodeID]bool{}
		p.rejectedAt = map[datadir.NodeID]time.Time{}
		if v.Now.Sub(p.followedAt) > p.Stabilization {
			p.silentSince = nil
		}
	}

	maps.DeleteFunc(p.rejectedAt, func(_ datadir.NodeID, at time.Time) bool {
		return v.Now.Sub(at) > 6*p.Stabilization
	})

	p.ReachabilityChanges = nil
	d := &decision{
		Planner: p, View: v, reachable: map[datadir.NodeID]PeerStatus{v.Self.ID: v.Self},
		leaving: map[datadir.NodeID]string{},
	}

	for _, c := range v.Statuses {
		if c.Cluster != v.Self.Cluster || c.ID == v.Self.ID {
			continue
		}
		d.reachable[c.ID] = c
		if len(c.Gone) > 0 {
			d.reporters = append(d.reporters, c)
		}
	}

	d.targetVoters = v.Self.Voters
	in := map[datadir.NodeID]bool{}
	for _, m := range v.Servers {
		in[m.ID] = true
		c, alive := d.reachable[m.ID]
		if _, known := p.lastSeen[m.ID]; alive || !known {
			p.lastSeen[m.ID] = v.Now
		}
		if alive {
			delete(p.silentSince, m.ID)
		}

		if silent := !alive && v.Now.Sub(p.lastSeen[m.ID]) >= p.UnreachableAfter; silent != p.unreachable[m.ID] {
			p.unreachable[m.ID] = silent
			p.ReachabilityChanges = append(p.ReachabilityChanges, ReachabilityChange{m.ID, silent})
		}

		if d.isUnheardLearner(m) {
			d.unheard++
		}
		if alive && m.Voter {
			d.targetVoters = max(d.targetVoters, c.Voters) // while the settings differ, no server loses its vote
		}
	}

	for id := range p.lastSeen {
		if !in[id] {
			delete(p.lastSeen, id)
			delete(p.unreachable, id)
		}
	}

	for _, m := range v.Servers {
		d.leaving[m.ID] = d.removalReason(m)
	}

	p.NameConflicts = d.findNameConflicts()
	return d
}

// Reasons for removing a server.
const (
	reasonGone     = "gone"
	reasonReplaced = "replaced"
	reasonStopped  = "stopped"
	reasonDead     = "silent for too long"
)

func (d *decision) removalReason(m Server) string {
	_, alive := d.reachable[m.ID]
	switch {
	case d.isGone(m.ID):
		// An operator or a discovery source has said so, which holds even if the node still runs.
		return reasonGone
	case alive:
		// All other reasons are inferred from silence.
		return ""
	case slices.ContainsFunc(d.Servers, func(o Server) bool { return d.isReplacement(o, m) }):
		// Names are unique, so this directory is lost.
		return reasonReplaced
	case !m.Voter && d.yields(m.ID):
		// Rollouts with new names would pile up learners, and one that returns is simply added again.
		return reasonStopped
	}

	silent := d.Now.Sub(d.lastSeen[m.ID])
	if since, ok := d.silentSince[m.ID]; ok && silent >= d.Stabilization { // it has had time to find this leader
		silent = d.Now.Sub(since)
	}

	// Silence may be a partition. That is harmless for a learner, but a voter's removal has to be asked for.
	if !m.Voter && silent >= d.timeoutOfLearner(m) ||
		m.Voter && d.DeadAfter > 0 && silent >= d.DeadAfter && !d.isVouchedFor(m.ID.Name()) {
		return reasonDead
	}

	return ""
}

func (d *decision) isUnheardLearner(m Server) bool {
	_, alive := d.reachable[m.ID]
	return !m.Voter && !alive && d.LastStatuses[m.ID].ID == "" && d.hintFor(m.ID).State != Alive
}

// timeoutOfLearner bounds the learners that earlier leaders have left behind. Each leader counts their silence afresh,
// and during frequent rollouts none leads for a whole LearnerTimeout.
func (d *decision) timeoutOfLearner(m Server) time.Duration {
	if d.unheard > datadir.MaxVoters && d.isUnheardLearner(m) {
		return d.Stabilization
	}
	return d.LearnerTimeout
}

// isReplacement reports whether o takes, or will take, the place of old, a server with the same name whose directory
// was lost.
func (d *decision) isReplacement(o, old Server) bool {
	c, alive := d.reachable[o.ID]
	return alive && !c.NameTaken && o.ID != old.ID && o.ID.Name() == old.ID.Name() &&
		(o.Voter || !old.Voter || !d.mustBeLearner(c))
}

// isVouchedFor reports whether the discovery source of this node or of a reachable voter says that a silent node is not
// dead.
func (d *decision) isVouchedFor(name string) bool {
	if h, ok := d.Hints[name]; ok && h.Vouches() {
		return true
	}
	for _, m := range d.Servers {
		if c, alive := d.reachable[m.ID]; alive && m.Voter && slices.Contains(c.Vouched, name) {
			return true
		}
	}
	return false
}

// mustBeLearner reports whether a node's configuration or a hint forbids it to vote.
func (d *decision) mustBeLearner(c PeerStatus) bool {
	return c.Learner || d.hintFor(c.ID).Learner
}

func (d *decision) zoneOfServer(id datadir.NodeID) string {
	if c, alive := d.reachable[id]; alive && c.Zone != "" {
		return c.Zone
	}
	return d.hintFor(id).Zone
}

func (d *decision) currentVoters() (out []Server) {
	for _, m := range d.Servers {
		if m.Voter {
			out = append(out, m)
		}
	}
	return out
}

// hasQuorumWithout reports whether the reachable voters without a known fault are still a majority after one loses
// its vote.
func (d *decision) hasQuorumWithout(without datadir.NodeID) bool {
	all := 0
	var reachable []datadir.NodeID
	for _, m := range d.currentVoters() {
		if m.ID == without {
			continue
		}
		all++
		if _, alive := d.reachable[m.ID]; alive {
			reachable = append(reachable, m.ID)
		}
	}

	return len(d.Proof.LargestGroup(reachable)) > all/2
}

// votersPerZone counts the remaining voters that have a zone.
func (d *decision) votersPerZone() map[string]int {
	n := map[string]int{}
	for _, m := range d.currentVoters() {
		if z := d.zoneOfServer(m.ID); z != "" && d.remainsVoter(m) && !d.yields(m.ID) {
			n[z]++
		}
	}
	return n
}

// remainsVoter reports whether a voter is neither to be removed nor to become a learner.
func (d *decision) remainsVoter(m Server) bool {
	if d.leaving[m.ID] != "" {
		return false
	}
	c, alive := d.reachable[m.ID]
	return !(alive && c.Learner || d.hintFor(m.ID).Learner)
}

func (d *decision) countRemainingVoters() (n int) {
	for _, m := range d.currentVoters() {
		if d.remainsVoter(m) {
			n++
		}
	}
	return n
}
