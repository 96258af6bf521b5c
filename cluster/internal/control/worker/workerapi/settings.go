package workerapi

import (
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/state"
)

// Settings are the fields of a server's Config that its workers take, unless they have their own.
type Settings struct {
	// Revision is the store's when the server started. While the servers are restarted with new settings, it tells the
	// new ones from the old.
	Revision uint64 `json:"revision"`

	Failover   time.Duration     `json:"failover"`
	Mode       state.NetworkMode `json:"mode"`
	Pods       []netip.Prefix    `json:"pods,omitempty"`
	Services   []netip.Prefix    `json:"services,omitempty"`
	NodeBits   int               `json:"nodeBits,omitempty"`
	Ports      [2]uint16         `json:"ports,omitzero"`
	Masquerade bool              `json:"masquerade,omitempty"`
	VXLAN      state.VXLAN       `json:"vxlan,omitzero"`
	MTU        int               `json:"mtu,omitempty"`
	// Tunnel is the name of the addon that carries the packets of pods, if there is one.
	Tunnel string `json:"tunnel,omitempty"`
	// ExternalIPs are the ranges in which the proxy serves the external IPs of services.
	ExternalIPs []netip.Prefix `json:"externalIPs,omitempty"`
}

// NewSettings returns the settings of a node, without Revision, Tunnel and ExternalIPs.
func NewSettings(failover time.Duration, network state.PodNetwork) Settings {
	return Settings{
		Failover:   failover,
		Mode:       network.Mode,
		Pods:       network.Pods,
		Services:   network.Services,
		NodeBits:   network.NodeBits,
		Ports:      network.Ports,
		Masquerade: network.Masquerade,
		VXLAN:      network.VXLAN,
		MTU:        network.MTU,
	}
}

// ListChanges names the settings in which two differ, in the words of an operator. Revision does not count.
func (s *Settings) ListChanges(other *Settings) (names []string) {
	for _, setting := range []struct {
		name    string
		isEqual bool
	}{
		{"failover", s.Failover == other.Failover},
		{"network mode", s.Mode == other.Mode},
		{"ranges of pods", slices.Equal(s.Pods, other.Pods) && s.NodeBits == other.NodeBits},
		{"ranges of services", slices.Equal(s.Services, other.Services)},
		{"ports of pods", s.Ports == other.Ports},
		{"masquerading", s.Masquerade == other.Masquerade},
		{"VXLAN", s.VXLAN == other.VXLAN},
		{"MTU", s.MTU == other.MTU},
		{"tunnel", s.Tunnel == other.Tunnel},
		{"ranges of external IPs", slices.Equal(s.ExternalIPs, other.ExternalIPs)},
	} {
		if !setting.isEqual {
			names = append(names, setting.name)
		}
	}

	return names
}

// Covers reports whether each of a worker's ranges contains the server's range at the same position.
func Covers(worker, server []netip.Prefix) bool {
	return slices.EqualFunc(worker, server, func(wide, narrow netip.Prefix) bool {
		return wide.Bits() <= narrow.Bits() && wide.Contains(narrow.Addr())
	})
}
