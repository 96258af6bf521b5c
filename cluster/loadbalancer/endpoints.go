package loadbalancer

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/service"
)

// localEndpoints knows on which nodes the services of type LoadBalancer have their endpoints.
type localEndpoints struct {
	followsAll bool // not only those with the ExternalPolicy Local
	changed    func(service string)
	synced     watch.Revision
	nodes      sync.Map // by service: what nodesOf returns
}

// nodesOf has the nodes with endpoints that serve, and whether one of these is ready.
func (e *localEndpoints) nodesOf(key string) map[string]bool {
	value, _ := e.nodes.Load(key)
	nodes, _ := value.(map[string]bool)
	return nodes
}

// follow prefers the tracker's own slices to those in its services, where a suspected node's endpoints are not ready.
// A suspicion may be wrong, and moving an address would break the connections through its node.
func (e *localEndpoints) follow(ctx context.Context, tracker *service.Tracker) error {
	f := endpointFollower{
		localEndpoints: e,
		services:       map[string]clusterparts.Service{},
		slices:         map[string]*clusterparts.EndpointSlice{},
	}

	return clusterparts.Follow(ctx, func(rev uint64) error {
		e.synced.Set(rev)
		return nil
	},
		clusterparts.In(tracker.Watch, f.setService, f.deleteService),
		clusterparts.In(tracker.Slices, f.setSlice, f.deleteSlice),
	)
}

// endpointFollower is the state of one call of follow.
type endpointFollower struct {
	*localEndpoints
	services map[string]clusterparts.Service // those that matter
	slices   map[string]*clusterparts.EndpointSlice
}

func (f endpointFollower) setService(s clusterparts.Service) error {
	if s.ExternalPolicy != clusterparts.PolicyLocal &&
		(!f.followsAll || s.EffectiveType() != clusterparts.TypeLoadBalancer) {
		return f.deleteService(s.Key())
	}

	f.services[s.Key()] = s
	f.updateNodes(s)
	return nil
}

func (f endpointFollower) deleteService(key string) error {
	delete(f.services, key)
	f.nodes.Delete(key)
	return nil
}

func (f endpointFollower) setSlice(slice clusterparts.EndpointSlice) error {
	f.slices[slice.Key()] = &slice
	if s, matters := f.services[slice.Namespace+"/"+slice.Service]; matters {
		f.updateNodes(s)
	}
	return nil
}

// deleteSlice leaves the nodes to the new version of the service.
func (f endpointFollower) deleteSlice(key string) error {
	delete(f.slices, key)
	return nil
}

func (f endpointFollower) updateNodes(s clusterparts.Service) {
	s.Slices = slices.Clone(s.Slices)
	for i, slice := range s.Slices {
		s.Slices[i] = cmp.Or(f.slices[slice.Key()], slice)
	}

	f.nodes.Store(s.Key(), findServingNodes(&s))
	f.changed(s.Key())
}

// findServingNodes returns the nodes with endpoints that serve, and whether one of these is ready.
func findServingNodes(s *clusterparts.Service) map[string]bool {
	nodes := map[string]bool{}
	for _, slice := range s.Slices {
		for _, endpoint := range slice.Endpoints {
			if endpoint.Ready || endpoint.Serving {
				nodes[endpoint.Node] = nodes[endpoint.Node] || endpoint.Ready
			}
		}
	}

	return nodes
}
