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

// setNodeRoutes notes a node, which may be this one; without prefixes it has no routes.
func (p *podNamespaces) setNodeRoutes(name string, node knownNode) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.noted[name] = node
}

func (p *podNamespaces) setHostPorts(key string, ports []hostPort) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if slices.Equal(p.hostPorts[key], ports) {
		return
	}
	p.hostPorts[key], p.changed = ports, true
	if len(ports) == 0 {
		delete(p.hostPorts, key)
	}
}

// syncRoutes is called at each revision of the tables. When it returns, the routes noted so far are in the kernel.
func (p *podNamespaces) syncRoutes() {
	p.mu.Lock()
	whole := p.changed || !p.synced

	p.changed, p.synced = false, true
	due := whole || len(p.noted) > 0
	if due {
		maps.Copy(p.pending, p.noted)
		p.noted = map[string]knownNode{}
	}
	p.mu.Unlock()

	if due && p.updateKernel(whole) != nil {
		chans.Signal(p.drifted) // maintainRoutes tries again, and reports
	}
}

// maintainRoutes repairs until ctx ends.
func (p *podNamespaces) maintainRoutes(ctx context.Context) error {
	var events *rtnetlink.Conn
	err := p.machine.Do(func() (err error) {
		events, err = rtnetlink.Dial("", unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR,
			unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE,
			unix.RTNLGRP_IPV4_NETCONF, unix.RTNLGRP_IPV6_NETCONF) // "sysctl --system" may turn forwarding off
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
	const checkEvery = 30 * time.Second // a tunnel's neighbours and peers cause none of these events
	check := time.NewTicker(checkEvery)
	defer check.Stop()

	for {
		if err := p.updateKernel(true); err != nil {
			return fmt.Errorf("cluster: repairing the pod network: %w", err)
		}

		select {
		case <-p.drifted:
		case <-check.C:
		case err := <-deaf:
			return fmt.Errorf("cluster: watching links and routes: %w", err)
		case <-ctx.Done():
		}

		if !retry.Sleep(ctx, p.gatherTime()) {
			return nil
		}
	}
}

// gatherTime grows with the cost of a repair, which the link of each pod sets off.
func (p *podNamespaces) gatherTime() time.Duration {
	p.kernelMu.Lock()
	defer p.kernelMu.Unlock()
	return 100*time.Millisecond + time.Duration(len(p.nodes))*200*time.Microsecond
}

func (p *podNamespaces) noteKernelEvents(events *rtnetlink.Conn) error {
	var ownSocket uint32
	if err := p.machine.WithRouteSocket(func(c *rtnetlink.Conn) error { ownSocket = c.PID(); return nil }); err != nil {
		return err
	}

	matters := func(m netlink.Message) bool { // the routes of a routing daemon do not, and may change all the time
		const protocolOffset = 5 // in rtmsg
		isRoute := (m.Header.Type == unix.RTM_NEWROUTE || m.Header.Type == unix.RTM_DELROUTE) &&
			len(m.Data) > protocolOffset
		return !isRoute || m.Header.PID != ownSocket &&
			(m.Data[protocolOffset] == ownRouteProtocol || m.Data[protocolOffset] <= unix.RTPROT_STATIC)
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

// updateKernel applies the changes of nodes; with whole it also looks at everything else. Before all nodes are known it
// does nothing, so that the routes of the previous node process stay.
func (p *podNamespaces) updateKernel(whole bool) (err error) {
	p.kernelMu.Lock()
	defer p.kernelMu.Unlock()

	p.mu.Lock()
	pending, synced := p.pending, p.synced

	p.pending = map[string]knownNode{}
	var ports []hostPort
	for _, key := range slices.Sorted(maps.Keys(p.hostPorts)) {
		ports = append(ports, p.hostPorts[key]...)
	}
	p.mu.Unlock()

	before := make(map[string]knownNode, len(pending))
	for name, node := range pending {
		old, existed := p.nodes[name]
		exists := len(node.Prefixes)+len(node.Addrs) > 0
		before[name], p.nodes[name] = old, node
		if !exists {
			delete(p.nodes, name)
		}
		// Servers stand in, and relay.
		whole = whole || name == p.nodeName || existed && !old.Worker || exists && !node.Worker
	}

	switch {
	case !synced || p.closed:
	case whole || p.layout == nil:
		p.layout = &layout{}
		err = p.reconcileKernel(p.layout, ports)
	case len(before) > 0:
		err = p.updateWorkers(p.layout, before)
	}

	if err != nil {
		p.layout = nil
	}

	return err
}

func (p *podNamespaces) reportAddrs(all []rtnetlink.Addr) {
	local := make([]netip.Addr, len(all))
	for i, a := range all {
		local[i] = a.Local
	}
	p.report.seeKernel(local)
}

// reconcileKernel makes links, addresses, routes and rules what they should be, and fills l. The caller holds kernelMu.
func (p *podNamespaces) reconcileKernel(l *layout, ports []hostPort) error {
	p.unused = false
	var links []rtnetlink.Link
	var addrs []rtnetlink.Addr
	err := p.machine.WithRouteSocket(func(c *rtnetlink.Conn) (err error) {
		links, err = listCompletely(c.Links)
		if err == nil {
			addrs, err = listAddrs(c)
		}
		return err
	})

	if err == nil && !p.carrier.exists() && hasLink(links, CarrierLink) { // before its rules go
		err = removeLink(p.machine, CarrierLink)
	}
	if err != nil {
		return err
	}

	p.reportAddrs(addrs)

	off, offErr := p.findForwardingOff()
	for _, a := range addrs {
		l.networks = append(l.networks, netip.PrefixFrom(a.Local, a.Prefix.Bits()))
	}

	// Its row may be missing, or that of its last start.
	l.self = knownNode{Addrs: p.nodes[p.nodeName].Addrs, VXLAN: p.network.VXLAN}
	if len(l.self.Addrs) == 0 {
		l.self.Addrs = []netip.Addr{p.nodeAddr}
	}

	l.rules = podRules{carried: p.carrier.exists(), hostPorts: ports, guarded: p.guarded, bridges: listBridges(links)}
	l.rules.gateway = p.nodes[p.nodeName].Gateway
	for name, node := range p.nodes {
		p.countAddrs(l, name, node, +1)
	}

	err = p.updatePodRules(&l.rules)
	p.hasRules = err == nil
	if p.hasRules {
		err = errors.Join(p.enableForwarding(off), p.deleteStaleHostFlows(ports, addrs), p.relayLoopbackPorts(ports))
	}

	errs := []error{offErr, err, p.reconcileResolver()}
	errs = append(errs, p.machine.WithRouteSocket(func(c *rtnetlink.Conn) error {
		return p.reconcileLinksAndRoutes(c, links, l)
	}))

	lost := maps.Clone(p.attached)
	for _, link := range links {
		delete(lost, link.Name)
	}

	for _, pod := range lost { // somebody has deleted its link
		if err := p.connectPod(pod); !errors.Is(err, os.ErrClosed) {
			errs = append(errs, err)
		}
	}

	return errors.Join(errs...)
}

func (p *podNamespaces) reconcileLinksAndRoutes(c *rtnetlink.Conn, links []rtnetlink.Link, l *layout) error {
	own, _, err := p.ensureNodeLink(c)
	if err != nil {
		return err
	}

	addrs, err := listAddrs(c)
	if err != nil {
		return err
	}

	self := p.nodes[p.nodeName]
	p.mtu = podMTU(p.network, p.carrier, uplinkMTU(links, findLinkOfAddr(addrs, p.nodeAddr)), self.Addrs)
	errs := []error{p.reconcileNodeAddrs(c, own, addrs, self.Prefixes)}
	if p.network.VXLAN.Mode != "" {
		l.vxlan, err = p.raiseTunnel(c, addrs)
		errs = append(errs, err)
	}

	want := newRoutePlan()
	for name, node := range p.nodes {
		p.planRoutesTo(want, l, name, node)
	}

	for _, vips := range p.network.Services {
		// The machine's own packets need a route before the proxy's rules see them.
		want.routes[vips] = routeTarget{link: own.Index}
	}

	for _, pods := range p.network.Pods { // the machine's own address wins over this route
		want.routes[hostPrefix(ResolverAddr(pods.Addr()))] = p.chooseStandIn(want.routes, addrs, pods)
	}

	for _, link := range links {
		podAddrs := addrsOfPodLink(link)
		if len(podAddrs) > 0 && link.Flags&unix.IFF_UP == 0 {
			errs = append(errs, ignoreErrno(c.SetLinkFlag(link.Index, unix.IFF_UP, true), unix.ENODEV))
		}
		for _, addr := range podAddrs {
			want.routes[hostPrefix(addr)] = routeTarget{link: link.Index}
		}
	}

	if p.carrier.exists() {
		errs = append(errs, p.routeThroughCarrier(c, addrs, want.routes))
	} else if l.vxlan != 0 {
		errs = append(errs, reconcileNeighbours(c, l.vxlan, want.neighbours))
	}

	have, err := listOwnRoutes(c)
	if err == nil {
		err = p.changeRoutes(c, have, want)
		p.complaints = want.unrouted
	}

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

// reconcileNodeAddrs gives the node the second address of each of its prefixes. Its probes need one in each family of
// its pods, which the machine may lack.
func (p *podNamespaces) reconcileNodeAddrs(
	c *rtnetlink.Conn, link rtnetlink.Link, all []rtnetlink.Addr, prefixes []netip.Prefix,
) (err error) {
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
