package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	// majorityPatience lets an election end, and still gives the caller an answer within 5 s.
	majorityPatience = 4 * time.Second
	majorityRecheck  = 250 * time.Millisecond
)

// checkMajority waits for an answer of the cluster's store. It gives up only if the node knows that no answer will
// come, so a busy cluster is never taken for one without a majority.
func (n *Node) checkMajority(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	answer := make(chan error, 1)
	go func() {
		_, err := n.Nodes.Get(ctx, n.Name())
		answer <- err
	}()

	timer := time.NewTimer(majorityPatience)
	defer timer.Stop()

	for {
		select {
		case err := <-answer:
			if errors.Is(err, raftstore.ErrNotFound) { // the node is still joining
				return nil
			}
			return err
		case <-timer.C:
			if err := n.explainMissingMajority(); err != nil {
				return err
			}
			timer.Reset(majorityRecheck)
		}
	}
}

// explainMissingMajority returns nil unless the node knows that it has no majority.
func (n *Node) explainMissingMajority() error {
	if n.IsWorker() {
		if stats := n.Stats(); !stats.Ready || stats.Worker.Server == "" {
			return fmt.Errorf("%s reaches no server that has a majority", n.Name())
		}
		return nil
	}

	store := n.Store.Stats()
	switch {
	case store.Waiting == "":
		return nil
	case store.Voters == 0:
		return fmt.Errorf("%s has not joined its cluster yet: %s", n.Name(), n.Stats().Waiting)
	}

	return n.noMajorityError(store.Waiting)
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
