package workload

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

// HostAddr returns the address and port at which clients reach a port of the pod through one of its HostPorts. The
// argument is the name or number of the pod's own port; "" stands for the first host port. If TCP and UDP share a
// number, use the names. The result is the zero value if no host port leads to that port, before the node has
// started the pod, and after the pod has finished.
func (p Pod) HostAddr(port string) netip.AddrPort {
	for i, target := range p.HostPortTargets() {
		isMeant := port == "" || port == target.Name || port == strconv.Itoa(int(target.Port))
		if addr := p.hostAddrAt(i); isMeant && addr.IsValid() {
			return addr
		}
	}

	return netip.AddrPort{}
}

func (p *Pod) hostAddrAt(i int) netip.AddrPort {
	// A server that does not know HostAddrs leaves the field in the row when the pod moves.
	if i >= len(p.Status.HostAddrs) || len(p.Status.Addrs) == 0 || p.Finished() {
		return netip.AddrPort{}
	}
	return p.Status.HostAddrs[i]
}

// HostPortTargets returns, for each of HostPorts, the port of the pod that the host port leads to. Protocol is always
// set. Port is 0 for a host port that leads nowhere.
func (p Pod) HostPortTargets() []clusterparts.PodPort {
	targets := make([]clusterparts.PodPort, len(p.HostPorts))
	for i, h := range p.HostPorts {
		if h.Port != 0 {
			targets[i] = p.findFixedTarget(h)
		}
	}

	for i, h := range p.HostPorts {
		if h.Port == 0 {
			targets[i] = p.findFreeTarget(orTCP(h.Protocol), targets)
		}
	}

	return targets
}

func orTCP(protocol clusterparts.Protocol) clusterparts.Protocol {
	return cmp.Or(protocol, clusterparts.TCP)
}

// describePort returns a port with the name that the port has among Ports.
func (p *Pod) describePort(number uint16, protocol clusterparts.Protocol) (_ clusterparts.PodPort, declared bool) {
	for _, own := range p.Ports {
		if own.Port == number && orTCP(own.Protocol) == protocol {
			own.Protocol = protocol
			return own, true
		}
	}

	return clusterparts.PodPort{Port: number, Protocol: protocol}, false
}

func (p *Pod) findFixedTarget(h scheduler.HostPort) clusterparts.PodPort {
	protocol := orTCP(h.Protocol)
	for _, m := range p.PortMappings {
		if m.Host == h.Port && orTCP(m.Protocol) == protocol {
			target, _ := p.describePort(m.Pod, protocol)
			return target
		}
	}

	target, declared := p.describePort(h.Port, protocol)
	if !declared && !p.HostNetwork {
		target.Port = 0
	}

	return target
}

// findFreeTarget returns the first of Ports that no host port leads to yet. The ports that are mapped from 0 go first.
func (p *Pod) findFreeTarget(protocol clusterparts.Protocol, taken []clusterparts.PodPort) clusterparts.PodPort {
	var numbers []uint16
	for _, m := range p.PortMappings {
		if m.Host == 0 && orTCP(m.Protocol) == protocol {
			numbers = append(numbers, m.Pod)
		}
	}
	for _, own := range p.Ports {
		if orTCP(own.Protocol) == protocol {
			numbers = append(numbers, own.Port)
		}
	}

	for _, number := range numbers {
		if target, declared := p.describePort(number, protocol); declared && !slices.Contains(taken, target) {
			return target
		}
	}

	return clusterparts.PodPort{Protocol: protocol}
}

// needsHostPorts reports whether the node has to choose one of the pod's HostPorts.
func (p *Pod) needsHostPorts() bool { return slices.ContainsFunc(p.HostPorts, isLeftToNode) }

func isLeftToNode(h scheduler.HostPort) bool { return h.Port == 0 }

// occupiedHostPorts returns the fixed host ports, and those that the node has chosen so far.
func (p *Pod) occupiedHostPorts() (ports []scheduler.HostPort) {
	if !p.needsHostPorts() {
		return p.HostPorts
	}

	ports = slices.DeleteFunc(slices.Clone(p.HostPorts), isLeftToNode)
	for i, h := range p.HostPorts {
		// In the loopback network a pod is reached at an address of its own, and takes no port of the machine.
		at := p.hostAddrAt(i)
		if h.Port != 0 || len(p.Status.Ports) == 0 && slices.Contains(p.Status.Addrs, at.Addr()) {
			continue
		}

		// The number is a worker's word, and the scheduler refuses a pod that has a port twice.
		h.Port = at.Port()
		isSame := func(o scheduler.HostPort) bool { return o.Port == h.Port && orTCP(o.Protocol) == orTCP(h.Protocol) }
		if h.Port != 0 && !slices.ContainsFunc(ports, isSame) {
			ports = append(ports, h)
		}
	}

	return ports
}

const maxPortsWithChoice = 64

// checkChosenHostPorts checks the host ports of 0, which the scheduler does not see.
func (v *validator) checkChosenHostPorts(prefix string, p *Pod) {
	if !p.needsHostPorts() {
		return
	}
	if max(len(p.HostPorts), len(p.Ports), len(p.PortMappings)) > maxPortsWithChoice {
		v.Addf(prefix+"hostPorts", "has a port of 0, which allows at most %d ports, host ports and mappings each",
			maxPortsWithChoice)
		return
	}

	var reached []PortMapping
	for i, target := range p.HostPortTargets() {
		if p.HostPorts[i].Port != 0 {
			continue
		}

		reached = append(reached, PortMapping{Pod: target.Port, Protocol: target.Protocol})
		switch path := fmt.Sprintf("%shostPorts[%d]", prefix, i); {
		case target.Protocol != clusterparts.TCP && target.Protocol != clusterparts.UDP:
			v.Add(path, "is chosen by the node, so its protocol must be TCP or UDP")
		case p.HostNetwork:
			v.Add(path, "cannot be chosen by the node with hostNetwork, where the pod listens on the machine itself")
		case target.Port == 0:
			v.Addf(path, "is chosen by the node, and needs a %s port among ports that no other host port leads to",
				target.Protocol)
		}
	}

	for i, m := range p.PortMappings {
		m.Protocol = orTCP(m.Protocol)
		if m.Host == 0 && !slices.Contains(reached, m) {
			v.Add(fmt.Sprintf("%sportMappings[%d]", prefix, i),
				"needs a host port of 0 for itself, and must lead to one of ports that has no other host port")
		}
	}
}
