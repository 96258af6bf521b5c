package bootstrap

import (
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// isStranger reports whether a node without a cluster must ignore a peer. Addresses are reused, so a call proves only
// that the caller once knew some node at this address. The same holds for a response from an address that a caller or
// another peer has named.
//
// A stranger's status is never recorded, so it is neither joined, nor counted as a founder, nor passed on to others.
// Raft needs no check of its own: a leader adds only nodes of its cluster, and the hello rejects all others.
func (b *Bootstrapper) isStranger(c autopilot.PeerStatus) bool {
	self, earlier := b.Identity.Get(), b.Peers.StatusOf(c.ID)
	switch {
	case !self.Cluster.IsZero():
		return false // the cluster's ID keeps strangers out
	case !b.hasOwnSources() && !b.IsDiscoveryPending() && (c.Cluster.IsZero() || b.Node.OwnStatus().Expect != 1):
		return false // callers are its only way to a cluster, unless it is meant to be a cluster by itself
	case b.isLedTo(c):
		return false
	case c.Cluster.IsZero():
		return c.Expect > 0 && !b.mayFoundWith(c) // any other node without a cluster has no effect on this one
	case self.Proposal != nil && self.Proposal.Cluster == c.Cluster:
		return false // this node is a founder, and has missed the commit
	case earlier.Cluster.IsZero() && earlier.Expect > 0:
		return false // it has passed as a founder, and a seed that is no founder has no other way to their cluster
	case earlier.Cluster == c.Cluster:
		return false // it has passed this check before, and not every status lists the members
	}

	// A member that has lost its directory must return, and not found a second cluster, even if its Join is outdated.
	// It goes only to a cluster with a leader. One without has no use for it, and may be the one that Join's was
	// recovered from.
	return !c.KnowsCaller && !seatsName(c, self.ID.Name())
}

// hasOwnSources reports whether this node is told where to look for its cluster. That includes the only seed of a
// cluster, which would otherwise lead all the others to a stranger.
func (b *Bootstrapper) hasOwnSources() bool { return b.HasDiscovery() || len(b.Join) > 0 }

// mayFoundWith decides on a founder that neither Join nor discovery lists.
func (b *Bootstrapper) mayFoundWith(c autopilot.PeerStatus) bool {
	if len(b.Founders) > 0 && !slices.Contains(b.Founders, c.ID.Name()) {
		return false
	}

	// Founders meet at their seeds, which need not list them. So a seed must count its callers, and any other node
	// must count them once it has reached a seed.
	isSeed := len(b.Join) == 0 || b.isInJoin(b.Node.OwnStatus())
	return isSeed || slices.ContainsFunc(b.RecentPeers(), b.isLedTo)
}

// isAt also knows a node under another address than the one that it advertises.
func (b *Bootstrapper) isAt(c autopilot.PeerStatus, addr string) bool {
	return addr == c.Addr || addr != b.RPC.Advertise() && b.RPC.ClientAt(addr).Peer() == c.ID
}

func (b *Bootstrapper) isInJoin(c autopilot.PeerStatus) bool {
	return slices.ContainsFunc(b.Join, func(seed string) bool {
		return slices.ContainsFunc(b.RPC.ExpandSeed(seed), func(addr string) bool { return b.isAt(c, addr) })
	})
}

// isLedTo reports whether Join or discovery has an address of the peer.
func (b *Bootstrapper) isLedTo(c autopilot.PeerStatus) bool {
	if b.isInJoin(c) {
		return true
	}

	// The hint must have the peer's name too, since the address of a failed peer may have passed to another node.
	hints, _ := b.Peers.HintsAndForgotten()
	h, isListed := hints[c.ID.Name()]
	return isListed && !h.Gone && (h.Addr == "" || b.isAt(c, h.Addr))
}

// seatsName goes by the seats that a leader sends.
func seatsName(c autopilot.PeerStatus, name string) bool {
	return slices.ContainsFunc(c.Seats, func(s autopilot.Seat) bool { return s.ID.Name() == name })
}

// hasStranger reports whether a proposal names a stranger.
func (b *Bootstrapper) hasStranger(p *datadir.Proposal) bool {
	self := b.Identity.Get().ID
	return slices.ContainsFunc(p.Members, func(m datadir.Member) bool {
		return m.ID != self && b.isStranger(autopilot.PeerStatus{ID: m.ID, Addr: m.Addr, Expect: len(p.Members)})
	})
}

// noteRejectedCaller tells the operator, whose Join may be the mistake.
func (b *Bootstrapper) noteRejectedCaller(c autopilot.PeerStatus) {
	if !b.hasOwnSources() { // the node has just started, and calls back in case that it gets no discovery source
		b.Peers.AddIndirectAddresses(time.Now(), c.Addr)
		return
	}

	b.mu.Lock()
	isDue := time.Since(b.strangerLoggedAt) >= time.Minute
	if isDue {
		b.strangerLoggedAt = time.Now()
	}
	b.mu.Unlock()

	if isDue {
		b.Logger.Info("ignoring a caller that neither the addresses to join nor discovery lead to",
			"peer", string(c.ID), "addr", c.Addr)
	}
}
