package page

import (
	"fmt"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/membership"
)

// The states that take the place of Up and Starting while the serving node does not follow the store.
const (
	nodeUnreachable state.NodeState = "Unreachable" // gossip has lost it
	nodeUnknown     state.NodeState = "Unknown"
)

// doubtLeases withdraws what only a live lease proves. It takes a quorum to record that a node is down or no longer
// leads, so without one the rows would call a dead node Up for ever.
func (s *snapshot) doubtLeases() {
	s.common.Leader = ""
	for _, node := range s.nodes {
		if node.State != state.Up && node.State != state.Starting {
			continue
		}

		node.State, node.Since = nodeUnknown, time.Time{}
		switch node.Gossip {
		case membership.Failed.String(), membership.Stopped.String(), membership.Left.String():
			node.State = nodeUnreachable
		}
	}
}

// explainLostQuorum returns "" unless the voters that gossip does not hear are the reason that the store has no leader.
func (s *snapshot) explainLostQuorum() string {
	store := s.common.Store
	if store == nil || store.Leader != "" || s.Members == nil {
		return ""
	}

	var silent []string
	for _, node := range s.nodes {
		if node.Store == "voter" && node.Name != s.Node && node.Gossip != membership.Alive.String() {
			silent = append(silent, node.Name)
		}
	}

	majority := store.Voters/2 + 1
	if len(silent) == 0 || store.Voters-len(silent) >= majority {
		return ""
	}

	return clipText(fmt.Sprintf("%s has no quorum: it needs %d of the %d voters, and cannot reach %s.",
		s.Node, majority, store.Voters, strings.Join(silent, ", ")))
}
