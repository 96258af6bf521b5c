// Package dataplane feeds a node's endpoints, names, proxy, policies and routes from watches. It does not know where
// those come from.
package dataplane

import (
	"context"
	"errors"
	"net/netip"
	"unique"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// Watches are the rows that concern the node's network.
type Watches struct {
	Pods            clusterparts.Watch[*workload.Pod] // without Reset; the values may be borrowed
	Nodes           clusterparts.Watch[state.NodeInfo]
	Services        clusterparts.Watch[clusterparts.Service]
	Slices          clusterparts.Watch[clusterparts.EndpointSlice]
	Namespaces      clusterparts.Watch[clusterparts.Namespace]
	Policies        clusterparts.Watch[netpolicy.NetworkPolicy]
	ClusterPolicies clusterparts.Watch[netpolicy.ClusterPolicy]

	PodCount int // about how many the first snapshot has
}

// Routes lead to the pods of other nodes, and from the host ports to those of this one.
type Routes interface {
	SetNode(name string, s state.NodeStatus) // zero: it is gone
	SetPod(key string, p *workload.Pod)      // nil: it is gone; p must not be kept
	Sync()
}

// Planes are the parts to feed; those that the node lacks are nil. Set the fields before the first call. The methods
// are safe for concurrent use.
type Planes struct {
	Node     string
	IsWorker bool
	Mode     state.NetworkMode

	Routes      Routes
	Endpoints   *service.Tracker
	Dialer      *proxy.Dialer // with Endpoints
	Zone        *dns.Zone
	Proxy       *proxy.Proxy
	Policy      *netpolicy.Tracker
	Enforcer    *netpolicy.Enforcer
	PodPrefixes []netip.Prefix // that the Enforcer has beside the node's own
	Resolvers   []netip.Addr   // where pods find the node's DNS server

	// Events gets the changes of pods and nodes, since the feeder has the previous version of each anyway.
	Events *events.Log
	// SeeNode gets each status of a node, and a zero one when its row is gone, before WaitRevision counts that
	// revision.
	SeeNode func(name string, s state.NodeStatus)
	// SeeGateway gets the addresses under which Policy has the node's own gateway, if any, after each Sync of Policy.
	SeeGateway func([]netip.Addr)
	// SeePolicies is called after SeeGateway, before WaitRevision counts that revision. It gets the addresses
	// whose flows may have become forbidden, unless all may have. It may be nil.
	SeePolicies func(addrs []netip.Addr, all bool)
	// SeeLocalhostPorts gets the ports of this node's pods that are exposed with state.ExposeOptions.Localhost, and the
	// sorted addresses of all gateways, before WaitRevision counts the revision that has changed them. It may be nil.
	SeeLocalhostPorts func(ports map[netip.AddrPort]bool, gateways []netip.Addr)

	tablesFed watch.Revision // the tracker of endpoints, and the routes
	policyFed watch.Revision // the tracker of policies
	namesFed  watch.Revision // the Zone and the Dialer
}

// Start hands keepRunning the loops that feed the parts until ctx ends. A loop that has failed repairs them when it is
// run again. That of the Enforcer fails with netpolicy.ErrUnknownNode until the node has a row, and leaves the rules of
// its predecessor.
func (p *Planes) Start(
	ctx context.Context, w Watches, keepRunning func(name string, loop func(context.Context) error),
) {
	follow := func(name string, sync func(uint64) error, inputs ...clusterparts.Input) {
		// The inputs remember their keys.
		keepRunning(name, func(ctx context.Context) error { return clusterparts.Follow(ctx, sync, inputs...) })
	}

	f := &feeder{
		Planes:  p,
		pods:    make(map[string]seenPod, w.PodCount),
		traits:  unique.Make(podTraits{}),
		nodes:   map[string]state.NodeInfo{},
		zoneCPU: map[string]int64{},
	}

	follow("tables", f.syncTables, f.tableInputs(w)...)
	if p.Policy != nil {
		f := newPolicyFeeder(p, w.PodCount)
		follow("policies", f.syncPolicies, f.tableInputs(ctx, w)...)
	}

	if p.Endpoints != nil {
		follow("names", f.syncNames, clusterparts.In(p.Endpoints.Watch, f.setServiceNames, f.deleteServiceNames))
	}
	if p.Proxy != nil {
		keepRunning("proxy", func(ctx context.Context) error { return p.Proxy.Follow(ctx, p.Endpoints.Watch) })
	}
	if p.Enforcer != nil {
		keepRunning("enforcer", func(ctx context.Context) error { return p.Enforcer.Follow(ctx, p.Policy) })
	}
}

// WaitRevision waits until all parts have reached a revision that the watches report.
func (p *Planes) WaitRevision(ctx context.Context, rev uint64) error {
	err := p.tablesFed.Wait(ctx, rev)
	if err == nil && p.Policy != nil {
		err = p.policyFed.Wait(ctx, rev)
	}
	if err == nil && p.Endpoints != nil {
		err = p.namesFed.Wait(ctx, rev)
	}
	if err == nil && p.Proxy != nil {
		err = p.Proxy.WaitRevision(ctx, rev)
	}

	if err == nil && p.Enforcer != nil {
		err = p.Enforcer.WaitRevision(ctx, rev)
	}

	// The revision is in force on all other links, and the node's conditions show this one.
	if _, isOfLink := errors.AsType[*netpolicy.LinkError](err); isOfLink {
		return nil
	}

	return err
}

// WaitEndpoints waits until the tracker of endpoints has reached a revision that the watches report.
func (p *Planes) WaitEndpoints(ctx context.Context, rev uint64) error {
	return p.tablesFed.Wait(ctx, rev)
}

// WaitNames waits until the Zone has reached a revision that the watches report.
func (p *Planes) WaitNames(ctx context.Context, rev uint64) error { return p.namesFed.Wait(ctx, rev) }

// Loaded reports whether the trackers of endpoints and of policies have had their first snapshot.
func (p *Planes) Loaded() (endpoints, policies bool) {
	_, endpoints = p.tablesFed.Get()
	_, policies = p.policyFed.Get()
	return endpoints, policies
}
