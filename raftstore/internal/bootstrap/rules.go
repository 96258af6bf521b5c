package bootstrap

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// Nodes that could form a cluster together never form two:
//
//   - Each node that expects N voters collects the peers that also expect N and have no cluster.
//   - If it meets a peer without a cluster that expects another number, it forms none: two clusters are worse than
//     none.
//   - Of the N lowest names, the lowest proposes a random cluster ID and the N members with their IDs and addresses.
//   - A node accepts if it has no cluster, expects N, is one of the members and has accepted no other proposal. It
//     stores the proposal before it replies. Only the same proposer can replace it, with a higher ballot.
//   - When all N have accepted, the proposer stores the cluster ID, starts its log with the configuration, and sends a
//     commit to the others, which do the same. A member that misses the commit learns of it from any other member.
//
// So each initial member helps to form one cluster, and because Raft connections require equal cluster IDs, it votes in
// only one. A proposal that loses binds nobody for good:
//
//   - A proposer that meets a lower name withdraws its proposal, which only it could commit. The others ask it.
//   - A proposer that has lost its directory is recognized by its new ID. Its proposal is dropped if all other members
//     report that they have no cluster.
//   - A node that finds a cluster joins it, whatever it has accepted. That forms no cluster.

// nextProposal returns the proposal that this node should send now, or nil. existing reports that it is the one already
// stored. ballot must exceed those that the node has withdrawn, or a late message could replace the new proposal.
func nextProposal(
	i datadir.Identity, self autopilot.PeerStatus, recent []autopilot.PeerStatus, ballot uint64,
) (p *datadir.Proposal, existing bool) {
	old := i.Proposal
	members := initialMembers(self, recent)
	switch {
	case old != nil && old.Members[0].ID != self.ID:
		return nil, false
	case old != nil && (members == nil || slices.Equal(members, old.Members)):
		return old, true
	case members == nil || members[0].ID != self.ID:
		return nil, false
	}

	p = &datadir.Proposal{Ballot: ballot, Cluster: datadir.NewClusterID(), Members: members}
	if old != nil {
		p.Ballot = max(ballot, old.Ballot+1)
	}

	return p, false
}

// isProposalOutranked reports whether this node has proposed a cluster, and has met a lower name since.
func isProposalOutranked(i datadir.Identity, self autopilot.PeerStatus, recent []autopilot.PeerStatus) bool {
	members := initialMembers(self, recent)
	return i.Proposal != nil && i.Proposal.Members[0].ID == self.ID && members != nil && members[0].ID != self.ID
}

// hasWithdrawn reports whether a node will never commit the cluster that it has proposed.
func hasWithdrawn(i datadir.Identity, proposed datadir.ClusterID) bool {
	return i.Cluster != proposed && (i.Proposal == nil || i.Proposal.Cluster != proposed)
}

// initialMembers returns the members that a cluster formed now would have, or nil if none can be formed.
func initialMembers(self autopilot.PeerStatus, recent []autopilot.PeerStatus) []datadir.Member {
	if findExpectMismatch(self, recent) != nil {
		return nil
	}

	by := map[string]autopilot.PeerStatus{}
	for _, c := range recent {
		if c.Expect != self.Expect || c.Learner || !c.Cluster.IsZero() {
			continue
		}
		if old, two := by[c.ID.Name()]; two && !c.ReceivedAt.After(old.ReceivedAt) {
			continue // a lost directory or a duplicate name: the latest status wins
		}
		by[c.ID.Name()] = c
	}

	by[self.ID.Name()] = self
	if self.Expect == 0 || len(by) < self.Expect {
		return nil
	}

	var ms []datadir.Member
	for _, c := range by {
		ms = append(ms, datadir.Member{ID: c.ID, Addr: c.Addr})
	}

	slices.SortFunc(ms, func(a, b datadir.Member) int { return strings.Compare(a.ID.Name(), b.ID.Name()) })
	return ms[:self.Expect]
}

// findExpectMismatch returns a peer without a cluster that expects another number of nodes, or nil.
func findExpectMismatch(self autopilot.PeerStatus, recent []autopilot.PeerStatus) *autopilot.PeerStatus {
	for k, c := range recent {
		if c.Cluster.IsZero() && c.Expect != 0 && c.Expect != self.Expect {
			return &recent[k]
		}
	}
	return nil
}

// waitingReason describes what a node without a cluster waits for.
func waitingReason(i datadir.Identity, self autopilot.PeerStatus, recent []autopilot.PeerStatus) string {
	if self.Expect == 0 {
		return describeMissingCluster(recent)
	}

	if c := findExpectMismatch(self, recent); c != nil {
		return fmt.Sprintf("for all to expect the same number of nodes: here it is %d, %s expects %d",
			self.Expect, c.ID.Name(), c.Expect)
	}
	if p := i.Proposal; p != nil && p.Members[0].ID != self.ID {
		return fmt.Sprintf("for %s to complete the cluster that it has proposed", p.Members[0].ID.Name())
	}

	ms := initialMembers(self, recent)
	if ms == nil {
		return fmt.Sprintf("for %d nodes that expect %d; other nodes found: %s",
			self.Expect, self.Expect, describePeersMet(self, recent))
	}
	if ms[0].ID != self.ID {
		return fmt.Sprintf("for %s to propose a cluster", ms[0].ID.Name())
	}

	var others []string
	for _, m := range ms[1:] {
		others = append(others, m.ID.Name())
	}

	if len(others) == 0 {
		return "for itself to make a cluster of one"
	}

	return "for " + strings.Join(others, ", ") + " to accept a cluster"
}

// describeMissingCluster describes what a node waits for that can only join.
func describeMissingCluster(recent []autopilot.PeerStatus) string {
	if len(recent) == 0 {
		return "for a cluster to join: no node was met, and this one is not set to bootstrap one " +
			"(in Go: it has neither Founders nor BootstrapExpect)"
	}
	text := fmt.Sprintf("for a cluster to join: of the nodes met, %d, none belongs to one", len(recent))
	if !slices.ContainsFunc(recent, func(c autopilot.PeerStatus) bool { return c.Expect > 0 || !c.Cluster.IsZero() }) {
		text += ", and none will form one, because no node is set to bootstrap " +
			"(in Go: none has Founders or BootstrapExpect)"
	}
	return text
}

// describePeersMet lists the peers without a cluster, and says which of them do not count toward forming one.
func describePeersMet(self autopilot.PeerStatus, recent []autopilot.PeerStatus) string {
	var met []string
	counted := map[string]bool{self.ID.Name(): true}
	for _, c := range recent {
		switch name := c.ID.Name(); {
		case !c.Cluster.IsZero():
		case c.Learner:
			met = append(met, name+" (not counted: a learner)")
		case c.Expect == 0:
			met = append(met, name+" (not counted: not set to bootstrap)")
		case counted[name]:
			met = append(met, name+" (not counted: the name is used twice)")
		default:
			met, counted[name] = append(met, name), true
		}
	}

	return cmp.Or(strings.Join(met, ", "), "none")
}

// refusalReason returns why p must be refused, or "" if it can be accepted.
func refusalReason(
	i datadir.Identity, p *datadir.Proposal, self autopilot.PeerStatus, recent []autopilot.PeerStatus,
) string {
	if !i.Cluster.IsZero() {
		if i.Cluster == p.Cluster {
			return ""
		}
		return "belongs to a cluster"
	}

	if len(p.Members) != self.Expect || self.Learner {
		return "expects another number of nodes"
	}
	if !slices.ContainsFunc(p.Members, func(m datadir.Member) bool { return m.ID == self.ID }) {
		return "is not one of them"
	}

	q := i.Proposal
	if q != nil && q.Cluster != p.Cluster && (q.Members[0].ID != p.Members[0].ID || q.Ballot >= p.Ballot) {
		return "has accepted another proposal"
	}

	for _, c := range recent {
		if !c.Cluster.IsZero() && c.Cluster != p.Cluster {
			return "knows of a cluster"
		}
	}

	if findExpectMismatch(self, recent) != nil {
		return "knows of a node that expects another number"
	}

	return ""
}

// isProposalOrphaned reports whether the accepted proposal can never be committed, because its proposer lost its
// directory. answersNow asks a node directly. A status alone proves nothing: it may be a late one from the proposer's
// predecessor.
func isProposalOrphaned(
	i datadir.Identity, self autopilot.PeerStatus, recent []autopilot.PeerStatus, answersNow func(datadir.NodeID) bool,
) bool {
	p := i.Proposal
	if p == nil || !i.Cluster.IsZero() || p.Members[0].ID == self.ID {
		return false
	}

	by := map[string]autopilot.PeerStatus{}
	for _, c := range recent {
		if old, two := by[c.ID.Name()]; !two || c.ReceivedAt.After(old.ReceivedAt) {
			by[c.ID.Name()] = c
		}
	}

	proposer, ok := by[p.Members[0].ID.Name()]
	if !ok || proposer.ID == p.Members[0].ID {
		return false
	}

	return !slices.ContainsFunc(p.Members[1:], func(m datadir.Member) bool {
		c, ok := by[m.ID.Name()]
		return m.ID != self.ID && (!ok || !c.Cluster.IsZero())
	}) && answersNow(proposer.ID)
}
