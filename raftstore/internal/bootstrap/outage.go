package bootstrap

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

const seeRunbook = "see docs/parts/raftstore.md#recover-from-a-lost-quorum"

// TrackOutage notes whether a leader is known. Call it periodically.
func (b *Bootstrapper) TrackOutage() {
	leader, _ := b.Node.Leader()

	b.mu.Lock()
	defer b.mu.Unlock()
	if leader != "" || b.leaderKnownAt.IsZero() {
		b.leaderKnownAt = time.Now()
	}
}

// IsInOutage reports whether this node has been without a leader for longer than an election takes.
func (b *Bootstrapper) IsInOutage() bool { return b.LeaderlessFor() >= b.OutageAfter }

// LacksQuorum reports whether this node has no leader, has had the time to ask all voters, and hears too few of them.
func (b *Bootstrapper) LacksQuorum() bool {
	voters := b.Node.Voters()
	return b.LeaderlessFor() >= b.StatusTTL && 2*len(b.listSilent(voters, b.RecentPeers())) >= len(voters)
}

// FailsToDialQuorum is the quicker sign of a lost quorum where ports are closed: since this node lost its leader, its
// connections to too many voters have failed.
func (b *Bootstrapper) FailsToDialQuorum() bool {
	leaderless := b.LeaderlessFor()
	if leaderless == 0 {
		return false
	}

	voters, failed := b.Node.Voters(), 0
	for _, id := range voters {
		recently := min(leaderless, time.Since(b.Peers.StatusOf(id).ReceivedAt))
		if b.RPC.HasFailedSince(b.RPC.PeerAddress(id), time.Now().Add(-recently)) {
			failed++
		}
	}
	return 2*failed >= len(voters)
}

// LeaderlessFor returns for how long this node has had no leader, or 0 if it has one.
func (b *Bootstrapper) LeaderlessFor() time.Duration {
	leader, _ := b.Node.Leader()

	b.mu.Lock()
	defer b.mu.Unlock()
	if leader != "" || b.leaderKnownAt.IsZero() {
		return 0
	}
	return time.Since(b.leaderKnownAt)
}

// Tell sends this node's status to the other nodes in a list, and records theirs. It does not wait. The result lists
// the nodes that have neither responded nor failed to.
func (b *Bootstrapper) Tell(ids []datadir.NodeID) (listUntold func() []datadir.NodeID) {
	self := b.Node.OwnStatus()
	msg := b.encodeOwnStatus(self)

	others := slices.DeleteFunc(slices.Clone(ids), func(id datadir.NodeID) bool { return id == self.ID })
	isDone := make([]atomic.Bool, len(others))
	for i, id := range others {
		b.RPC.ClientFor(id).Call(rpc.KindAnnounce, msg, func(reply []byte, err error) {
			if err == nil {
				b.handleAnnounceReply(id, reply)
			}
			isDone[i].Store(true)
		})
	}

	return func() (untold []datadir.NodeID) {
		for i, id := range others {
			if !isDone[i].Load() {
				untold = append(untold, id)
			}
		}
		return untold
	}
}

func (b *Bootstrapper) ownLogEnd() autopilot.LogEnd {
	term, index := b.Node.LastEntry()
	return autopilot.LogEnd{Term: term, Index: index, Voters: b.Node.Voters()}
}

func (b *Bootstrapper) isHeard(id datadir.NodeID, recent []autopilot.PeerStatus) bool {
	return id == b.Identity.Get().ID ||
		slices.ContainsFunc(recent, func(c autopilot.PeerStatus) bool { return c.ID == id })
}

func (b *Bootstrapper) listSilent(voters []datadir.NodeID, recent []autopilot.PeerStatus) (names []string) {
	for _, id := range voters {
		if !b.isHeard(id, recent) {
			names = append(names, id.Name())
		}
	}
	return names
}

// DescribeWayBack tells an operator how to end an outage. It returns "" if there is no outage, or if the outage has
// another cause than missing voters.
func (b *Bootstrapper) DescribeWayBack() string {
	if !b.IsInOutage() {
		return ""
	}

	self, recent := b.Node.OwnStatus(), b.RecentPeers()
	if slices.ContainsFunc(recent, func(c autopilot.PeerStatus) bool { return len(c.Seats) > 0 }) {
		return "" // a peer leads
	}

	self.Log = b.ownLogEnd()
	for _, c := range recent {
		if c.Log.Index == 0 && c.Applied > 0 {
			return "" // its log is unknown, and may be the newest
		}
	}

	// All nodes that hear each other name the same survivor.
	best := slices.MaxFunc(append(recent, self), func(x, y autopilot.PeerStatus) int {
		return cmp.Or(cmp.Compare(x.Log.Term, y.Log.Term), cmp.Compare(x.Log.Index, y.Log.Index),
			cmp.Compare(y.ID, x.ID))
	})

	// The newest log has the newest voters, unless it is empty.
	missing := "the missing voters"
	if len(best.Log.Voters) > 0 {
		silent := b.listSilent(best.Log.Voters, recent)
		if 2*len(silent) < len(best.Log.Voters) {
			return ""
		}
		missing += " (" + strings.Join(silent, ", ") + ")"
	}

	switch {
	case best.Log.Index > 0:
		advice := fmt.Sprintf("start %s with their old directories; if those are lost for good, %s",
			missing, b.describeRecovery(datadir.Survivor{Name: best.ID.Name(), Cluster: best.Cluster}))
		return b.describeObstacle(best.Cluster) + advice
	case len(b.Node.Voters()) == 0:
		advice := "this node has no data; unless the cluster is new, start the nodes that still have their " +
			"directories, so that it can recover, or else restore a backup"
		if b.RecoverySteps == "" {
			advice += "; " + seeRunbook
		}
		if b.RPC.RecentRefusal() != nil {
			advice = "first find out why its connections are refused; " + advice
		}
		return advice
	}

	return ""
}

func (b *Bootstrapper) describeRecovery(from datadir.Survivor) string {
	const choice = "recover from %s, the reachable node with the newest data"
	if b.RecoverySteps != "" {
		return fmt.Sprintf(choice+": %s", from.Name, b.RecoverySteps)
	}

	// Without a volume, the restart that sets RecoverFrom would delete the last copy.
	const rescue = "if a restart deletes its directory, keep it running, save its data with kv backup -local " +
		"(in Go: BackupLocal), and restore that backup"
	return fmt.Sprintf(choice+" (in Go: restart all nodes with RecoverFrom %[1]s); %s; %s", from, rescue, seeRunbook)
}

// describeObstacle begins the advice with what the operator should look at first, or returns "". A refusal does not
// replace the advice, since a stranger may have the address of a voter that is lost.
func (b *Bootstrapper) describeObstacle(cluster datadir.ClusterID) string {
	if refusal := b.RPC.RecentRefusal(); refusal != nil {
		return fmt.Sprintf("do not recover if the node at this address is a voter, but correct this: %v; otherwise ",
			refusal)
	}

	if !b.Abandoned.IsZero() && b.Abandoned != cluster {
		return fmt.Sprintf("the recovery that is set has no effect, since it is for another cluster, %s; ", b.Abandoned)
	}

	return ""
}
