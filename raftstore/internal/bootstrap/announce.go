package bootstrap

import (
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// Announce sends this node's status and address to the leader. While no leader is known, it sends them to every node
// that may know one.
func (b *Bootstrapper) Announce() {
	leader, _ := b.Node.Leader()
	msg := b.encodeOwnStatus(b.Node.OwnStatus())
	send := func(l *rpc.Client, dialed string) {
		peer, start := l.Peer(), time.Now()
		l.Call(rpc.KindAnnounce, msg, func(reply []byte, err error) {
			if err == nil && peer != "" { // else the time includes the dial
				b.RPC.TrafficWith(peer).RecordRoundTrip(time.Since(start))
			}
			if err == nil && dialed != "" {
				b.noteAlias(dialed, b.RPC.PeerAddress(l.Peer()))
			}
			if err == nil {
				b.handleAnnounceReply(l.Peer(), reply)
			}
		})
	}

	if leader != "" && b.RPC.PeerAddress(leader) != "" {
		send(b.RPC.ClientFor(leader), "")
		return
	}

	addrs := map[string]bool{}
	for _, seed := range b.Join {
		for _, a := range b.RPC.ExpandSeed(seed) {
			addrs[a] = true
		}
	}

	for _, id := range b.Node.Members() {
		for _, a := range b.Node.Addresses(id) {
			addrs[a] = true
		}
	}

	for _, a := range b.Peers.AnnounceTargets(addrs, b.RPC.Advertise()) {
		send(b.RPC.ClientAt(a), a)
	}
}

// HandleAnnounce records a peer's status. It replies with this node's status, the leader, whether the peer was removed,
// and the addresses of other peers.
func (b *Bootstrapper) HandleAnnounce(from datadir.NodeID, body []byte, reply rpc.ReplyFunc) {
	d := &codec.Decoder{B: body}
	c := autopilot.DecodePeerStatus(d)
	if d.End() != nil || c.ID != from { // a node announces only itself
		reply(rpc.Refused, []byte("malformed announcement"))
		return
	}

	me := b.Node.OwnStatus()
	if c.Cluster != me.Cluster && !c.Cluster.IsZero() && !me.Cluster.IsZero() {
		reply(rpc.Refused, []byte("another cluster"))
		return
	}
	if b.isStranger(c) {
		b.noteRejectedCaller(c)
		reply(rpc.Refused, []byte("looks for another cluster"))
		return
	}

	leader, leads := b.Node.Leader()
	isNews := c.ID != me.ID && b.recordPeerStatus(c, me)
	if isNews && (leads || me.Cluster.IsZero()) {
		b.OnChange() // only on change, or two nodes that wait for a third would wake each other for ever
	}

	// A node that joins or returns may lead one day, and must then keep out those that were forgotten without it.
	isMember := slices.Contains(b.Node.Members(), c.ID)
	if isNews || !isMember {
		me.Forgotten = b.Peers.Forgotten()
	}

	me.KnowsCaller = c.Cluster.IsZero() && leader != "" && b.knowsName(c.ID.Name())

	msg := b.encodeOwnStatus(me)
	leaderAddr := b.RPC.PeerAddress(leader)
	if leads {
		leaderAddr = b.RPC.Advertise()
	}

	msg = codec.AppendString(codec.AppendString(msg, string(leader)), leaderAddr)
	out := c.HasLeft() || me.ReportsGone(c.ID) || slices.Contains(me.Forgotten, c.ID)
	msg = codec.AppendBool(msg, leads && out && !isMember && b.AreMembersCommitted())

	known := b.RecentPeers()
	msg = codec.AppendUint(msg, uint64(len(known)))
	for _, k := range known {
		msg = codec.AppendString(msg, k.Addr)
	}

	reply(rpc.OK, msg)
}

// knowsName reports whether a member or a founder has this name.
func (b *Bootstrapper) knowsName(name string) bool {
	return slices.Contains(b.Founders, name) ||
		slices.ContainsFunc(b.Node.Members(), func(id datadir.NodeID) bool { return id.Name() == name })
}

// handleAnnounceReply processes the reply that HandleAnnounce sent.
func (b *Bootstrapper) handleAnnounceReply(by datadir.NodeID, msg []byte) {
	d := &codec.Decoder{B: msg}
	c := autopilot.DecodePeerStatus(d)
	leader, addr, removed := datadir.NodeID(d.Text()), d.Text(), d.Bool()

	var peerAddrs []string
	for range d.Count() {
		peerAddrs = append(peerAddrs, d.Text())
	}

	me := b.Node.OwnStatus()
	if d.End() != nil || c.ID == me.ID || c.ID != by || b.isStranger(c) {
		return
	}

	b.recordPeerStatus(c, me)
	if !b.MayVote(by.Name()) {
		return // it has no say in membership
	}
	if leader != "" && leader != me.ID {
		b.RPC.SetPeerAddress(leader, addr)
	}

	if removed {
		b.Node.FailRemoved()
		return
	}

	b.Peers.AddIndirectAddresses(time.Now(), slices.DeleteFunc(peerAddrs, func(a string) bool {
		return a == me.Addr
	})...)

	if !c.Cluster.IsZero() {
		if err := b.joinCluster(c.Cluster); err != nil {
			b.Node.FailStorage(err)
		}
	}
}

// encodeOwnStatus encodes this node's status for an announcement or its reply.
func (b *Bootstrapper) encodeOwnStatus(c autopilot.PeerStatus) []byte {
	if leader, leads := b.Node.Leader(); leader == "" {
		c.Log = b.ownLogEnd()
	} else if !leads {
		c.StraySeeds = b.currentStraySeeds()
	}

	var names []string
	for _, id := range b.Node.Members() {
		names = append(names, id.Name())
	}
	return autopilot.EncodeAnnouncement(c, names)
}

// recordPeerStatus stores a peer's status and reports whether it has changed.
func (b *Bootstrapper) recordPeerStatus(c autopilot.PeerStatus, me autopilot.PeerStatus) (changed bool) {
	if !b.MayVote(c.ID.Name()) {
		c.Learner, c.Gone, c.Vouched, c.Forgotten = true, nil, nil, nil // it has no say in membership
		c.StraySeeds = nil                                              // nor in which addresses the leader calls
	}
	c.StraySeeds = c.StraySeeds[:min(len(c.StraySeeds), maxTold)]
	b.RPC.SetPeerAddress(c.ID, c.Addr)

	// An entry waits for the request before it, travels, and waits for its commit index. Then the status travels back.
	const roundTripsBehind = 4
	now := time.Now()
	due := b.Peers.AppliedBefore(now, me.Applied, roundTripsBehind*b.RPC.TrafficWith(c.ID).RoundTrip(), b.StatusTTL)
	return b.Peers.RecordStatus(c, now, due, b.StatusTTL)
}
