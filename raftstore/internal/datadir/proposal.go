package datadir

import (
	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
)

// MaxVoters is the largest number of voters that can be configured.
const MaxVoters = 9

// Member is a node in a proposal.
type Member struct {
	ID   NodeID
	Addr string
}

// Proposal describes a cluster that is being formed: see package bootstrap. It is immutable.
type Proposal struct {
	Ballot  uint64
	Cluster ClusterID
	Members []Member // sorted by name; the first is the proposer
}

// Append encodes a proposal.
func (p *Proposal) Append(b []byte) []byte {
	b = codec.AppendUint64(b, p.Ballot)
	b = append(b, p.Cluster[:]...)
	b = codec.AppendUint(b, uint64(len(p.Members)))
	for _, m := range p.Members {
		b = codec.AppendString(codec.AppendString(b, string(m.ID)), m.Addr)
	}
	return b
}

// DecodeProposal decodes a proposal, and fails d if it is invalid.
func DecodeProposal(d *codec.Decoder) *Proposal {
	p := &Proposal{Ballot: d.Uint64()}
	copy(p.Cluster[:], d.Bytes(16))

	n := d.Count()
	if n == 0 || n > MaxVoters || p.Cluster.IsZero() {
		d.Fail()
	}

	for k := range n {
		p.Members = append(p.Members, Member{NodeID(d.Text()), d.Text()})
		if !p.Members[k].ID.Valid() || p.Members[k].Addr == "" ||
			k > 0 && p.Members[k-1].ID.Name() >= p.Members[k].ID.Name() {
			d.Fail()
		}
		if d.Err != nil {
			return p
		}
	}

	return p
}

// Configuration returns the proposed cluster's first Raft configuration.
func (p *Proposal) Configuration() raft.Configuration {
	var c raft.Configuration
	for _, m := range p.Members {
		c.Servers = append(c.Servers, raft.Server{ID: raft.ServerID(m.ID), Address: RaftAddress(m.Addr, m.ID)})
	}
	return c
}
