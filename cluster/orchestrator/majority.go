package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
)

// checkMajority is CheckMajority in the operator's words, with advice.
func (n *Node) checkMajority(ctx context.Context) error {
	err := n.CheckMajority(ctx)
	missing, isMissing := errors.AsType[*cluster.MajorityError](err)
	switch {
	case !isMissing:
		return err
	case n.IsWorker():
		return fmt.Errorf("%s reaches no server that has a majority", n.Name())
	case n.Store.Stats().Voters == 0:
		return fmt.Errorf("%s has not joined its cluster yet: %s", n.Name(), n.Stats().Waiting)
	}

	return n.noMajorityError(missing.Waiting)
}

func (n *Node) noMajorityError(waiting string) error {
	// The advice must fit into the error that a command gets from its node.
	return fmt.Errorf("this server has no majority; it waits %.500s. %s",
		waiting, n.program.adviseWithoutMajority(waiting))
}

// adviseWithoutMajority reads the store's own words, since the store has no other account of why it waits.
func (p *program) adviseWithoutMajority(waiting string) string {
	var reachable, voters int
	_, _ = fmt.Sscanf(waiting, "for a leader: %d of %d voters", &reachable, &voters) // other words leave both 0

	switch {
	case strings.Contains(waiting, " belongs to cluster "):
		return fmt.Sprintf(`Other servers run another cluster, as after a restore or a recovery. If theirs is the `+
			`one to keep, stop this node, move the subdirectory "store" away, and run "%s join SERVER"`, p.Name)
	case reachable > voters/2:
		return fmt.Sprintf(`Enough servers answer, so wait for the election. If this lasts, check that no copy of `+
			`this machine is running. Use "%s recover" only if most servers are lost for good`, p.Name)
	}

	return fmt.Sprintf(`Start the other servers. If they have new addresses, put one into the setting join, and `+
		`restart this node. If they are lost for good, stop this node and run "%s recover"`, p.Name)
}
