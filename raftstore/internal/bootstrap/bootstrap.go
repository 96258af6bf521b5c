// Package bootstrap discovers peers and forms a cluster exactly once.
//
// announce.go exchanges the status of nodes, rules.go has the decisions of the protocol without I/O, and protocol.go
// sends and handles its messages. strangers.go decides whom a node without a cluster listens to. seeds.go and
// survivors.go keep a founder from missing a cluster that exists. outage.go advises the operator of a node that finds
// no majority.
package bootstrap

import (
	"crypto/x509"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// Node is the local Raft node, as far as bootstrapping reads and controls it.
type Node interface {
	OwnStatus() autopilot.PeerStatus
	Leader() (id datadir.NodeID, isSelf bool) // "" if none is known
	LateLeader() datadir.NodeID               // "" unless the leader's heartbeats are overdue
	Members() []datadir.NodeID
	Voters() []datadir.NodeID
	Addresses(datadir.NodeID) []string
	IsDiskHanging() bool
	LastEntry() (term, index uint64)

	BootstrapRaft(*datadir.Proposal) // starts the log of a newly formed cluster
	Campaign()                       // starts an election immediately
	FailRemoved()                    // stops the node, which its cluster has removed
	FailStorage(error)               // stops the node after a storage fault
}

// Bootstrapper runs one node's side of the protocol. It is safe for concurrent use.
type Bootstrapper struct {
	Node     Node
	Identity *datadir.IdentityFile
	RPC      *rpc.Endpoint
	Peers    *autopilot.PeerTable
	Logger   *slog.Logger

	Join     []string               // seed addresses
	Founders []string               // the names of the nodes that form the cluster, if they are known
	MayVote  func(name string) bool // only such nodes have a say in membership
	OnChange func()                 // called when a peer's status or this node's cluster has changed

	Servers func() []autopilot.Server // the newest configuration
	Go      func(func()) bool         // runs a function on a goroutine that the node waits for
	// IsSurvivor decides on a caller whose certificate is not trusted. It may be nil.
	IsSurvivor func(*x509.Certificate) bool

	// AreMembersCommitted is asked on a leader. Until then, a removed node may be needed in an election.
	AreMembersCommitted func() bool
	// SilentSeeds returns the seeds of the discovery source that have not responded.
	SilentSeeds func() []string
	// EmptySeeds returns the addresses that need not respond, since the discovery source has found no cluster there.
	EmptySeeds func() []string
	// HasDiscovery reports whether the node has a discovery source, or is set to wait for one.
	HasDiscovery func() bool
	// IsDiscoveryPending reports whether a discovery source has yet to list the peers that it knows.
	IsDiscoveryPending func() bool

	Listens          bool              // the node is a founder, and survivors may know its address
	ExpectsDiscovery bool              // the node waits for a discovery source that it has yet to get
	Abandoned        datadir.ClusterID // a cluster that was recovered from, and is never joined
	RecoverySteps    string            // for the advice; "" for those of the store itself

	OutageAfter time.Duration // without a leader
	Timeout     time.Duration // for replies
	StatusTTL   time.Duration // how long an announcement stays valid
	Stop        <-chan struct{}

	lastBallot uint64                           // used only by TryFormCluster
	withdrawn  atomic.Pointer[datadir.Proposal] // an accepted proposal that its proposer has given up

	mu            sync.Mutex
	leaderKnownAt time.Time // or the node's start; see TrackOutage
	seedsSilentAt time.Time // when SilentSeeds last returned any

	strangerLoggedAt time.Time

	listensUntil     time.Time         // zero before StartListening
	survivor         rpc.Caller        // zero until one has called
	aliases          map[string]string // what the node at an address has last advertised, if that differs
	straySeeds       []string          // for the status
	straysLookedUpAt time.Time
}

// RecentPeers returns the statuses received within StatusTTL, sorted by ID.
func (b *Bootstrapper) RecentPeers() []autopilot.PeerStatus {
	return b.Peers.RecentStatuses(time.Now(), b.StatusTTL)
}

// WaitingFor describes what this node needs before it can serve, which peers are invalid and which connections fail. It
// returns "" if the node is ready or has stopped.
func (b *Bootstrapper) WaitingFor() string {
	need := b.DescribeNeed()
	if need == "" {
		return ""
	}

	for _, obstacle := range []string{b.Peers.DescribeHintRefusals(), b.RPC.DescribeFailures()} {
		if obstacle != "" {
			need += "; " + obstacle
		}
	}

	return need
}

// DescribeNeed is WaitingFor without the invalid peers and the connections.
func (b *Bootstrapper) DescribeNeed() string {
	select {
	case <-b.Stop:
		return ""
	default:
	}

	recent := b.RecentPeers()
	if i := b.Identity.Get(); i.Cluster.IsZero() {
		self := b.Node.OwnStatus()
		if silent := b.listAwaitedSeeds(recent); len(silent) > 0 && initialMembers(self, recent) != nil {
			return "for an answer from " + strings.Join(silent, ", ") + ", where a cluster may exist already; " +
				"start those nodes, or remove their addresses if they are gone for good"
		}
		if survivor := b.describeSurvivor(); survivor != "" {
			return survivor
		}
		if b.awaitsDiscovery() && initialMembers(self, recent) != nil {
			return "for discovery to start and list its peers, which may have a cluster already"
		}
		if b.ListenTimeLeft() > 0 && initialMembers(self, recent) != nil {
			return "for a moment, in case that the nodes of an existing cluster call"
		}
		if len(b.Founders) > 0 && !slices.Contains(b.Founders, self.ID.Name()) {
			return fmt.Sprintf("for a cluster to join, since %s is not among the founders (%s); other nodes found: %s",
				self.ID.Name(), strings.Join(b.Founders, ", "), describePeersMet(self, recent))
		}
		return waitingReason(i, self, recent)
	}

	if leader, _ := b.Node.Leader(); leader != "" {
		return ""
	}

	if b.Node.IsDiskHanging() {
		return "for its disk: a write to the log has not finished"
	}

	voters := b.Node.Voters()
	if len(voters) == 0 {
		return fmt.Sprintf("for a leader to add this node and to reach it at its advertised address, %s",
			b.RPC.Advertise())
	}

	// A status outlives its node by seconds.
	recent = slices.DeleteFunc(recent, func(c autopilot.PeerStatus) bool {
		return b.RPC.HasFailedSince(c.Addr, c.ReceivedAt)
	})
	heard := len(voters) - len(b.listSilent(voters, recent))
	return fmt.Sprintf("for a leader: %d of %d voters are reachable", heard, len(voters))
}
