package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/raftstore"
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
	advice := n.program.adviseWithoutMajority(n.Store.Stats(), n.Store.Quorum().Problems)

	// The advice must fit into the error that a command gets from its node.
	return fmt.Errorf("this server has no majority; it waits %.400s. %s", waiting, advice)
}

// adviseWithoutMajority speaks of an election only if nothing is known that prevents one.
func (p *program) adviseWithoutMajority(store raftstore.Stats, problems []raftstore.QuorumProblem) string {
	var silent []string
	for _, problem := range problems {
		if isSilent(problem) {
			silent = append(silent, problem.Node)
		}
	}

	running := min(1+store.FreshContacts, store.Voters-len(silent))
	lastResort := fmt.Sprintf(`Use "%s recover" only if most servers are lost for good`, p.Name)

	switch cures := adviseOnCauses(problems); {
	case slices.ContainsFunc(problems, isOtherCluster):
		return fmt.Sprintf(`Other servers run another cluster, as after a restore or a recovery. If theirs is the `+
			`one to keep, stop this node, move the subdirectory "store" away, and run "%s join SERVER"`, p.Name)
	case len(cures) > 0:
		if len(silent) > 0 {
			cures = append(cures, "Bring back "+strings.Join(silent, ", ")+".")
		}
		return strings.Join(append(cures, lastResort), " ")
	case running > store.Voters/2:
		return "Enough servers answer, so wait for the election. If this lasts, check their disks, and that no copy " +
			"of this machine is running. " + lastResort
	}

	return fmt.Sprintf(`Start the other servers. If they have new addresses, put one into the setting join, and `+
		`restart this node. If they are lost for good, stop this node and run "%s recover"`, p.Name)
}

// describeRecovery ends the store's advice, which has named the server to recover from.
func (p *program) describeRecovery() string {
	return fmt.Sprintf(`stop all servers, run "%s recover" on that one, and let the others join it without their `+
		`stores; see cluster/orchestrator/docs/runbooks.md#recover-from-a-lost-quorum`, p.Name)
}

func isSilent(p raftstore.QuorumProblem) bool {
	return p.Cause == raftstore.CauseUnreachable && p.From == ""
}

func isOtherCluster(p raftstore.QuorumProblem) bool { return p.Cause == raftstore.CauseOtherCluster }

// adviseOnCauses returns sentences on the first few faults of running servers that do not pass by themselves.
func adviseOnCauses(problems []raftstore.QuorumProblem) (cures []string) {
	const most = 3
	for _, problem := range problems {
		if cure := adviseOnCause(problem); cure != "" && !slices.Contains(cures, cure) && len(cures) < most {
			cures = append(cures, cure)
		}
	}
	return cures
}

func adviseOnCause(p raftstore.QuorumProblem) string {
	switch {
	case p.Cause == raftstore.CauseDisk:
		return fmt.Sprintf("%s runs, but its disk takes no writes: mend that disk.", p.Node)
	case p.Cause == raftstore.CauseClock:
		return fmt.Sprintf("The clocks of %s and %s are too far apart for their certificates: set the wrong one.",
			min(p.Node, p.From), max(p.Node, p.From))
	case p.Cause == raftstore.CauseCertificate:
		return fmt.Sprintf("A certificate is refused between %s and %s: compare their clocks, and read their logs.",
			min(p.Node, p.From), max(p.Node, p.From))
	case p.Cause == raftstore.CauseUnreachable && !isSilent(p):
		return fmt.Sprintf("%s runs, but %s cannot call its port: check the firewalls and the link.", p.Node, p.From)
	}

	return ""
}
