package main

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"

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
	defer n.withdrawOwnTasks(balancer, endpoints)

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

	pods := glue.NetworkPods(n.tasks.Watch, n.members, Task.forNetwork, func(t Task) string { return t.Boot })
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

// withdrawOwnTasks takes this node's tasks out of the proxy's rules, which outlive the node while its tasks do not.
func (n *node) withdrawOwnTasks(balancer *proxy.Proxy, endpoints *service.Tracker) {
	if !balancer.Stats().Synced { // the rules are still those of the previous start
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), storeTimeout)
	defer cancel()

	services, err := clusterparts.Collect(ctx, clusterparts.Map(endpoints.Watch, n.keepOtherNodes))
	if err == nil {
		err = balancer.Apply(ctx, slices.Collect(maps.Values(services)))
	}
	if err != nil {
		n.log.Error("cannot take this node's tasks out of the proxy's rules", "error", err)
	}
}

// keepOtherNodes also drops the endpoints of members that are down, since AvoidSuspects has ended.
func (n *node) keepOtherNodes(s clusterparts.Service) (clusterparts.Service, bool) {
	isGone := func(e clusterparts.Endpoint) bool {
		member, isKnown := n.members.Member(e.Node)
		return e.Node == n.name || isKnown && !member.State.Up()
	}

	s.Slices = slices.Clone(s.Slices) // the tracker shares them
	for i, shared := range s.Slices {
		slice := *shared
		slice.Endpoints = slices.DeleteFunc(slices.Clone(slice.Endpoints), isGone)
		s.Slices[i] = &slice
	}
	return s, true
}

// nameServer is where the tasks find DNS. It is no wildcard, since systemd-resolved has port 53 of 127.0.0.53.
func (n *node) nameServer() netip.AddrPort {
	return netip.AddrPortFrom(n.members.Self().Addr.Addr(), 53)
}
