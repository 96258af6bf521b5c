package autopilot

import (
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// Discovery sources know nodes by name, and a name outlives its node. So a report that a name is gone is turned into
// IDs once, when it arrives, and only those nodes are removed and kept out.

// listNamesakes returns the nodes with a name that are or were members, the earlier ones first. t.mu is held.
func (t *PeerTable) listNamesakes(name string, servers []Server) []datadir.NodeID {
	var removed, members []datadir.NodeID
	for _, m := range servers { // Raft keeps them in the order in which they were added
		if m.ID.Name() == name {
			members = append(members, m.ID)
		}
	}

	for id, c := range t.statuses {
		if id.Name() == name && c.Applied > 0 && !slices.Contains(members, id) {
			removed = append(removed, id)
		}
	}

	return append(removed, members...)
}

// NoteBearers remembers which member each report of a present peer is about. A source may know a member by another
// address than the member advertises, so the address in a later report of Gone would not tell. Call it periodically.
func (t *PeerTable) NoteBearers(servers []Server) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, m := range servers {
		if h, ok := t.hints[m.ID.Name()]; ok && h.subjects == nil && h.bearer == "" {
			h.bearer = m.ID
			t.hints[m.ID.Name()] = h
		}
	}
}

// findSubjects returns the nodes that a report of Gone is about: the first member with the name that may have been at
// h.Addr, and its predecessors. A later member is a replacement that was quicker than the report. t.mu is held.
func (t *PeerTable) findSubjects(name string, h Hint, servers []Server) []datadir.NodeID {
	namesakes := t.listNamesakes(name, servers)
	for _, m := range servers {
		if m.ID.Name() != name {
			continue
		}
		if m.ID == h.bearer || mayBeSameAddress(h.Addr, m.Addr) || h.Addr == t.statuses[m.ID].Addr {
			return namesakes[:slices.Index(namesakes, m.ID)+1]
		}
	}

	return slices.DeleteFunc(namesakes, func(id datadir.NodeID) bool { return hasServer(servers, id) })
}

// mayBeSameAddress is false only for two IP addresses with ports that differ.
func mayBeSameAddress(a, b string) bool {
	x, errA := netip.ParseAddrPort(a)
	y, errB := netip.ParseAddrPort(b)
	return errA != nil || errB != nil || x.Addr().Unmap() == y.Addr().Unmap() && x.Port() == y.Port()
}

func hasServer(servers []Server, id datadir.NodeID) bool {
	return slices.ContainsFunc(servers, func(m Server) bool { return m.ID == id })
}

// appendGone adds nodes to the list for PeerStatus.Gone.
func appendGone(list []string, ids []datadir.NodeID) []string {
	for _, id := range ids {
		list = append(list, string(id))
	}
	return list
}

// ReportsGone reports whether the status lists a node as gone.
func (c *PeerStatus) ReportsGone(id datadir.NodeID) bool { return slices.Contains(c.Gone, string(id)) }

// HasLeft reports whether the peer asks for its own removal. The leader's discovery source may have left too, and then
// does not hear of that.
func (c *PeerStatus) HasLeft() bool { return c.YieldsVote && c.ReportsGone(c.ID) }

// isGone reports whether a node was forgotten, or is gone according to a discovery source.
func (d *decision) isGone(id datadir.NodeID) bool {
	status := d.reachable[id]
	if d.Forgotten[id] || d.Self.ReportsGone(id) || status.HasLeft() {
		return true
	}
	if _, own := d.Hints[id.Name()]; own { // local hints take precedence
		return false
	}

	return slices.ContainsFunc(d.reporters, func(c PeerStatus) bool { return c.ReportsGone(id) })
}

// hintFor returns the local hint about a node, or the zero Hint.
func (d *decision) hintFor(id datadir.NodeID) Hint {
	if h := d.Hints[id.Name()]; h.concerns(id) {
		return h
	}
	return Hint{}
}
