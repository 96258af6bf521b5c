package loadbalancer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/ipam"
)

// With Config.OnNodes all services have the same addresses, so the leader hands out ports. The proxies serve a node's
// address as they serve any other of a load balancer.

// recheckInterval is how often Config.CheckPort is asked again.
const recheckInterval = 10 * time.Second

// portUsers says who has each port of the nodes, by the port's name in Status.Ports.
type portUsers map[string]string

func (u portUsers) add(user string, ports ...string) {
	for _, port := range ports {
		u[port] = user
	}
}

// assignNodes frees a port only for the next plan, which its own write brings about. So no two stored statuses have the
// same port.
func (l *leader) assignNodes(ctx context.Context, in planInput) error {
	users := portUsers{}
	for _, s := range in.services {
		users.add("the service "+s.Key(), in.stored[s.Key()].Ports...)
	}

	in.announcers = nil
	for _, row := range l.nodes.All() {
		n := &row.Value.Status
		users.add("the cluster",
			ipam.NamePort(clusterparts.TCP, n.Addr.Port()), ipam.NamePort(clusterparts.UDP, n.Addr.Port()),
			ipam.NamePort(clusterparts.TCP, n.MetricsPort), ipam.NamePort(clusterparts.UDP, n.VXLAN.Port))
		if n.State.HasLease() && !l.isExcluded(row.Value) {
			in.announcers = append(in.announcers, row.Key)
		}
	}
	in.servers = in.announcers // no node is preferred

	for i := range in.services {
		s := &in.services[i]
		status, addrs := l.planOnNodes(ctx, s, users, in.ableNodes(s))
		if err := l.recordIfChanged(ctx, s, in.stored[s.Key()], status, addrs); err != nil {
			return err
		}
	}

	return nil
}

// planOnNodes gives a service the nodes' addresses if it can have all its ports. Otherwise the service has no address,
// and keeps the ports that it has and still wants, so that a slip in an edit gives them to no other service.
func (l *leader) planOnNodes(
	ctx context.Context, s *clusterparts.Service, users portUsers, nodes []string,
) (Status, []netip.Addr) {
	status := Status{Service: s.Key()}
	user := "the service " + s.Key()

	var wanted []string
	for _, p := range s.Ports {
		port := ipam.NamePort(p.Protocol, p.Port)
		wanted = append(wanted, port)
		if users[port] == user {
			status.Ports = append(status.Ports, port)
		} else if err := l.checkNewPort(ctx, p, users[port]); err != nil {
			status.Problem = cmp.Or(status.Problem, fmt.Sprintf("it cannot have the nodes' port %s: %v", port, err))
		}
	}

	if status.Problem != "" {
		return status, nil
	}

	status.Ports = wanted
	users.add(user, wanted...)

	addrs := l.listNodeAddrs(s, nodes)
	if len(addrs) == 0 {
		status.Problem = "no node can serve it"
	}
	return status, addrs
}

func (l *leader) checkNewPort(ctx context.Context, p clusterparts.ServicePort, user string) error {
	switch {
	case user != "":
		return fmt.Errorf("%s uses it", user)
	case ipam.HasNodePorts([2]uint16{p.Port, p.Port}):
		return errors.New("it is in the range of node ports")
	case l.CheckPort != nil:
		return l.CheckPort(ctx, cmp.Or(p.Protocol, clusterparts.TCP), p.Port)
	}
	return nil
}

// listNodeAddrs returns the sorted addresses that the nodes have in the service's families.
func (l *leader) listNodeAddrs(s *clusterparts.Service, nodes []string) (addrs []netip.Addr) {
	for _, name := range nodes {
		row, _ := l.nodes.Get(name) // a node that has just gone has no addresses
		for _, addr := range row.Value.Status.Addrs {
			hasFamily := slices.ContainsFunc(s.VIPs, func(vip netip.Addr) bool { return vip.Is4() == addr.Is4() })
			if hasFamily && addr.IsGlobalUnicast() {
				addrs = append(addrs, addr)
			}
		}
	}

	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.Compact(addrs)
}
