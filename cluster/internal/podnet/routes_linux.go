package podnet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// unroutedNode is a node's prefix to which this machine has no route of its own.
type unroutedNode struct {
	name   string
	prefix netip.Prefix
	reason string
}

// setNodeRoutes notes a node, which may be this one; without prefixes it has no routes.
func (p *podNamespaces) setNodeRoutes(name string, node knownNode) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if old := p.nodes[name]; slices.Equal(old.Prefixes, node.Prefixes) && slices.Equal(old.Addrs, node.Addrs) && old.Up == node.Up && old.VXLAN == node.VXLAN {
		return
	}
	if p.nodes[name], p.changed = node, true; len(node.Prefixes)+len(node.Addrs) == 0 {
		delete(p.nodes, name)
	}
}

func (p *podNamespaces) setHostPorts(key string, ports []hostPort) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if slices.Equal(p.hostPorts[key], ports) {
		return
	}
	if p.hostPorts[key], p.changed = ports, true; len(ports) == 0 {
		delete(p.hostPorts, key)
	}
}

// syncRoutes is called at each revision of the tables. When it returns, the routes noted so far are in the kernel.
func (p *podNamespaces) syncRoutes() {
	p.mu.Lock()
	due := p.changed || !p.synced
	p.changed, p.synced = false, true
	p.mu.Unlock()
	if due && p.reconcileKernel() != nil {
		chans.Signal(p.drifted) // maintainRoutes tries again, and reports
	}
}

// maintainRoutes repairs until ctx ends.
func (p *podNamespaces) maintainRoutes(ctx context.Context) error {
	var events *rtnetlink.Conn
	err := p.machine.Do(func() (err error) {
		events, err = rtnetlink.Dial("", unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR,
			unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE)
		return err
	})
	if err != nil {
		return fmt.Errorf("cluster: watching links and routes: %w", err)
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	defer events.Close()
	deaf := make(chan error, 1)
	wg.Go(func() { deaf <- p.noteKernelEvents(events) })
	const gatherEvents, checkEvery = 100 * time.Millisecond, 30 * time.Second // settings such as forwarding cause none of these events
	check := time.NewTicker(checkEvery)
	defer check.Stop()
	for {
		if err := p.reconcileKernel(); err != nil {
			return fmt.Errorf("cluster: %w", err)
		}
		select {
		case <-p.drifted:
		case <-check.C:
		case err := <-deaf:
			return fmt.Errorf("cluster: watching links and routes: %w", err)
		case <-ctx.Done():
		}
		if !retry.Sleep(ctx, gatherEvents) {
			return nil
		}
	}
}

func (p *podNamespaces) noteKernelEvents(events *rtnetlink.Conn) error {
	matters := func(m netlink.Message) bool { // the routes of a routing daemon do not, and may change all the time
		const protocolOffset = 5 // in rtmsg
		isRoute := (m.Header.Type == unix.RTM_NEWROUTE || m.Header.Type == unix.RTM_DELROUTE) && len(m.Data) > protocolOffset
		return !isRoute || m.Data[protocolOffset] == ownRouteProtocol || m.Data[protocolOffset] <= unix.RTPROT_STATIC
	}
	for {
		messages, err := events.Receive()
		if err != nil && !errors.Is(err, unix.ENOBUFS) {
			return err
		}
		if err != nil || slices.ContainsFunc(messages, matters) {
			chans.Signal(p.drifted)
		}
	}
}

// reconcileKernel makes links, addresses, routes and rules what they should be. Before all nodes are known it does nothing, so
// that the routes of the previous node process stay.
func (p *podNamespaces) reconcileKernel() error {
	p.kernelMu.Lock()
	defer p.kernelMu.Unlock()
	p.mu.Lock()
	nodes, synced := maps.Clone(p.nodes), p.synced
	var ports []hostPort
	for _, key := range slices.Sorted(maps.Keys(p.hostPorts)) {
		ports = append(ports, p.hostPorts[key]...)
	}
	p.mu.Unlock()
	if !synced || p.closed {
		return nil
	}
	p.unused = false
	var links []rtnetlink.Link
	var addrs []rtnetlink.Addr
	err := p.machine.WithRouteSocket(func(c *rtnetlink.Conn) (err error) {
		if links, err = listCompletely(c.Links); err == nil {
			addrs, err = listAddrs(c)
		}
		return err
	})
	if err != nil {
		return err
	}
	off, offErr := p.findForwardingOff()
	networks := make([]netip.Prefix, len(addrs))
	for i, a := range addrs {
		networks[i] = netip.PrefixFrom(a.Local, a.Prefix.Bits())
	}
	self := knownNode{Addrs: nodes[p.nodeName].Addrs, VXLAN: p.network.VXLAN} // its row may be missing, or that of its last start
	if len(self.Addrs) == 0 {
		self.Addrs = []netip.Addr{p.nodeAddr}
	}
	tunnels := planTunnels(p.nodeName, self, nodes, networks)
	err = p.updatePodRules(podRules{nodes, tunnels, ports, p.guarded, listBridges(links)})
	if p.hasRules = err == nil; p.hasRules {
		err = errors.Join(p.enableForwarding(off), p.deleteStaleHostFlows(ports, addrs))
	}
	errs := []error{offErr, err, p.reconcileResolver()}
	errs = append(errs, p.machine.WithRouteSocket(func(c *rtnetlink.Conn) error { return p.reconcileLinksAndRoutes(c, links, nodes, tunnels) }))
	lost := maps.Clone(p.attached)
	for _, l := range links {
		delete(lost, l.Name)
	}
	for _, pod := range lost { // somebody has deleted its link
		if err := p.connectPod(pod); !errors.Is(err, os.ErrClosed) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

func (p *podNamespaces) reconcileLinksAndRoutes(c *rtnetlink.Conn, links []rtnetlink.Link, nodes map[string]knownNode, tunnels map[string]tunnel) error {
	own, _, err := p.ensureNodeLink(c)
	if err != nil {
		return err
	}
	addrs, err := listAddrs(c)
	if err != nil {
		return err
	}
	self := nodes[p.nodeName]
	p.mtu = podMTU(p.network, uplinkMTU(links, findLinkOfAddr(addrs, p.nodeAddr)), self.Addrs)
	errs := []error{p.reconcileNodeAddrs(c, own, addrs, self.Prefixes)}
	var vxlan rtnetlink.Link
	if p.network.VXLAN.Mode != "" {
		vxlan, err = p.raiseTunnel(c, addrs, self.Prefixes)
		errs = append(errs, err)
	}

	want, owners, unrouted := map[netip.Prefix]routeTarget{}, map[netip.Prefix]string{}, map[unroutedNode]bool{}
	for _, vips := range p.network.Services { // the machine's own packets need a route before the proxy's rules see them
		want[vips] = routeTarget{link: own.Index}
	}
	for _, pods := range p.network.Pods { // the machine's own address wins over this route
		want[hostPrefix(ResolverAddr(pods.Addr()))] = p.chooseStandIn(nodes, addrs, pods)
	}
	for _, l := range links {
		podAddrs := addrsOfPodLink(l)
		if len(podAddrs) > 0 && l.Flags&unix.IFF_UP == 0 {
			errs = append(errs, ignoreErrno(c.SetLinkFlag(l.Index, unix.IFF_UP, true), unix.ENODEV))
		}
		for _, addr := range podAddrs {
			want[hostPrefix(addr)] = routeTarget{link: l.Index}
		}
	}
	for name, node := range nodes {
		for _, prefix := range node.Prefixes {
			t, isTunnelled := tunnels[name]
			switch gateway := addrInFamily(node.Addrs, prefix.Addr().Is4()); {
			case name == p.nodeName: // unreachable, or packets for unused addresses would go to and fro between here and the router
				want[prefix] = routeTarget{}
			case isTunnelled && vxlan.Index != 0:
				want[prefix], err = routeThroughTunnel(c, vxlan.Index, name, prefix, t)
				errs = append(errs, err)
			case !gateway.IsValid():
				unrouted[unroutedNode{name, prefix, "it has no address of that family"}] = true
			default:
				want[prefix], owners[prefix] = routeTarget{gateway: gateway}, name
			}
		}
	}
	offLink, err := reconcileRoutes(c, want)
	for _, prefix := range offLink {
		reason := fmt.Sprint(want[prefix].gateway, " is not on a link of this machine")
		if owners[prefix] != "" {
			unrouted[unroutedNode{owners[prefix], prefix, reason}] = true
		}
	}
	for u := range unrouted {
		if !p.complaints[u] {
			p.log.Warn("no route to the pods of a node; they are reached only with PodNetwork.VXLAN, or if the network routes their prefix",
				"node", u.name, "prefix", u.prefix, "reason", u.reason)
		}
	}
	p.complaints = unrouted
	return errors.Join(append(errs, err)...)
}

// uplinkMTU returns that of the uplink. A node at a loopback or a translated address has none, and gets Ethernet's.
func uplinkMTU(links []rtnetlink.Link, uplink uint32) uint32 {
	for _, l := range links {
		if l.Index == uplink && l.Flags&unix.IFF_LOOPBACK == 0 {
			return l.MTU
		}
	}
	return 1500
}

// reconcileNodeAddrs gives the node the second address of each of its prefixes. Its probes need one in each family of its pods,
// which the machine may lack.
func (p *podNamespaces) reconcileNodeAddrs(c *rtnetlink.Conn, link rtnetlink.Link, all []rtnetlink.Addr, prefixes []netip.Prefix) (err error) {
	missing := map[netip.Addr]bool{}
	for _, prefix := range prefixes {
		missing[addrOfSlot(prefix, 1)] = true
	}
	for _, a := range all {
		switch addr := a.Local; {
		case a.Link != link.Index || addr == ResolverAddr(addr) && p.anchor == nil:
		case missing[addr]:
			delete(missing, addr)
		default:
			err = errors.Join(err, ignoreErrno(c.DeleteAddr(a), unix.EADDRNOTAVAIL))
		}
	}
	for addr := range missing {
		err = errors.Join(err, c.AddAddr(hostAddr(link, addr)))
	}
	return err
}

// reconcileRoutes changes only what differs. It returns the prefixes whose gateways the kernel has refused as not being neighbours.
func reconcileRoutes(c *rtnetlink.Conn, want map[netip.Prefix]routeTarget) (offLink []netip.Prefix, err error) {
	have, err := listOwnRoutes(c)
	if err != nil {
		return nil, err
	}
	missing := maps.Clone(want)
	for _, r := range have {
		if wanted, ok := missing[r.Dst]; ok && wanted == targetOf(r) && r.Metric == ownRouteMetric {
			delete(missing, r.Dst)
		} else {
			err = errors.Join(err, deleteRoute(c, r))
			if r.Tunnel.Dst.IsValid() && want[r.Dst].gateway != r.Gateway {
				err = errors.Join(err, ignoreErrno(c.DeleteNeighbour(r.Link, r.Gateway), unix.ENOENT, unix.ENODEV))
			}
		}
	}
	for dst, to := range missing {
		switch refusal := replaceRoute(c, dst, to); {
		case refusal == nil:
		case to.gateway.IsValid() && ignoreErrno(refusal, unix.ENETUNREACH, unix.EHOSTUNREACH, unix.ENETDOWN) == nil:
			offLink = append(offLink, dst)
		case ignoreErrno(refusal, unix.ENODEV, unix.ENETDOWN) != nil: // otherwise the link is going, which causes another round
			err = errors.Join(err, fmt.Errorf("routing %v: %w", dst, refusal))
		}
	}
	return offLink, err
}
