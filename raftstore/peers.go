package raftstore

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// Peer is a current or potential member of the cluster. A discovery source fills in what it knows; only Name is
// required.
type Peer struct {
	Name    string
	Boot    string         // changes each time the node starts
	Addr    netip.AddrPort // the store's address; zero if unknown or only known by DNS name
	Host    string         // the address as host:port, like Config.Advertise; Addr takes precedence
	Learner bool           // the peer must not vote; a voter is demoted once enough others vote
	Gone    bool           // the peer has left for good and may be removed
	State   PeerState
	// Degraded means that the source itself is unhealthy, as in package membership. The source's reports of PeerFailed
	// are then not trusted, and the local node neither gets a vote nor keeps leadership if another node can.
	Degraded bool
	// ViewAgrees means that other nodes share the source's view. If ViewAgrees is false, PeerFailed is not trusted.
	ViewAgrees bool
	// Zone is the peer's failure domain. If there are more peers than votes, the voters are spread over the zones.
	Zone string
}

// PeerState is a peer's state according to a discovery source. The numbers are the same as for membership.State.
type PeerState int

// The states of a peer. A peer that is reported as alive, suspect or stopped (it will return) is never considered dead.
const (
	PeerUnknown PeerState = iota
	PeerAlive
	PeerSuspect
	PeerFailed
	PeerStopped
	PeerLeft // the same as Gone
)

// Key returns the peer's name.
func (p Peer) Key() string { return p.Name }

// Peers returns the cluster's members as this node knows them, reachable or not, with Name, Addr, Host and Learner set.
func (s *Store) Peers() []Peer {
	var out []Peer
	for _, m := range s.node.raftServers() {
		id := datadir.NodeID(m.ID)
		host := datadir.NetworkAddress(m.Address)
		a, _ := netip.ParseAddrPort(host) // zero for a DNS name
		out = append(out, Peer{Name: id.Name(), Addr: a, Host: host, Learner: m.Suffrage != raft.Voter})
	}
	slices.SortFunc(out, func(a, b Peer) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// Discover follows a discovery source: Discover adds the peers that appear, and removes the peers that are Gone. A peer
// that is missing or deleted in the watch is not removed from the cluster. A peer with an invalid name or address is
// ignored, logged and counted in Stats.PeersRefused.
//
// Gone applies to the member that has the name when the report arrives. If the report gives an IP address and port,
// they must be the member's own, or those at which the watch has last reported that member; otherwise the report is
// taken to be about an earlier node. A later node with that name and an empty directory can join at once. To report
// that node as Gone too, give another Boot or address, or report the node as present in between. Likewise, a Learner
// that the watch deletes stays a learner, but a later node with its name may vote.
//
// Discover returns nil when ctx ends. Otherwise Discover returns the watch's error, the reason why the store stopped,
// or a *clusterparts.FieldError for a nil watch.
func (s *Store) Discover(ctx context.Context, peers clusterparts.Watch[Peer]) error {
	if peers == nil {
		return argumentError("Discover", "peers", "is nil")
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	stopped := context.AfterFunc(s.life.ctx, func() { cancel(s.life.stopReason()) })
	defer stopped()

	s.peers.isDiscovering.Store(true)
	err := s.peers.followDiscovery(ctx, peers(ctx))
	if s.life.isStopping() {
		return s.life.stopReason()
	}
	if ctx.Err() != nil {
		return nil
	}

	return err
}

// DiscoveryStatus is what a discovery source knows beyond its watch of peers.
type DiscoveryStatus struct {
	// SilentSeeds name, for messages, what the source was told to contact and has not reached. A cluster may exist
	// there, so founders wait for them.
	SilentSeeds []string
	// EmptySeeds are addresses of [Config.Join], after the lookup of names, at which the source has found a node
	// without data. Founders do not wait for them. Use it for nodes that get their certificates only once the cluster
	// exists.
	EmptySeeds []string
	// HasLeft means that the source has told the others that this node is gone for good. [Store.Shutdown] then retires
	// the node.
	HasLeft bool
}

// SetDiscoveryStatus gives the store a function that asks its discovery source; nil removes the function. Call it
// before [Store.Discover], as Discover of package cluster/glue does. status is called concurrently until the store is
// closed, also after Discover has returned, and must not block or call the store. [Config.AwaitDiscovery] holds
// the founders back until then.
func (s *Store) SetDiscoveryStatus(status func() DiscoveryStatus) {
	s.peers.discoveryStatus.Store(&status)
}

func (pm *peerManager) askDiscovery() DiscoveryStatus {
	if status := pm.discoveryStatus.Load(); status != nil && *status != nil {
		return (*status)()
	}
	return DiscoveryStatus{}
}

func (pm *peerManager) hasDiscovery() bool {
	status := pm.discoveryStatus.Load()
	return pm.node.cfg.AwaitDiscovery || pm.isDiscovering.Load() || status != nil && *status != nil
}

func (pm *peerManager) isDiscoveryPending() bool {
	cfg, status := &pm.node.cfg, pm.discoveryStatus.Load()
	hasSource := cfg.AwaitDiscovery || status != nil && *status != nil
	mayGetSource := time.Since(*pm.startedAt.Load()) < cfg.HeartbeatTimeout
	return (hasSource || mayGetSource) && !pm.hasDiscovered.Load()
}

// Forget removes the named peer for good, and returns once this node sees the removal. Forget works on any node, and
// returns nil if there is no such peer. Forget is meant for lost nodes, and [Store.Retire] for running ones; those stop
// with ErrRemoved, and so does a lost node that returns. A node with the same name and an empty directory can join
// again. The nodes remember the last 800 removals; an earlier node would join as a learner, like a new one.
//
// Errors: *clusterparts.FieldError for an invalid name; ErrNoMajority if too few other voters are
// healthy; ErrDenied; ctx's error joined with ErrNoLeader, in which case the removal may still happen; or the reason
// why the store stopped.
func (s *Store) Forget(ctx context.Context, name string) error {
	if bad := datadir.CheckNodeName(name); bad != "" {
		return argumentError("Forget", "name", bad)
	}

	ids, err := s.findMembers(ctx, name) // a node that joins later is not meant
	if err == nil {
		err = s.peers.forgetNodes(ctx, ids)
	}
	if name == s.node.cfg.Name && errors.Is(err, ErrRemoved) { // it may stop before it sees its own removal
		return nil
	}
	return err
}

// findMembers returns the IDs of a name, which has two after a lost directory. It catches up before it reports none,
// since a node that has just started may not know all members.
func (s *Store) findMembers(ctx context.Context, name string) ([]datadir.NodeID, error) {
	hasOtherName := func(id datadir.NodeID) bool { return id.Name() != name }
	if ids := slices.DeleteFunc(s.node.Members(), hasOtherName); len(ids) > 0 {
		return ids, nil
	}

	if err := s.WaitReady(ctx); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(s.node.Members(), hasOtherName), nil
}

// TransferLeadership makes the named voter the leader. If to is "", it picks the voter that works with the most others,
// or else the most up-to-date one. A leader with one of [Quorum.Problems] may soon pass leadership on.
// TransferLeadership fails with ErrNotLeader on a follower. If ctx ends first, the call returns ctx's error, and the
// transfer may still complete.
func (s *Store) TransferLeadership(ctx context.Context, to string) error {
	var id datadir.NodeID
	if to == "" {
		id = s.peers.monitor.currentProof().Successor()
	} else {
		for _, m := range s.node.raftServers() {
			if n := datadir.NodeID(m.ID); n.Name() == to && m.Suffrage == raft.Voter && n != s.node.id {
				id = n
			}
		}
		if id == "" {
			return argumentError("TransferLeadership", "to", fmt.Sprintf("%q is not one of the other voters", to))
		}
	}

	done := make(chan error, 1)
	if !s.life.goUnlessStopping(func() { done <- s.writes.transferLeadership(id) }) {
		return s.life.stopReason()
	}

	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
