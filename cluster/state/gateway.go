package state

import (
	"maps"
	"net/netip"

	"github.com/clusterparts/clusterparts"
)

// GatewayPod is the pod for which the ingress rules of network policies take a node's gateway. No such pod runs.
type GatewayPod struct {
	Namespace string              `json:"namespace"`
	Labels    clusterparts.Labels `json:"labels,omitempty"`
}

// Equal reports whether g and other are both nil, or have the same namespace and labels.
func (g *GatewayPod) Equal(other *GatewayPod) bool {
	if g == nil || other == nil {
		return g == other
	}
	return g.Namespace == other.Namespace && maps.Equal(g.Labels, other.Labels)
}

// GatewayAddrs returns the addresses of the node's [GatewayPod], or nil if the node has none. The addresses are the
// last of each of Prefixes, which no pod gets.
func (s NodeStatus) GatewayAddrs() (addrs []netip.Addr) {
	if s.Gateway == nil {
		return nil
	}

	for _, prefix := range s.Prefixes {
		bytes := prefix.Addr().AsSlice()
		for bit := max(prefix.Bits(), 0); bit < 8*len(bytes); bit++ {
			bytes[bit/8] |= 0x80 >> (bit % 8)
		}

		if last, ok := netip.AddrFromSlice(bytes); ok {
			addrs = append(addrs, last)
		}
	}

	return addrs
}
