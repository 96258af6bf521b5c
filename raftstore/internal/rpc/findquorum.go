package rpc

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// FindQuorum returns the name of a node that belongs to the cluster and has a quorum, or "" if it finds none before ctx
// ends. It asks all addresses at once, and each node may take wait to find its leader. A host name stands for all its
// addresses.
func (d *Dialer) FindQuorum(ctx context.Context, seeds []string, cluster datadir.ClusterID, wait time.Duration) string {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var found string
	var first sync.Once
	ask := func(addr string) {
		session, err := d.Dial(ctx, addr)
		if err != nil {
			return
		}
		defer session.Close()

		status, err := session.AskStatus(ctx, wait)
		if err == nil && status.IsReady && status.Cluster == cluster {
			first.Do(func() { found = session.Server })
			cancel()
		}
	}

	var asking sync.WaitGroup
	for _, seed := range slices.Compact(slices.Sorted(slices.Values(seeds))) {
		asking.Go(func() {
			for _, addr := range d.listAddresses(ctx, seed) {
				asking.Go(func() { ask(addr) })
			}
		})
	}

	asking.Wait()
	return found
}

// listAddresses returns the addresses that a host:port stands for, or seed itself if they are unknown.
func (d *Dialer) listAddresses(ctx context.Context, seed string) (addrs []string) {
	resolver := resolverFor(d.Network, seed)
	if resolver == nil {
		return []string{seed}
	}

	name, port, _ := net.SplitHostPort(seed)
	hosts, err := resolver.LookupHost(ctx, name)
	if err != nil {
		return []string{seed}
	}

	for _, host := range hosts {
		addrs = append(addrs, net.JoinHostPort(host, port))
	}

	return addrs
}
