package podnet

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
	"golang.org/x/sys/unix"
)

// resolverLink has the addresses of the node's DNS server while that answers. Without them the pods' queries follow a
// route to another node, which has the same addresses. The link's other end is in a namespace that only the node
// process holds, so the kernel takes the addresses away however the process ends.
const resolverLink = nodeLink + "-dns"

// resolverAddr has a scope that keeps an IPv4 address from becoming the source of the machine's packets. Being
// deprecated does that for an IPv6 one.
func resolverAddr(link rtnetlink.Link, pods netip.Prefix) rtnetlink.Addr {
	addr := hostAddr(link, ResolverAddr(pods.Addr()))
	addr.Scope = unix.RT_SCOPE_HOST
	if pods.Addr().Is6() {
		addr.Flags |= unix.IFA_F_DEPRECATED
	}
	return addr
}

// openResolverLink makes the link, without addresses. The caller holds kernelMu, or has not shared p.
func (p *podNamespaces) openResolverLink() (err error) {
	if p.anchor == nil {
		p.anchor, err = netns.New()
		if err != nil {
			return err
		}
	}

	if err := removeLink(p.machine, resolverLink); err != nil { // that of a former process, whose namespace lingers
		return err
	}

	err = p.anchor.Do(func() error {
		veth := rtnetlink.Veth{Name: resolverLink, PeerName: podInterface, PeerThread: unix.Gettid()}
		return p.machine.WithRouteSocket(func(c *rtnetlink.Conn) error { return c.AddVeth(veth) })
	})

	if err == nil {
		err = errors.Join(
			p.anchor.WithRouteSocket(func(c *rtnetlink.Conn) error { return raiseLink(c, podInterface) }),
			p.machine.WithRouteSocket(func(c *rtnetlink.Conn) error { return raiseLink(c, resolverLink) }))
	}
	if err != nil {
		return fmt.Errorf("setting up the link %s: %w", resolverLink, err)
	}

	return nil
}

func (p *podNamespaces) setResolving(on bool) error {
	p.kernelMu.Lock()
	defer p.kernelMu.Unlock()
	if p.closed {
		return nil
	}
	p.resolving = on
	return p.reconcileResolver()
}

// reconcileResolver gives the link its addresses, or takes them away. The caller holds kernelMu.
func (p *podNamespaces) reconcileResolver() error {
	if p.anchor == nil {
		return nil
	}

	reconcile := func(c *rtnetlink.Conn) error {
		link, err := c.Link(resolverLink)
		if err == nil && link.Flags&unix.IFF_UP == 0 {
			err = raiseLink(c, resolverLink)
		}

		for _, pods := range p.network.Pods {
			switch addr := resolverAddr(link, pods); {
			case err != nil:
			case p.resolving:
				err = ignoreErrno(c.AddAddr(addr), unix.EEXIST)
			default:
				addr.Local = addr.Prefix.Addr()
				err = ignoreErrno(c.DeleteAddr(addr), unix.EADDRNOTAVAIL)
			}
		}

		return err
	}

	err := p.machine.WithRouteSocket(reconcile)
	if isLinkMissing(err) {
		if err = p.openResolverLink(); err == nil {
			err = p.machine.WithRouteSocket(reconcile)
		}
	}

	return err
}

// listStandIns returns the nodes that may answer the pods' queries while this one does not: the other servers that are
// up, the next by name first. A worker knows only the names in its scope, and is not trusted with the pods of others.
func (p *podNamespaces) listStandIns() (names []string) {
	for name, node := range p.nodes {
		if name != p.nodeName && node.Up && !node.Worker {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	own, _ := slices.BinarySearch(names, p.nodeName)
	return slices.Concat(names[own:], names[:own])
}

// chooseStandIn returns the route to the first of them that shares a link with this node, or else is behind VXLAN.
// Without one the queries fail at once.
func (p *podNamespaces) chooseStandIn(
	routes map[netip.Prefix]routeTarget, addrs []rtnetlink.Addr, pods netip.Prefix,
) (far routeTarget) {
	if p.carrier.exists() {
		return far
	}

	for _, name := range p.listStandIns() {
		var way routeTarget
		for _, prefix := range p.nodes[name].Prefixes {
			if pods.Overlaps(prefix) {
				way = routes[prefix]
			}
		}

		addr := addrInFamily(p.nodes[name].Addrs, pods.Addr().Is4())
		isNeighbour := func(a rtnetlink.Addr) bool {
			return a.Local != addr && a.Prefix.Contains(addr) && !addr.IsLoopback()
		}

		if way.tunnel.Dst.IsValid() { // the answer would come through the tunnel
			far = cmp.Or(far, way)
		} else if slices.ContainsFunc(addrs, isNeighbour) {
			return routeTarget{gateway: addr}
		}
	}

	return far
}
