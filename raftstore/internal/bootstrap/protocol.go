package bootstrap

import (
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// TryFormCluster takes the next step toward forming or joining a cluster. An error is a storage fault.
func (b *Bootstrapper) TryFormCluster() error {
	self, recent := b.Node.OwnStatus(), b.RecentPeers()
	if self.Expect == 0 {
		return nil
	}

	for _, c := range recent {
		if !c.Cluster.IsZero() {
			return b.joinCluster(c.Cluster) // a cluster already exists
		}
	}

	i := b.Identity.Get()
	isWithdrawn := i.Proposal != nil && b.withdrawn.Load() == i.Proposal
	if isWithdrawn || isProposalOutranked(i, self, recent) || isProposalOrphaned(i, self, recent, b.answersNow) {
		return b.Identity.Update(func(now *datadir.Identity) {
			if now.Cluster.IsZero() && now.Proposal == i.Proposal {
				now.Proposal = nil
			}
		})
	}

	if i.Proposal != nil && i.Proposal.Members[0].ID != self.ID {
		b.askProposer(i.Proposal)
		return nil
	}

	p, existing := nextProposal(i, self, recent, b.lastBallot+1)
	if b.mayMissCluster(recent) || p == nil {
		return nil
	}

	if !existing {
		stale := false
		err := b.Identity.Update(func(now *datadir.Identity) {
			stale = *now != i
			if !stale {
				now.Proposal = p
			}
		})

		if err != nil || stale {
			return err
		}

		b.Logger.Debug("proposing a cluster", "cluster", p.Cluster.String(), "ballot", p.Ballot)
	}

	b.lastBallot = p.Ballot
	return b.proposeCluster(p)
}

// askProposer finds out whether an accepted proposal was withdrawn. It does not wait. A status would not do, since it
// may be older than the proposal.
func (b *Bootstrapper) askProposer(p *datadir.Proposal) {
	proposer := p.Members[0]
	if b.RPC.PeerAddress(proposer.ID) == "" {
		b.RPC.SetPeerAddress(proposer.ID, proposer.Addr)
	}

	b.RPC.ClientFor(proposer.ID).Call(rpc.KindProposal, p.Cluster[:], func(reply []byte, err error) {
		d := &codec.Decoder{B: reply}
		if err == nil && d.Bool() {
			b.withdrawn.Store(p)
		}
	})
}

// HandleProposal replies whether this node has withdrawn a proposal of its own.
func (b *Bootstrapper) HandleProposal(body []byte, reply rpc.ReplyFunc) {
	if len(body) != len(datadir.ClusterID{}) {
		reply(rpc.Refused, []byte("malformed"))
		return
	}
	reply(rpc.OK, codec.AppendBool(nil, hasWithdrawn(b.Identity.Get(), datadir.ClusterID(body))))
}

// proposeCluster asks the other members to accept p, and commits it when all have.
func (b *Bootstrapper) proposeCluster(p *datadir.Proposal) error {
	others := p.Members[1:]
	replies := make(chan error, 2*len(others))
	for _, m := range others {
		b.RPC.SetPeerAddress(m.ID, m.Addr)
		b.RPC.ClientFor(m.ID).Call(rpc.KindAccept, p.Append(nil), func(_ []byte, err error) { replies <- err })
	}

	if !b.awaitAllReplies(replies, len(others)) || b.describeSurvivor() != "" {
		return nil // retried on the next tick
	}

	if err := b.commitProposal(p); err != nil {
		return err
	}
	if b.Identity.Get().Cluster != p.Cluster {
		return nil // it has joined another cluster meanwhile
	}

	for _, m := range others {
		b.RPC.ClientFor(m.ID).Call(rpc.KindCommit, p.Cluster[:], func(_ []byte, err error) { replies <- err })
	}

	b.awaitAllReplies(replies, len(others)) // a member that misses the commit learns of it from announcements
	b.Node.Campaign()                       // the new cluster has no leader to wait for
	return nil
}

// awaitAllReplies waits for n replies and reports whether all succeeded.
func (b *Bootstrapper) awaitAllReplies(replies chan error, n int) bool {
	timeout := time.NewTimer(2 * b.Timeout) // a reply follows two syncs
	defer timeout.Stop()

	good := true
	for range n {
		select {
		case err := <-replies:
			good = good && err == nil
		case <-timeout.C:
			return false
		case <-b.Stop:
			return false
		}
	}

	return good
}

// HandleAccept accepts or refuses a proposal. An acceptance is on disk before the reply is sent.
func (b *Bootstrapper) HandleAccept(body []byte, reply rpc.ReplyFunc) {
	d := &codec.Decoder{B: body}
	p := datadir.DecodeProposal(d)
	if d.End() != nil {
		reply(rpc.Refused, []byte("malformed proposal"))
		return
	}

	if b.hasStranger(p) {
		reply(rpc.Refused, []byte("has other founders"))
		return
	}

	self, recent := b.Node.OwnStatus(), b.RecentPeers()

	// The proposer may have other seeds. It asks again on its next tick.
	if b.Identity.Get().Cluster.IsZero() && b.mayMissCluster(recent) {
		reply(rpc.Refused, []byte("may miss a cluster"))
		return
	}

	refusal := ""
	err := b.Identity.Update(func(i *datadir.Identity) {
		refusal = refusalReason(*i, p, self, recent)
		if refusal == "" && i.Cluster.IsZero() && (i.Proposal == nil || i.Proposal.Cluster != p.Cluster) {
			i.Proposal = p
		}
	})

	switch {
	case err != nil:
		b.Node.FailStorage(err)
		reply(rpc.Refused, []byte("storage"))
	case refusal != "":
		reply(rpc.Refused, []byte(refusal))
	default:
		reply(rpc.OK, nil)
	}
}

// HandleCommit commits the accepted proposal, which all members have now accepted.
func (b *Bootstrapper) HandleCommit(body []byte, reply rpc.ReplyFunc) {
	i := b.Identity.Get()
	switch {
	case len(body) != 16:
		reply(rpc.Refused, []byte("malformed"))
		return
	case i.Cluster == datadir.ClusterID(body):
	case !i.Cluster.IsZero() || i.Proposal == nil || i.Proposal.Cluster != datadir.ClusterID(body):
		reply(rpc.Refused, []byte("has not accepted that"))
		return
	default:
		if err := b.commitProposal(i.Proposal); err != nil {
			b.Node.FailStorage(err)
			reply(rpc.Refused, []byte("storage"))
			return
		}
	}

	reply(rpc.OK, nil)
}

// commitProposal makes this node a member of the new cluster.
func (b *Bootstrapper) commitProposal(p *datadir.Proposal) error {
	first := false
	err := b.Identity.Update(func(i *datadir.Identity) {
		first = i.Cluster.IsZero()
		if first {
			i.Cluster, i.Proposal = p.Cluster, p
		}
	})

	if err != nil || !first {
		return err
	}

	b.Logger.Info("forming a cluster", "cluster", p.Cluster.String(), "members", len(p.Members))
	b.Node.BootstrapRaft(p)
	b.OnChange()
	return nil
}

// joinCluster assigns a node that has no cluster to an existing one.
func (b *Bootstrapper) joinCluster(id datadir.ClusterID) error {
	i := b.Identity.Get()
	if !i.Cluster.IsZero() || id == b.Abandoned {
		return nil
	}

	if i.Proposal != nil && i.Proposal.Cluster == id {
		return b.commitProposal(i.Proposal)
	}

	joined := false
	err := b.Identity.Update(func(i *datadir.Identity) {
		joined = i.Cluster.IsZero() && (i.Proposal == nil || i.Proposal.Cluster != id)
		if joined {
			i.Cluster, i.Proposal = id, nil
		}
	})

	if joined && err == nil {
		b.Logger.Info("joining a cluster", "cluster", id.String())
		b.OnChange()
	}

	return err
}

// answersNow reports whether a node with exactly this ID is running.
func (b *Bootstrapper) answersNow(id datadir.NodeID) bool {
	answer := make(chan error, 1)
	b.RPC.ClientFor(id).Call(rpc.KindTerm, nil, func(_ []byte, err error) { answer <- err })
	timeout := time.NewTimer(b.Timeout)
	defer timeout.Stop()

	select {
	case err := <-answer:
		return err == nil
	case <-timeout.C:
	case <-b.Stop:
	}

	return false
}
