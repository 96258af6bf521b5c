package autopilot

import (
	"slices"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// NameConflict is a pair of members with one name that were both heard from lately. It is only a suspicion, because a
// status outlives its node: one of them may have just replaced the other.
type NameConflict struct {
	Holder, Duplicate Server
}

// findNameConflicts gives each name to a voter if it can, and otherwise to the member that joined first.
func (d *decision) findNameConflicts() (conflicts []NameConflict) {
	rank := func(m Server) int {
		switch {
		case d.reachable[m.ID].NameTaken:
			return 2
		case !m.Voter:
			return 1
		}
		return 0
	}

	servers := slices.Clone(d.Servers) // Raft keeps them in the order in which they were added
	slices.SortStableFunc(servers, func(a, b Server) int { return rank(a) - rank(b) })

	holders := map[string]Server{}
	for _, m := range servers {
		if _, alive := d.reachable[m.ID]; !alive || d.leaving[m.ID] != "" {
			continue
		}
		if holder, taken := holders[m.ID.Name()]; taken {
			conflicts = append(conflicts, NameConflict{holder, m})
		} else {
			holders[m.ID.Name()] = m
		}
	}

	return conflicts
}

func (d *decision) isDuplicate(id datadir.NodeID) bool {
	return slices.ContainsFunc(d.NameConflicts, func(c NameConflict) bool { return c.Duplicate.ID == id })
}
