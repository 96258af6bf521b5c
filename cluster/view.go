package cluster

import (
	"context"
	"errors"
	"iter"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// clusterView is the node's copy of the tables that its parts follow. A change is decoded once for all of them.
type clusterView struct {
	pods            *table.Cache[*workload.Pod]
	claims          *table.Cache[workload.Claim]
	nodes           *table.Cache[NodeInfo]
	services        *table.Cache[clusterparts.Service]
	slices          *table.Cache[clusterparts.EndpointSlice]
	namespaces      *table.Cache[clusterparts.Namespace]
	policies        *table.Cache[netpolicy.NetworkPolicy]
	clusterPolicies *table.Cache[netpolicy.ClusterPolicy]
	caches          []anyCache

	tablesFed watch.Revision // the tracker of endpoints, and the routes
	policyFed watch.Revision // the tracker of policies
	namesFed  watch.Revision // the Zone and the Dialer
}

type anyCache interface {
	WaitRevision(context.Context, raftstore.Revision) error
	Close() error
}

func (v *clusterView) closeCaches() {
	for _, c := range v.caches {
		_ = c.Close() // it never fails
	}
}

// watchNodesBeforePods returns two watches, of which the second holds a pod without a node back until the first has delivered that
// pod's revision. Otherwise a pod that is made after Cordon has returned could still be placed on that node.
func (v *clusterView) watchNodesBeforePods() (clusterparts.Watch[NodeInfo], clusterparts.Watch[*workload.Pod]) {
	var delivered watch.Revision
	nodes := func(ctx context.Context) iter.Seq2[clusterparts.Event[NodeInfo], error] {
		return func(yield func(clusterparts.Event[NodeInfo], error) bool) {
			for ev, err := range v.nodes.Watch(ctx) {
				if !yield(ev, err) {
					return
				}
				if ev.Op == clusterparts.Synced || ev.Op == clusterparts.Progress {
					delivered.Set(ev.Revision)
				}
			}
		}
	}
	pods := func(ctx context.Context) iter.Seq2[clusterparts.Event[*workload.Pod], error] {
		return func(yield func(clusterparts.Event[*workload.Pod], error) bool) {
			for ev, err := range v.pods.Watch(ctx) {
				if err == nil && ev.Op == clusterparts.Put && ev.Value.Status.Node == "" {
					err = errors.Join(v.nodes.WaitRevision(ctx, ev.Revision), delivered.Wait(ctx, ev.Revision))
				}
				if !yield(ev, err) || err != nil {
					return
				}
			}
		}
	}
	return nodes, pods
}

func addCache[T any](ctx context.Context, v *clusterView, into **table.Cache[T], t *table.Table[T]) (err error) {
	if *into, err = table.OpenCache(ctx, t); err == nil {
		v.caches = append(v.caches, *into)
	}
	return err
}

// loadView opens the caches and starts all that depends on them.
func (n *Node) loadView(ctx context.Context) (err error) {
	if kv, err := n.Store.Get(ctx, schema.Settings); err == nil {
		if err := n.cfg.agreedSettings().Check(kv.Value); err != nil {
			n.stopForFault(err)
			return err
		}
	}
	v := &clusterView{}
	if v.pods, err = n.Pods.OpenCache(ctx); err != nil {
		return err
	}
	v.caches = append(v.caches, v.pods)
	err = errors.Join(
		addCache(ctx, v, &v.claims, n.Claims.Table), addCache(ctx, v, &v.nodes, n.Nodes), addCache(ctx, v, &v.services, n.Services),
		addCache(ctx, v, &v.slices, n.Slices), addCache(ctx, v, &v.namespaces, n.Namespaces),
		addCache(ctx, v, &v.policies, n.Policies), addCache(ctx, v, &v.clusterPolicies, n.ClusterPolicies))
	if err != nil {
		v.closeCaches()
		return err
	}
	n.view.Store(v)
	close(n.loaded)
	n.startFollowers(v)
	if n.parts.WatchOnly && n.waitLocally(ctx, n.Store.Revision()) == nil {
		close(n.ready)
	}
	<-ctx.Done()
	return nil
}

func (n *Node) startFollowers(v *clusterView) {
	feeder := newFeeder(n, v)
	inputs := feeder.tableInputs() // they remember their keys, so that following them again repairs
	n.keepRunning("tables", func(ctx context.Context) error { return clusterparts.Follow(ctx, feeder.syncTables, inputs...) })
	if n.Policy != nil {
		feeder := newPolicyFeeder(n, v)
		inputs := feeder.tableInputs()
		n.keepRunning("policies", func(ctx context.Context) error { return clusterparts.Follow(ctx, feeder.syncPolicies, inputs...) })
	}
	if n.Endpoints != nil {
		names := clusterparts.In(n.Endpoints.Watch, feeder.setServiceNames, feeder.deleteServiceNames)
		n.keepRunning("names", func(ctx context.Context) error { return clusterparts.Follow(ctx, feeder.syncNames, names) })
	}
	if n.Proxy != nil {
		n.keepRunning("proxy", func(ctx context.Context) error { return n.Proxy.Follow(ctx, n.Endpoints.Watch) })
	}
	if n.Enforcer != nil {
		n.keepRunning("enforcer", n.enforcePolicies)
	}
	if n.namespaces != nil {
		n.keepRunning("routes", n.namespaces.maintainRoutes)
	}
	n.keepRunning("barrier", n.barrier.followLeader)
	if n.mayLead() {
		n.startCampaign(v)
	}
}

// enforcePolicies starts once the node is among the policies' nodes; until then the rules of its predecessor stay.
func (n *Node) enforcePolicies(ctx context.Context) error {
	err := n.Enforcer.Follow(ctx, n.Policy)
	if errors.Is(err, netpolicy.ErrUnknownNode) {
		return errQuietRetry
	}
	return err
}

// allowResolved opens the firewall for the addresses of a name before a pod learns them.
func (n *Node) allowResolved(ctx context.Context, _ netip.Addr, name string, addrs []netip.Addr, ttl time.Duration) error {
	return n.Enforcer.Resolved(ctx, name, addrs, ttl)
}

// awaitView waits until the caches are loaded.
func (n *Node) awaitView(ctx context.Context) (*clusterView, error) {
	if n.Store == nil {
		return nil, ErrNoStore
	}
	select {
	case <-n.loaded:
		return n.view.Load(), context.Cause(n.ctx)
	case <-n.ctx.Done():
		return nil, context.Cause(n.ctx)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// waitLocally waits until this node's names, proxy and policies have reached a revision.
func (n *Node) waitLocally(ctx context.Context, rev raftstore.Revision) error {
	v, err := n.awaitView(ctx)
	if err != nil {
		return err
	}
	var waits []func(context.Context, uint64) error
	for _, c := range v.caches { // a table that the revision did not touch would report it only after a while
		waits = append(waits, c.WaitRevision)
	}
	waits = append(waits, v.tablesFed.Wait)
	if n.Policy != nil {
		waits = append(waits, v.policyFed.Wait)
	}
	if n.Endpoints != nil {
		waits = append(waits, v.namesFed.Wait)
	}
	if n.Proxy != nil {
		waits = append(waits, n.Proxy.WaitRevision)
	}
	if n.Enforcer != nil {
		waits = append(waits, n.Enforcer.WaitRevision)
	}
	if n.parts.WaitRevision != nil {
		waits = append(waits, n.parts.WaitRevision)
	}
	if err := n.Store.WaitRevision(ctx, rev); err != nil {
		return err
	}
	for _, wait := range waits {
		if err := wait(ctx, rev); err != nil {
			return err
		}
	}
	return nil
}
