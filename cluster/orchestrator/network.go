package orchestrator

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/wireguard"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/service"
)

const dnsPort = 53

type networkSettings struct {
	Pods          []netip.Prefix    `json:"pods"`
	Services      []netip.Prefix    `json:"services"`
	NodeBits      int               `json:"nodeBits"`
	HostPorts     []uint16          `json:"hostPorts" fills:"cluster.Config.PodNetwork.Ports"`
	VXLAN         state.VXLANMode   `json:"vxlan" fills:"cluster.Config.PodNetwork.VXLAN"`
	VXLANPort     uint16            `json:"vxlanPort" fills:"cluster.Config.PodNetwork.VXLAN.Port"`
	WireGuard     wireGuardSettings `json:"wireguard" fills:"wireguard.Config"`
	MTU           int               `json:"mtu"`
	Masquerade    *bool             `json:"masquerade"`
	AllowOverlap  bool              `json:"allowOverlap"`
	LoadBalancers []netip.Prefix    `json:"loadBalancers" fills:"loadbalancer.Config.Pool"`
	ExternalIPs   []netip.Prefix    `json:"externalIPs" fills:"proxy.Config.External"`
	Resolvers     []netip.Addr      `json:"resolvers" fills:"dns.ForwardConfig.Upstreams"`
	Namespaces    []string          `json:"namespaces" fills:"cluster.Parts.Worker.Namespaces"`

	LoadBalancersOnNodes bool `json:"loadBalancersOnNodes" fills:"loadbalancer.Config.OnNodes"`

	LoadBalancerRanges []service.AddrRange `json:"loadBalancerRanges" fills:"loadbalancer.Config.PoolRanges"`
}

func (s *networkSettings) check() error {
	_, err := s.podNetwork().Complete()
	faults := validation.FieldErrors{Object: "cluster.Config"}
	faults.AddErrors("PodNetwork.", err)

	errs := []error{faults.Err()}
	if s.WireGuard.Enabled && s.VXLAN != "" {
		errs = append(errs, errors.New("network.vxlan: excludes network.wireguard, which is a tunnel too"))
	}
	if n := len(s.HostPorts); n != 0 && n != 2 {
		errs = append(errs, errors.New("network.hostPorts: must be a first and a last port, such as [20000, 29999]"))
	}
	if s.LoadBalancersOnNodes && len(s.LoadBalancers) > 0 {
		errs = append(errs, errors.New("network.loadBalancersOnNodes: excludes network.loadBalancers"))
	}
	if s.LoadBalancersOnNodes && len(s.LoadBalancerRanges) > 0 {
		errs = append(errs, errors.New("network.loadBalancersOnNodes: excludes network.loadBalancerRanges"))
	}
	if s.VXLANPort != 0 && s.VXLAN == "" {
		errs = append(errs, errors.New("network.vxlanPort: needs network.vxlan"))
	}

	for i, prefix := range s.ExternalIPs {
		if !prefix.IsValid() || prefix != prefix.Masked() {
			errs = append(errs, fmt.Errorf(
				"network.externalIPs[%d]: must be a range that begins at its first address, such as 192.0.2.0/24", i))
		}
	}

	return errors.Join(errs...)
}

func (s *networkSettings) podNetwork() cluster.PodNetwork {
	var ports [2]uint16
	copy(ports[:], s.HostPorts)

	return cluster.PodNetwork{
		Mode:       cluster.Namespaces,
		Masquerade: s.Masquerade == nil || *s.Masquerade,
		Pods:       s.Pods,
		Services:   s.Services,
		NodeBits:   s.NodeBits,
		Ports:      ports,
		VXLAN:      state.VXLAN{Mode: s.VXLAN, Port: s.VXLANPort},
		MTU:        s.MTU,
	}
}

func (s *networkSettings) tune(parts *cluster.Parts) {
	parts.Worker.Namespaces = s.Namespaces
	parts.Worker.Tunnel = wireguard.Addon(wireguard.Config{})
	parts.Worker.InheritMasquerade = s.Masquerade == nil
	parts.Worker.InheritExternalIPs = s.ExternalIPs == nil
	parts.Proxy.External = s.ExternalIPs

	// Options.Configure may have chosen a pod network without DNS.
	if len(s.Resolvers) == 0 || parts.Forward == nil {
		return
	}

	parts.Forward.ResolvConf = ""
	for _, resolver := range s.Resolvers {
		parts.Forward.Upstreams = append(parts.Forward.Upstreams, netip.AddrPortFrom(resolver, dnsPort))
	}
}

type wireGuardSettings struct {
	Enabled   bool           `json:"enabled"`
	Port      uint16         `json:"port"`
	Endpoint  netip.AddrPort `json:"endpoint"`
	Site      string         `json:"site"`
	Userspace bool           `json:"userspace"`
}

// check refuses a section that seems to encrypt, and does not.
func (s *wireGuardSettings) check() error {
	if !s.Enabled && *s != (wireGuardSettings{}) {
		return errors.New("network.wireguard.enabled: must be true, or the section must have no other setting")
	}
	return s.config().Validate()
}

func (s *wireGuardSettings) config() wireguard.Config {
	return wireguard.Config{Port: s.Port, Endpoint: s.Endpoint, Site: s.Site, Userspace: s.Userspace}
}

func (s *wireGuardSettings) addons() []cluster.Addon {
	if !s.Enabled {
		return nil
	}
	return []cluster.Addon{wireguard.Addon(s.config())}
}
