package podnet

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/nft"
)

// hostPort leads from a port of the machine to a port of a pod.
type hostPort struct {
	pod   netip.Addr
	to    uint16     // the pod's port
	at    netip.Addr // zero: any address of the machine
	proto uint8
	port  uint16
}

var protocolNumbers = map[clusterparts.Protocol]uint8{
	clusterparts.TCP:  nft.ProtoTCP,
	clusterparts.UDP:  nft.ProtoUDP,
	clusterparts.SCTP: nft.ProtoSCTP,
}

// SetPod notes the host ports of a pod, which may be on any node, or nil if it is gone. They are forwarded from the
// next Sync on.
func (n *Network) SetPod(key string, p *workload.Pod) {
	if n.namespaces == nil {
		return
	}
	var ports []hostPort
	if p != nil && p.Status.Node == n.cfg.Node && !p.Finished() {
		ports = listHostPorts(p, n.cfg.ownPorts()...)
	}
	n.namespaces.setHostPorts(key, ports)
}

// listHostPorts returns those that are also among the pod's Ports or PortMappings; the others only keep pods apart. The
// node keeps its own ports.
func listHostPorts(p *workload.Pod, own ...uint16) (ports []hostPort) {
	targets := p.HostPortTargets()
	for _, addr := range p.Status.Addrs {
		for i, h := range p.HostPorts {
			h.Port = cmp.Or(h.Port, hostPortAt(&p.Status, i))
			protocol, at := cmp.Or(h.Protocol, clusterparts.TCP), h.IP.Unmap()
			if at.IsUnspecified() {
				at = netip.Addr{}
			}

			to := targets[i].Port
			if to != 0 && h.Port != 0 && !slices.Contains(own, h.Port) && (!at.IsValid() || at.Is4() == addr.Is4()) {
				ports = append(ports, hostPort{addr, to, at, protocolNumbers[protocol], h.Port})
			}
		}
	}

	return ports
}
