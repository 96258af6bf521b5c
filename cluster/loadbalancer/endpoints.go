package loadbalancer

import (
	"context"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/watch"
)

// localEndpoints knows on which nodes the services of type LoadBalancer have their endpoints.
type localEndpoints struct {
	followsAll bool // not only those with the ExternalPolicy Local
	changed    func(service string)
	synced     watch.Revision
	nodes      sync.Map // by service: what nodesOf returns
}

// nodesOf has the nodes with endpoints that serve, and whether one of these is ready.
func (e *localEndpoints) nodesOf(service string) map[string]bool {
	value, _ := e.nodes.Load(service)
	nodes, _ := value.(map[string]bool)
	return nodes
}

func (e *localEndpoints) follow(ctx context.Context, services clusterparts.Watch[clusterparts.Service]) error {
	remove := func(key string) error { e.nodes.Delete(key); return nil } //nolint:unparam // the form that Follow takes
	set := func(s clusterparts.Service) error {
		if s.ExternalPolicy != clusterparts.PolicyLocal &&
			(!e.followsAll || s.EffectiveType() != clusterparts.TypeLoadBalancer) {
			return remove(s.Key())
		}

		e.nodes.Store(s.Key(), findServingNodes(&s))
		e.changed(s.Key())
		return nil
	}

	return clusterparts.Follow(ctx, func(rev uint64) error {
		e.synced.Set(rev)
		return nil
	}, clusterparts.In(services, set, remove))
}

// findServingNodes returns the nodes with endpoints that serve, and whether one of these is ready.
func findServingNodes(s *clusterparts.Service) map[string]bool {
	nodes := map[string]bool{}
	for _, slice := range s.Slices {
		for _, endpoint := range slice.Endpoints {
			// A suspicion may be wrong, and moving an address would break the connections through its node.
			isReady := endpoint.Ready || endpoint.Suspected
			if isReady || endpoint.Serving || endpoint.NewlySuspected {
				nodes[endpoint.Node] = nodes[endpoint.Node] || isReady
			}
		}
	}

	return nodes
}
