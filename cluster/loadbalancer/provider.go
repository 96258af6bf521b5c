package loadbalancer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

const providerTimeout = 5 * time.Minute

// providerTerm is the work for a Provider during one term.
type providerTerm struct {
	*leader
	ensured   sync.Map       // by service: an ensured
	endpoints localEndpoints // only with Config.Workers
}

// ensured is the last call of Provider.Ensure for a service.
type ensured struct {
	arguments string
	result    Provided
}

func (l *leader) askProvider(ctx context.Context) error {
	p := &providerTerm{leader: l}
	return table.Reconcile(ctx, l.services, p.reconcileService, table.ReconcileConfig{
		Held: l.held, Workers: 8, MinBackoff: time.Second, MaxBackoff: 5 * time.Minute, Logger: l.log,
		Also: []func(context.Context, func(string)) error{p.queueProvided, p.queueMoved},
	})
}

// queueMoved queues the services whose endpoints change, since a worker without any may not know the service.
func (p *providerTerm) queueMoved(ctx context.Context, due func(string)) error {
	if p.Workers == nil {
		<-ctx.Done()
		return nil
	}
	p.endpoints.followsAll, p.endpoints.changed = true, due
	return p.endpoints.follow(ctx, p.node.Endpoints.Watch)
}

// queueProvided queues the services that have a balancer, at first and whenever a node changes, and each whose status
// is gone.
func (p *providerTerm) queueProvided(ctx context.Context, due func(string)) error {
	nodesChanged := true
	noteChange := func() error { nodesChanged = true; return nil } //nolint:unparam // the form that Follow takes
	sync := func(uint64) error {
		if nodesChanged {
			for _, row := range p.statuses.All() {
				due(row.Key)
			}
		}
		nodesChanged = false
		return nil
	}

	return clusterparts.Follow(ctx, sync,
		clusterparts.In(p.nodes.Watch, func(cluster.NodeInfo) error { return noteChange() }, func(string) error {
			return noteChange()
		}),
		clusterparts.In(p.statuses.Watch, nil, func(key string) error { due(key); return nil }))
}

func (p *providerTerm) reconcileService(ctx context.Context, key string) (time.Duration, error) {
	if err := p.catchUp(ctx); err != nil {
		return 0, err
	}

	row, exists := p.services.Get(key)
	status, hasStatus := p.statuses.Get(key)
	switch isWanted := exists && isOfClass(&row.Value, p.Provider.Class); {
	case hasStatus && !status.Value.Provided && p.assigns():
		// The pools' planner removes it, if it is of an earlier service.
		return 0, nil
	case isWanted:
		return 0, p.ensure(ctx, row.Value, status.Value)
	case status.Value.Provided:
		p.ensured.Delete(key)
		err := callProvider(ctx, func(ctx context.Context) error { return p.Provider.Release(ctx, key) })
		if err != nil {
			return 0, p.recordFailure(ctx, status.Value, row.Value.LoadBalancerIPs,
				fmt.Errorf("releasing its balancer: %w", err))
		}
		return 0, p.forget(ctx, key)
	}

	return 0, nil
}

// ensure has the Provider make or update the balancer of a service, and stores the result.
func (p *providerTerm) ensure(ctx context.Context, s clusterparts.Service, stored Status) error {
	if !stored.Provided { // before the call, so that no balancer is made without a trace
		stored = Status{Service: s.Key(), Provided: true}
		if err := p.record(ctx, stored, nil); err != nil {
			return fmt.Errorf("recording that service %s gets a balancer: %w", s.Key(), err)
		}
		s.LoadBalancerIPs = nil
	}

	if p.Workers != nil {
		if err := p.endpoints.synced.Wait(ctx, p.held.Since()); err != nil {
			return err
		}
	}

	result, err := p.ensureIfChanged(ctx, s, p.listTargets(s.Key()))
	if err != nil {
		return p.recordFailure(ctx, stored, s.LoadBalancerIPs, err)
	}

	status := Status{
		Service:  s.Key(),
		Provided: true,
		Addrs:    append([]netip.Addr(nil), result.Addrs...),
		Hostname: result.Hostname,
	}

	var served []netip.Addr
	if result.Direct {
		served = status.Addrs
	}

	if reflect.DeepEqual(status, stored) && slices.Equal(served, s.LoadBalancerIPs) {
		return nil
	}

	return p.record(ctx, status, served)
}

// listTargets returns the nodes to which the balancer of a service may send: the live servers, and the live workers
// that have one of its endpoints.
func (p *providerTerm) listTargets(service string) (nodes []clusterparts.Node) {
	serving := p.endpoints.nodesOf(service)
	for _, row := range p.nodes.All() {
		_, serves := serving[row.Key]
		if row.Value.Status.State.HasLease() && (serves || !row.Value.Status.Worker) && !p.isExcluded(row.Value) {
			nodes = append(nodes, row.Value.ForNetwork())
		}
	}

	return nodes
}

// ensureIfChanged calls Provider.Ensure, unless its last call for the service has succeeded with the same arguments.
func (p *providerTerm) ensureIfChanged(
	ctx context.Context, s clusterparts.Service, nodes []clusterparts.Node,
) (result Provided, err error) {
	wanted := s
	wanted.LoadBalancerIPs = nil                       // they are the result of the last call
	arguments, _ := json.Marshal([]any{wanted, nodes}) // they were decoded

	value, _ := p.ensured.Load(s.Key())
	if last, _ := value.(ensured); last.arguments == string(arguments) {
		return last.result, nil
	}

	p.ensured.Delete(s.Key())
	err = callProvider(ctx, func(ctx context.Context) (err error) {
		result, err = p.Provider.Ensure(ctx, s, nodes)
		if err != nil {
			return err
		}

		wanted.LoadBalancerIPs = result.Addrs
		return wanted.Validate()
	})

	if err != nil {
		return Provided{}, err
	}

	p.ensured.Store(s.Key(), ensured{arguments: string(arguments), result: result})
	return result, nil
}

func callProvider(ctx context.Context, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, providerTimeout)
	defer cancel()
	return retry.CatchPanic(func() error { return f(ctx) })
}

// recordFailure returns failure. The service keeps its addresses.
func (p *providerTerm) recordFailure(ctx context.Context, s Status, served []netip.Addr, failure error) error {
	if problem := fmt.Sprintf("provider: %.1000v", failure); problem != s.Problem && ctx.Err() == nil {
		s.Problem = problem
		return errors.Join(failure, p.record(ctx, s, served))
	}
	return failure
}
