package main

import (
	"context"
	"fmt"
	"net/netip"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// serveServices leads the virtual IPs to the tasks, and answers for the services' names.
func (n *node) serveServices(ctx context.Context) error {
	endpoints, err := service.NewTracker(service.TrackerConfig{Logger: n.log})
	if err != nil {
		return fmt.Errorf("making the tracker of endpoints: %w", err)
	}

	balancer, err := proxy.Open(proxy.Config{
		Mode: proxy.NFTables, Node: n.name, NodeAddrs: n.members.Self().Addrs(),
		VIPs: vipRanges, Inside: podRanges, OnClose: proxy.Keep, RaiseCloseWait: true, Logger: n.log,
	})
	if err != nil {
		return fmt.Errorf("opening the proxy: %w", err)
	}
	defer balancer.Close()

	zone, err := dns.NewZone(dns.ZoneConfig{Origin: "cluster.local.", Logger: n.log})
	if err != nil {
		return fmt.Errorf("making the DNS zone: %w", err)
	}

	names, err := dns.Open(dns.Config{
		Listen: []string{n.nameServer().String(), "127.0.0.1:53"},
		Routes: map[string]dns.Source{"cluster.local.": zone},
	})
	if err != nil {
		return fmt.Errorf("opening the DNS server: %w", err)
	}
	defer names.Close()

	pods := clusterparts.Map(n.tasks.Watch, Task.forNetwork)
	nodes := glue.NetworkNodes(n.members.Watch)

	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return balancer.Follow(ctx, endpoints.Watch) })
	group.Go(func() error { return zone.Follow(ctx, endpoints.Watch) })
	group.Go(func() error { return glue.AvoidSuspects(ctx, endpoints, n.members) })
	group.Go(func() error {
		return clusterparts.Follow(ctx, endpoints.Sync,
			clusterparts.In(n.services.Watch, endpoints.SetService, endpoints.DeleteService),
			clusterparts.In(pods, endpoints.SetPod, endpoints.DeletePod))
	})
	// The nodes only add zones, so a node that is alone does not wait for them.
	group.Go(func() error {
		return clusterparts.Follow(ctx, nil, clusterparts.In(nodes, endpoints.SetNode, endpoints.DeleteNode))
	})
	return group.Wait()
}

// nameServer is where the tasks find DNS. It is no wildcard, since systemd-resolved has port 53 of 127.0.0.53.
func (n *node) nameServer() netip.AddrPort {
	return netip.AddrPortFrom(n.members.Self().Addr.Addr(), 53)
}
