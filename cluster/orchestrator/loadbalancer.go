package orchestrator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/loadbalancer"
	"github.com/clusterparts/clusterparts/cluster/wireguard"
	"github.com/clusterparts/clusterparts/raftstore"
)

const sshPort = 22

func (s *settings) openLoadBalancer(n *cluster.Node) (cluster.Attachment, error) {
	cfg := loadbalancer.Config{
		Pool:       s.Network.LoadBalancers,
		PoolRanges: s.Network.LoadBalancerRanges,
		Workers:    s.Gateway.LoadBalancerWorkers.selector,
	}

	switch {
	case n.IsWorker():
		cfg.Workers = new(clusterparts.Selector)
	case s.Network.LoadBalancersOnNodes:
		cfg.OnNodes = true
		cfg.Workers = cmp.Or(cfg.Workers, new(clusterparts.Selector))
		cfg.CheckPort = func(ctx context.Context, protocol clusterparts.Protocol, port uint16) error {
			return s.checkBalancedPort(ctx, n, protocol, port)
		}
	case len(cfg.Pool)+len(cfg.PoolRanges) == 0:
		return cluster.Attachment{}, nil
	}

	return loadbalancer.Addon(cfg).Open(n)
}

// checkBalancedPort keeps a service from cutting off the operator, the nodes or the clients of the gateways.
func (s *settings) checkBalancedPort(
	ctx context.Context, n *cluster.Node, protocol clusterparts.Protocol, port uint16,
) error {
	isPortOf := func(addr string) bool { return strings.HasSuffix(addr, ":"+strconv.Itoa(int(port))) }
	isOfGateways := isPortOf(cmp.Or(s.Gateway.HTTP, ":80")) || isPortOf(cmp.Or(s.Gateway.HTTPS, ":443"))
	tunnel := s.Network.WireGuard

	switch {
	case protocol == clusterparts.UDP && tunnel.Enabled && port == cmp.Or(tunnel.Port, wireguard.DefaultPort):
		return errors.New("WireGuard uses it")
	case protocol != clusterparts.TCP:
		return nil
	case port == sshPort:
		return errors.New("it is kept for SSH")
	case isPortOf(s.API.Listen), isPortOf(s.Metrics):
		return errors.New("the cluster uses it")
	case isOfGateways && s.Gateway.Service != "":
		return errors.New("the gateways use it")
	case isOfGateways:
		return checkGatewaysIdle(ctx, n)
	}

	return nil
}

// checkGatewaysIdle returns an error if the gateways serve anything.
func checkGatewaysIdle(ctx context.Context, n *cluster.Node) error {
	for row, err := range n.Routes.All(ctx, raftstore.Local()) {
		if err != nil {
			return fmt.Errorf("reading the routes: %w", err)
		}
		if len(row.Value.Status.Addresses) > 0 {
			return fmt.Errorf("the gateways serve the route %s", row.Key)
		}
	}

	for row, err := range n.RouteObjects.All(ctx, raftstore.Local()) {
		if err != nil {
			return fmt.Errorf("reading the Ingresses and Gateways: %w", err)
		}
		if len(row.Value.Status.Addresses) > 0 {
			return fmt.Errorf("the gateways serve %s", row.Key)
		}
	}

	return nil
}
