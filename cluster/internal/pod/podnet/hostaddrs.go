package podnet

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/ipam"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/loopback"
	"github.com/clusterparts/clusterparts/scheduler"
)

// newHostPorts returns the pool of the host ports that a node chooses in the mode Namespaces.
func newHostPorts(cfg *Config) *Addresses {
	ports := cmp.Or(cfg.Ports, ipam.DefaultPodPorts)
	return newSlots(cfg, int(ports[0]), int(ports[1]))
}

// ReserveHostPorts marks the host ports that were chosen for a pod before the node process was restarted.
func (a *Addresses) ReserveHostPorts(p *workload.Pod) {
	if a.hostPorts == nil || len(p.Status.Addrs) == 0 {
		return
	}

	for i, h := range p.HostPorts {
		if port := hostPortAt(&p.Status, i); h.Port == 0 && port != 0 {
			a.hostPorts.Reserve(p.Key(), workload.PodStatus{Ports: []uint16{port}})
		}
	}
}

func (a *Addresses) freeHostPorts(key string, addrs []netip.AddrPort, rev uint64) {
	if a.hostPorts == nil {
		return
	}
	for _, addr := range addrs {
		a.hostPorts.Free(key, workload.PodStatus{Ports: []uint16{addr.Port()}}, rev)
	}
}

// hostPortAt returns 0 if the status has no such host port.
func hostPortAt(s *workload.PodStatus, i int) uint16 {
	if i >= len(s.HostAddrs) {
		return 0
	}
	return s.HostAddrs[i].Port()
}

// AssignHostAddrs returns the HostAddrs for a pod that has the Addrs and Ports of s. The pod keeps the host ports that
// s has, at the machine's present address.
func (a *Addresses) AssignHostAddrs(
	ctx context.Context, p *workload.Pod, s *workload.PodStatus,
) (addrs []netip.AddrPort, err error) {
	for i, target := range p.HostPortTargets() {
		var at netip.AddrPort
		switch {
		case target.Port == 0 || len(s.Addrs) == 0:
		case a.hostPorts == nil || p.HostNetwork:
			network := strings.ToLower(string(target.Protocol))
			at, err = loopback.Translate(a.cfg.Network, network, a.findListenAddr(p, s, target))
		default:
			at, err = a.assignForwardedAddr(ctx, p.Key(), p.HostPorts[i], s.Addrs, hostPortAt(s, i))
		}

		if err != nil {
			a.freeHostPorts(p.Key(), addrs[min(len(s.HostAddrs), i):], 0)
			return nil, err
		}

		addrs = append(addrs, at)
	}

	return addrs, nil
}

// findListenAddr is for a pod that listens in the machine's own network, so that nothing has to be forwarded.
func (a *Addresses) findListenAddr(p *workload.Pod, s *workload.PodStatus, target clusterparts.PodPort) netip.AddrPort {
	if a.cfg.Mode != state.SharedAddress || p.HostNetwork {
		return netip.AddrPortFrom(s.Addrs[0], target.Port)
	}

	for i, own := range p.Ports[:min(len(p.Ports), len(s.Ports))] {
		if own.Port == target.Port && cmp.Or(own.Protocol, clusterparts.TCP) == target.Protocol {
			return netip.AddrPortFrom(s.Addrs[0], s.Ports[i])
		}
	}

	return netip.AddrPort{}
}

// assignForwardedAddr takes the port that the pod has had so far, or 0.
func (a *Addresses) assignForwardedAddr(
	ctx context.Context, key string, h scheduler.HostPort, podAddrs []netip.Addr, had uint16,
) (netip.AddrPort, error) {
	addr := a.findForwardedAddr(h, podAddrs)
	switch holder := a.hostPorts.ownerOf(int(h.Port)); {
	case had == 0 && holder != "" && holder != key: // the scheduler had not heard of the choice
		return netip.AddrPort{}, fmt.Errorf("cluster: the node has chosen the host port %d for pod %s", h.Port, holder)
	case h.Port != 0 && (!addr.IsValid() || slices.Contains(a.cfg.ownPorts(), h.Port)):
		return netip.AddrPort{}, nil
	case !addr.IsValid():
		return netip.AddrPort{}, fmt.Errorf("cluster: no address for a host port is in a family of %v", podAddrs)
	case h.Port != 0 || had != 0:
		return netip.AddrPortFrom(addr, cmp.Or(h.Port, had)), nil
	}

	// A socket on the unspecified address conflicts with those on all addresses of both families.
	port, err := a.hostPorts.takePort(ctx, key, netip.IPv4Unspecified(), h.Protocol, a.isSpokenFor)
	if err != nil {
		first, last := a.hostPorts.first, a.hostPorts.last
		return netip.AddrPort{}, fmt.Errorf("choosing a host port from %d to %d: %w", first, last, err)
	}

	return netip.AddrPortFrom(addr, port), nil
}

// findForwardedAddr returns an address of the machine from which h leads to the pod, or the zero value.
func (a *Addresses) findForwardedAddr(h scheduler.HostPort, podAddrs []netip.Addr) netip.Addr {
	candidates := a.cfg.MachineAddrs()
	if only := h.IP.Unmap(); only.IsValid() && !only.IsUnspecified() {
		candidates = []netip.Addr{only}
	}

	for _, addr := range candidates {
		if addrInFamily(podAddrs, addr.Is4()).IsValid() {
			return addr
		}
	}

	return netip.Addr{}
}

// isSpokenFor reports whether a port must not be chosen although no socket may have it.
func (a *Addresses) isSpokenFor(port uint16) bool {
	return slices.Contains(a.cfg.ownPorts(), port) || a.IsFixed != nil && a.IsFixed(port)
}

// ownPorts returns the ports of the node itself, which are never forwarded to a pod.
func (c *Config) ownPorts() []uint16 { return []uint16{c.NodePort, c.VXLAN.Port, c.carrier.Port} }

func (a *Addresses) ownerOf(slot int) string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.owners[slot]
}
