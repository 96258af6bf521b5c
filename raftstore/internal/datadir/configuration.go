package datadir

import (
	"fmt"
	"strings"

	"github.com/hashicorp/raft"
)

// RaftAddress returns the address that Raft's configuration stores for a node: its network address, '/' and its ID.
// Raft requires distinct addresses, and a node whose disk was replaced returns at its old network address.
func RaftAddress(addr string, id NodeID) raft.ServerAddress {
	return raft.ServerAddress(addr + "/" + string(id))
}

// NetworkAddress returns the host:port part of a RaftAddress.
func NetworkAddress(a raft.ServerAddress) string {
	addr, _, _ := strings.Cut(string(a), "/")
	return addr
}

// VoterIDs returns the voters of a configuration.
func VoterIDs(conf raft.Configuration) (ids []NodeID) {
	for _, m := range conf.Servers {
		if m.Suffrage == raft.Voter {
			ids = append(ids, NodeID(m.ID))
		}
	}
	return ids
}

func (c *Contents) setConfiguration(conf raft.Configuration) {
	c.Voters, c.Members = VoterIDs(conf), nil
	for _, m := range conf.Servers {
		c.Members = append(c.Members, Member{ID: NodeID(m.ID), Addr: NetworkAddress(m.Address)})
	}
}

// decodeConfiguration sets the members from an encoded configuration. Raft's decoder panics on damaged input.
func (c *Contents) decodeConfiguration(b []byte) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("bad configuration: %v", p)
		}
	}()

	c.setConfiguration(raft.DecodeConfiguration(b))
	return nil
}
