package cluster

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/base/storeoffer"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
)

// openGossip also settles the node's advertised address, which gossip finds for a wildcard.
func (s *server) openGossip() (err error) {
	s.Members = s.parts.OwnGossip
	if s.parts.Gossip != nil {
		cfg := *s.parts.Gossip
		cfg.Insecure = cfg.Insecure || s.isPlainNodePort(cfg.Listen)

		s.Members, err = membership.Open(cfg)
		if err != nil {
			return fmt.Errorf("cluster: opening gossip: %w", err)
		}
		s.closers = append(s.closers, s.Members.Close)
	}

	addr := cmp.Or(s.cfg.Advertise.Addr(), s.port.Addr().Addr())
	if addr.IsUnspecified() {
		if s.Members == nil {
			return configFault("Advertise", "is required if Listen is a wildcard and gossip is left out")
		}
		addr = s.Members.Self().Addr.Addr()
	}

	s.addr = netip.AddrPortFrom(addr, cmp.Or(s.cfg.Advertise.Port(), s.port.Addr().Port()))
	return nil
}

// isPlainNodePort reports whether a part shares the port of a node without credentials. The node decides whether that
// port may be open. A part that Tune has given another address decides for itself.
func (s *server) isPlainNodePort(listen string) bool {
	return s.tls == nil && listen == s.port.Addr().String()
}

// historyBytes exceeds the store's default, because pods are large, and Kubernetes' clients list and watch in the past.
const historyBytes = 64 << 20

func (s *server) openStore() (err error) {
	s.Store = s.parts.OwnStore
	if s.parts.Store != nil {
		cfg := *s.parts.Store
		cfg.Advertise = cmp.Or(cfg.Advertise, s.addr.String())
		cfg.Insecure = cfg.Insecure || s.isPlainNodePort(cfg.Listen)
		cfg.HistoryBytes = cmp.Or(cfg.HistoryBytes, historyBytes)

		s.Store, err = raftstore.Open(cfg)
		if err != nil {
			return fmt.Errorf("cluster: opening the store: %w", err)
		}
		s.closers = append(s.closers, s.Store.Close)
	}

	if s.Store == nil {
		return nil
	}

	s.KV = s.Store
	s.Share.KV = s.Store
	s.replica = s.Store
	if s.Members == nil {
		return nil
	}

	if err := s.Members.Set(s.offerStore); err != nil {
		return fmt.Errorf("cluster: announcing the store by gossip: %w", err)
	}

	return nil
}

// offerStore adds the store's address to the node's gossip. The application's own gossip also gets the attributes of
// Config that it lacks.
func (s *server) offerStore(a *membership.Attributes) {
	if offer := s.Store.Advertised(); offer.IsValid() {
		storeoffer.Add(a, offer)
	}

	if s.parts.OwnGossip == nil {
		return
	}

	initial := s.cfg.initialAttributes()
	if len(a.Labels) == 0 {
		a.Labels = initial.Labels
	}
	if len(a.Resources) == 0 {
		a.Resources = initial.Resources
	}
	if len(a.Taints) == 0 {
		a.Taints = initial.Taints
	}
}

func (s *server) isPeer(name string) bool {
	return slices.ContainsFunc(s.Store.Peers(), func(p raftstore.Peer) bool { return p.Name == name })
}

// otherPeers returns the addresses of the store's other peers.
func (s *server) otherPeers() (addrs []string) {
	if s.Store == nil {
		return nil
	}
	for _, p := range s.Store.Peers() {
		if p.Addr.IsValid() && p.Name != s.name {
			addrs = append(addrs, p.Addr.String())
		}
	}
	return addrs
}
