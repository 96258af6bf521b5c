package main

import (
	"context"
	"fmt"
	"net/netip"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/glue"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// hostTasks takes this node's pod network, guards it by the policies, and runs the node's tasks in it.
func (n *node) hostTasks(ctx context.Context) error {
	prefix, err := n.podNetworks.TakePrefix(ctx, n.name)
	if err != nil {
		return err
	}

	policies, err := netpolicy.NewTracker(netpolicy.TrackerConfig{Logger: n.log})
	if err != nil {
		return fmt.Errorf("making the tracker of policies: %w", err)
	}

	firewall, err := netpolicy.Open(netpolicy.Config{
		Node: n.name, PodPrefixes: []netip.Prefix{prefix}, PodLinks: []string{"task*"}, Logger: n.log,
	})
	if err != nil {
		return fmt.Errorf("opening the firewall: %w", err)
	}
	defer firewall.Close()

	pods := clusterparts.Map(n.tasks.Watch, Task.forNetwork)
	namespaces := clusterparts.Of(clusterparts.Namespace.Key, clusterparts.Namespace{Name: namespace})

	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return firewall.Follow(ctx, policies) })
	group.Go(func() error {
		return clusterparts.Follow(ctx, policies.Sync,
			clusterparts.In(n.policies.Watch, policies.SetPolicy, policies.DeletePolicy),
			clusterparts.In(pods, policies.SetPod, policies.DeletePod),
			clusterparts.In(namespaces, policies.SetNamespace, policies.DeleteNamespace),
			clusterparts.In(glue.NetworkNodes(n.members.Watch), policies.SetNode, policies.DeleteNode))
	})
	group.Go(func() error { return n.runAgent(ctx, prefix, firewall) })
	return group.Wait()
}
