package cluster

import (
	"context"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/storeoffer"
	"github.com/clusterparts/clusterparts/raftstore"
)

// startDiscovery tells the node's own store what gossip and the credentials know of the other servers.
func (s *server) startDiscovery() {
	peers := clusterparts.Of(raftstore.Peer.Key) // founders wait for a list, even an empty one
	if s.Members != nil {
		peers = clusterparts.Map(s.Members.Watch, storeoffer.MemberToPeer)
	}

	s.Store.SetDiscoveryStatus(s.discoveryStatus)
	s.keepRunning("discovery", func(ctx context.Context) error { return s.Store.Discover(ctx, peers) })
}

func (s *server) discoveryStatus() (status raftstore.DiscoveryStatus) {
	if s.Members != nil {
		status = storeoffer.DiscoveryStatus(s.Members)
	}

	// The store asks the same addresses itself, and more often.
	if g := s.parts.Gossip; g != nil && g.SeedsFunc == nil && slices.Equal(g.Seeds, s.parts.Store.Join) {
		status.SilentSeeds = nil
	}

	if s.credentials == nil {
		return status
	}

	clusterAt, empty := s.credentials.FoundServers()
	status.EmptySeeds = empty
	status.SilentSeeds = slices.DeleteFunc(status.SilentSeeds, func(a string) bool { return slices.Contains(empty, a) })
	if clusterAt != "" { // a name in Join may no longer lead there while that server is being recovered
		status.SilentSeeds = append(status.SilentSeeds, clusterAt)
	}

	return status
}
