package podnet

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
	"golang.org/x/sys/unix"
)

// layout is what a full reconciliation has found. With it the way to a node depends on no other node, so the change of
// a worker needs no listing of the kernel.
type layout struct {
	self     knownNode
	networks []netip.Prefix // the machine's addresses with their networks
	vxlan    uint32         // the index of tunnelLink, or 0
	rules    podRules
}

// routePlan has the routes to some nodes.
type routePlan struct {
	routes     map[netip.Prefix]routeTarget
	owners     map[netip.Prefix]string // of the routes through a neighbour
	neighbours map[netip.Addr][6]byte  // on tunnelLink
	unrouted   map[unroutedNode]bool
}

// unroutedNode is a node's prefix to which this machine has no route of its own.
type unroutedNode struct {
	name   string
	prefix netip.Prefix
	reason string
}

func newRoutePlan() routePlan {
	return routePlan{
		map[netip.Prefix]routeTarget{},
		map[netip.Prefix]string{},
		map[netip.Addr][6]byte{},
		map[unroutedNode]bool{},
	}
}

func (p *podNamespaces) planRoutesTo(plan routePlan, l *layout, name string, node knownNode) {
	t, isTunnelled := planTunnel(l.self, node, l.networks)
	for _, prefix := range node.Prefixes {
		switch gateway := addrInFamily(node.Addrs, prefix.Addr().Is4()); {
		case name == p.nodeName:
			// Unreachable, or packets for unused addresses would go to and fro between here and the router.
			plan.routes[prefix] = routeTarget{}
		case p.carrier.exists():
		case isTunnelled && l.vxlan != 0:
			gateway = tunnelGateway(name, prefix)
			plan.routes[prefix] = routeTarget{
				gateway,
				l.vxlan,
				rtnetlink.Tunnel{ID: tunnelVNI, Src: t.local, Dst: t.remote},
			}
			plan.neighbours[gateway] = tunnelMAC(name)
		case !gateway.IsValid():
			plan.unrouted[unroutedNode{name, prefix, "it has no address of that family"}] = true
		default:
			plan.routes[prefix], plan.owners[prefix] = routeTarget{gateway: gateway}, name
		}
	}
}

// countAddrs adds a node's addresses to the sets of the rules, or with -1 takes them out. Another worker's are never
// direct: by claiming an address it could turn off the translation that the packets to that address need.
func (p *podNamespaces) countAddrs(l *layout, name string, node knownNode, delta int) {
	_, isTunnelled := planTunnel(l.self, node, l.networks)
	switch isOther := name != p.nodeName; {
	case isOther && (isTunnelled || p.carrier.exists()):
		l.rules.tunnelled.count(node.Addrs, delta)
	case !isOther || !node.Worker:
		l.rules.direct.count(node.Addrs, delta)
	}

	if node.VXLAN.Mode != "" && node.VXLAN.Port == p.network.VXLAN.Port { // any other does not hold its pods back
		l.rules.tunnelEnds.count(node.Addrs, delta)
	}
}

// updateWorkers changes only what concerns some other workers, which were as in before. The caller holds kernelMu.
func (p *podNamespaces) updateWorkers(l *layout, before map[string]knownNode) error {
	old, want := newRoutePlan(), newRoutePlan()
	var carried []CarriedNode
	for name, was := range before {
		p.countAddrs(l, name, was, -1)
		p.countAddrs(l, name, p.nodes[name], +1)
		p.planRoutesTo(old, l, name, was)
		p.planRoutesTo(want, l, name, p.nodes[name])
		carried = append(carried, carriedNode(name, p.nodes[name]))
	}

	if err := p.updatePodRules(&l.rules); err != nil {
		return err
	}

	if p.carrier.exists() {
		return p.carrier.Apply(carried, false)
	}

	var have []rtnetlink.Route
	for prefix, to := range old.routes {
		have = append(have, ownRoute(prefix, to))
	}

	return p.machine.WithRouteSocket(func(c *rtnetlink.Conn) error {
		err := changeNeighbours(c, l.vxlan, old.neighbours, want.neighbours)
		return errors.Join(err, p.changeRoutes(c, have, want))
	})
}

// changeRoutes changes only what differs, and logs each node that is left without a route once. It uses want.routes up.
func (p *podNamespaces) changeRoutes(c *rtnetlink.Conn, have []rtnetlink.Route, want routePlan) (err error) {
	for _, r := range have {
		if wanted, ok := want.routes[r.Dst]; ok && wanted == targetOf(r) && r.Metric == ownRouteMetric {
			delete(want.routes, r.Dst)
		} else {
			err = errors.Join(err, deleteRoute(c, r))
		}
	}

	for dst, to := range want.routes {
		switch refusal := replaceRoute(c, dst, to); {
		case refusal == nil:
		case want.owners[dst] != "" &&
			ignoreErrno(refusal, unix.ENETUNREACH, unix.EHOSTUNREACH, unix.ENETDOWN, unix.EINVAL, unix.EACCES) == nil:
			want.unrouted[unroutedNode{
				want.owners[dst],
				dst,
				fmt.Sprint(to.gateway, " is not on a link of this machine"),
			}] = true
		case ignoreErrno(refusal, unix.ENETUNREACH, unix.EHOSTUNREACH, unix.ENODEV, unix.ENETDOWN) != nil:
			// Otherwise the link is going, which causes another round.
			err = errors.Join(err, fmt.Errorf("routing %v: %w", dst, refusal))
		}
	}

	for u := range want.unrouted {
		if !p.complaints[u] {
			p.log.Warn("no route to the pods of a node; they are reached only with VXLAN or WireGuard, or if the network routes their prefix",
				"node", u.name, "prefix", u.prefix, "reason", u.reason)
		}
		p.complaints[u] = true
	}

	return err
}

// addrSet counts the nodes that have each address, and keeps the elements for the rules sorted. The zero value is
// empty.
type addrSet struct {
	counts   map[netip.Addr]int
	touched  [2][]netip.Addr // since elements was made; by nft.IPFamily.Index
	elements [2][]nft.Element
}

func (s *addrSet) count(addrs []netip.Addr, delta int) {
	if s.counts == nil {
		s.counts = map[netip.Addr]int{}
	}

	for _, addr := range addrs {
		s.counts[addr] += delta
		if s.counts[addr] == 0 {
			delete(s.counts, addr)
		}
		i := nft.FamilyOf(addr).Index
		s.touched[i] = append(s.touched[i], addr)
	}
}

// inFamily merges the changes into new elements, since the plan in force has the old ones.
func (s *addrSet) inFamily(name string, f *nft.IPFamily) nft.Set {
	if touched, rest := s.touched[f.Index], s.elements[f.Index]; len(touched) > 0 {
		slices.SortFunc(touched, netip.Addr.Compare)
		merged := make([]nft.Element, 0, len(rest)+len(touched))
		for _, addr := range slices.Compact(touched) {
			key := string(nft.Bytes(nil).Addr(addr))
			i, found := slices.BinarySearchFunc(rest, key, func(e nft.Element, key string) int {
				return strings.Compare(e.Key, key)
			})

			merged, rest = append(merged, rest[:i]...), rest[i:]
			if found {
				rest = rest[1:]
			}
			if s.counts[addr] > 0 {
				merged = append(merged, nft.Element{Key: key})
			}
		}

		s.touched[f.Index], s.elements[f.Index] = nil, append(merged, rest...)
	}

	return nft.Set{Name: name + f.Suffix, Key: []nft.Type{f.AddrType}, Elements: s.elements[f.Index]}
}
