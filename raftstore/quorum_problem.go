package raftstore

import (
	"fmt"

	"github.com/clusterparts/clusterparts/raftstore/internal/proof"
)

// QuorumProblem is a reason why a voter is not healthy or a joining node gets no vote, a sign of a second cluster with
// this cluster's name, or a fault of a node's discovery source.
type QuorumProblem struct {
	Cause QuorumCause
	Node  string // the name of the node that has the problem, or that was called
	// From names the node at the other end, if the problem lies between two nodes. At least one of the two is then no
	// healthy voter.
	From string
}

// QuorumCause is the kind of a [QuorumProblem]. Later versions may add causes.
type QuorumCause string

// The causes.
const (
	// CauseUnproven means that Node has not been probed lately, as just after an election or the start of Node.
	CauseUnproven QuorumCause = "Unproven"
	// CauseDisk means that Node cannot write and sync a file in time: its disk hangs, fails, is full or read-only, or
	// the process can open no file. Node logs the error, if it gets one.
	CauseDisk QuorumCause = "Disk"
	// CauseLagging means that Node is far behind the leader's log, or has stopped applying the log.
	CauseLagging QuorumCause = "Lagging"
	// CauseUnreachable means that Node runs, but From cannot call Node on a new connection. If From is "", nothing is
	// heard of Node: it is down or cut off.
	CauseUnreachable QuorumCause = "Unreachable"
	// CauseCertificate means that one of the two refuses the other's certificate when From calls Node.
	CauseCertificate QuorumCause = "Certificate"
	// CauseClock is CauseCertificate between nodes whose clocks are over five minutes apart. Node is the one whose
	// clock is further from those of the other voters.
	CauseClock QuorumCause = "Clock"
	// CauseOtherCluster means that a node of another cluster answers From at the address of Node, or has called From
	// under the name Node. The caller need not be a member. That happens when lost nodes return after [Recover].
	CauseOtherCluster QuorumCause = "OtherCluster"
	// CauseDiscovery means that the discovery source of Node reports [Peer.Degraded], as gossip does without UDP. Node
	// may be a learner or a healthy voter.
	CauseDiscovery QuorumCause = "Discovery"
	// CauseStalled means that waiting has not helped: Node has been joining, lagging or unproven for 40 heartbeat
	// timeouts without getting closer. The problem is listed beside [CauseLagging] or [CauseUnproven].
	CauseStalled QuorumCause = "Stalled"
)

// advise returns "" for a node that is down, where the advice depends on the other nodes.
func (p QuorumProblem) advise() string {
	switch p.Cause {
	case CauseUnproven:
		return fmt.Sprintf("Wait until %s has been probed.", p.Node)
	case CauseDisk:
		return fmt.Sprintf("Check the disk of %s: it hangs, fails or is full.", p.Node)
	case CauseLagging:
		return fmt.Sprintf("Wait until %s has caught up.", p.Node)
	case CauseStalled:
		return fmt.Sprintf("Check the log, the disk and the network of %s: it does not catch up, fails its probes or "+
			"keeps restarting. Unless it is still receiving a snapshot, repair or replace it, or write less.", p.Node)
	case CauseCertificate:
		return fmt.Sprintf("Check the certificates and clocks of %s and %s: one refuses the other.",
			min(p.Node, p.From), max(p.Node, p.From))
	case CauseClock:
		return fmt.Sprintf("Set the clock of %s: it is so far off that certificates are refused.", p.Node)
	case CauseOtherCluster:
		return fmt.Sprintf("%s belongs to another cluster: stop the nodes of the cluster that is not to stay.", p.Node)
	case CauseDiscovery:
		return fmt.Sprintf("Check the gossip of %s: its port is closed for UDP, or the node is overloaded.", p.Node)
	case CauseUnreachable:
		if p.From != "" {
			return fmt.Sprintf("Check the network: %s cannot connect to the port of %s.", p.From, p.Node)
		}
	}

	return ""
}

func newQuorumProblems(findings []proof.Finding) (problems []QuorumProblem) {
	for _, f := range findings {
		problems = append(problems, QuorumProblem{QuorumCause(f.Cause), f.Node.Name(), f.From.Name()})
	}
	return problems
}
