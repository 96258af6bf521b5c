package loadbalancer

import (
	"context"
	"errors"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// leader is the addon during a term of its election.
type leader struct {
	*addon
	held         *raftstore.Held
	bareServices *table.Table[clusterparts.Service] // without Admit, which keeps a service's addresses
	statusTable  *table.Table[Status]

	services   *table.Cache[clusterparts.Service]
	statuses   *table.Cache[Status]
	nodes      *table.Cache[cluster.NodeInfo]
	announcers *table.Cache[struct{}]
}

const byType = "type"

func (a *addon) lead(ctx context.Context, held *raftstore.Held) (err error) {
	store := a.node.Store
	l := &leader{addon: a, held: held, statusTable: Statuses(store)}
	l.bareServices = table.New(store, a.node.Services.Prefix(), table.Index[clusterparts.Service]{
		Name: byType, Keys: func(s clusterparts.Service) []string { return []string{string(s.EffectiveType())} },
	})

	l.services, err = table.OpenCache(ctx, l.bareServices)
	if err != nil {
		return err
	}
	defer l.services.Close()

	l.statuses, err = table.OpenCache(ctx, l.statusTable)
	if err != nil {
		return err
	}
	defer l.statuses.Close()

	l.nodes, err = table.OpenCache(ctx, a.node.Nodes)
	if err != nil {
		return err
	}
	defer l.nodes.Close()

	l.announcers, err = table.OpenCache(ctx, table.New[struct{}](store, announcerPrefix))
	if err != nil {
		return err
	}
	defer l.announcers.Close()

	a.leads.Store(true)
	defer a.leads.Store(false)

	g, ctx := errgroup.WithContext(ctx)
	if a.assigns() {
		g.Go(func() error { return l.keepAssigning(ctx) })
	}
	if a.Provider != nil {
		g.Go(func() error { return l.askProvider(ctx) })
	}

	return g.Wait()
}

// catchUp makes the caches show the leader's own writes.
func (l *leader) catchUp(ctx context.Context) error {
	rev := l.node.Store.Revision()
	return errors.Join(l.services.WaitRevision(ctx, rev), l.statuses.WaitRevision(ctx, rev),
		l.nodes.WaitRevision(ctx, rev), l.announcers.WaitRevision(ctx, rev))
}

func (a *addon) isExcluded(n cluster.NodeInfo) bool {
	_, excluded := n.AllLabels()[LabelExclude]
	return excluded || n.Status.Worker && !a.admitsWorker(n)
}

// keepAssigning plans anew after each change, and keeps nothing from one plan to the next.
func (l *leader) keepAssigning(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	changed := make(chan struct{}, 1)
	endpoints := &localEndpoints{changed: func(string) { chans.Signal(changed) }}
	g.Go(func() error { return signalChanges(ctx, l.services.Watch, changed) })
	g.Go(func() error { return signalChanges(ctx, l.statuses.Watch, changed) })
	g.Go(func() error { return signalChanges(ctx, l.nodes.Watch, changed) })
	g.Go(func() error { return signalChanges(ctx, l.announcers.Watch, changed) })
	g.Go(func() error { return endpoints.follow(ctx, l.node.Endpoints.Watch) })

	var recheck <-chan time.Time
	if l.OnNodes && l.CheckPort != nil {
		recheck = time.Tick(recheckInterval)
	}

	g.Go(func() error {
		for err := endpoints.synced.Wait(ctx, l.held.Since()); ; err = l.applyPlan(ctx, endpoints) {
			if err != nil {
				return err
			}
			select {
			case <-changed:
			case <-recheck:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	})

	return g.Wait()
}

func signalChanges[T any](ctx context.Context, w clusterparts.Watch[T], changed chan<- struct{}) error {
	for ev, err := range w(ctx) {
		if err != nil {
			return err
		}
		if ev.Op != clusterparts.Progress {
			chans.Signal(changed)
		}
	}
	return clusterparts.ErrWatchEnded
}

// applyPlan writes in the plan's order and stops at the first error, so that an address is never stored before it has
// been freed.
func (l *leader) applyPlan(ctx context.Context, endpoints *localEndpoints) error {
	if err := l.catchUp(ctx); err != nil {
		return err
	}

	in := planInput{stored: map[string]Status{}, nodesOf: endpoints.nodesOf}
	for _, row := range l.statuses.All() {
		in.stored[row.Key] = row.Value
	}

	isWanted := map[string]bool{}
	for _, row := range l.services.By(byType, string(clusterparts.TypeLoadBalancer)) {
		if isOfClass(&row.Value, l.Class) && !in.stored[row.Key].Provided {
			// A provider first releases what an earlier service had.
			in.services, isWanted[row.Key] = append(in.services, row.Value), true
		}
	}

	for _, row := range l.announcers.All() {
		if node, ok := l.nodes.Get(row.Key); ok && !l.isExcluded(node.Value) {
			in.announcers = append(in.announcers, row.Key)
			if !node.Value.Status.Worker {
				in.servers = append(in.servers, row.Key)
			}
		}
	}

	for key, s := range in.stored {
		if !s.Provided && !isWanted[key] {
			if err := l.forget(ctx, key); err != nil {
				return err
			}
		}
	}

	if l.OnNodes {
		return l.assignNodes(ctx, in)
	}

	for i, s := range plan(l.newPools(), in) {
		if err := l.recordIfChanged(ctx, &in.services[i], in.stored[s.Service], s, s.Addrs); err != nil {
			return err
		}
	}

	return nil
}

func (l *leader) recordIfChanged(
	ctx context.Context, service *clusterparts.Service, before, s Status, served []netip.Addr,
) error {
	if reflect.DeepEqual(s, before) && slices.Equal(served, service.LoadBalancerIPs) {
		return nil
	}

	if err := l.record(ctx, s, served); err != nil {
		return err
	}

	if s.Problem != "" && s.Problem != before.Problem {
		l.log.Warn("a load balancer has a problem", "service", s.Service, "problem", s.Problem)
	}
	return nil
}
