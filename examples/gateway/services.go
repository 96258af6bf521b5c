package main

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/examples/internal/manifests"
	"github.com/clusterparts/clusterparts/service"
)

// serviceSource is a Service, EndpointSlice or Pod. It keeps its address for as long as its file keeps its bytes.
type serviceSource struct {
	clusterparts.Keyed
	namespace string
}

func asSource[T clusterparts.Keyed](namespaceOf func(T) string) func(manifests.Object) (clusterparts.Keyed, error) {
	return func(m manifests.Object) (clusterparts.Keyed, error) {
		var v T
		err := m.Decode(&v)
		return &serviceSource{v, namespaceOf(v)}, err
	}
}

// serviceGroup is the services of one namespace, which depend on nothing outside it. A reload keeps the groups that
// have not changed.
type serviceGroup struct {
	sources  map[string]*serviceSource // by kind and key
	services map[string]clusterparts.Service
	faults   error
}

// groupServices returns the groups by namespace, with those of previous that still hold.
func groupServices(
	ctx context.Context, all map[string]clusterparts.Keyed, previous map[string]*serviceGroup,
) (map[string]*serviceGroup, error) {
	keys := make(map[string][]string, len(previous))
	for key, v := range all {
		if source, is := v.(*serviceSource); is {
			keys[source.namespace] = append(keys[source.namespace], key)
		}
	}

	groups := make(map[string]*serviceGroup, len(keys))
	for namespace, keys := range keys {
		g := previous[namespace]
		if g == nil || len(g.sources) != len(keys) || slices.ContainsFunc(keys, func(key string) bool {
			return all[key] != g.sources[key]
		}) {
			g = &serviceGroup{sources: make(map[string]*serviceSource, len(keys))}
			for _, key := range keys {
				g.sources[key] = all[key].(*serviceSource)
			}
			if err := g.findEndpoints(ctx); err != nil {
				return nil, err
			}
		}

		groups[namespace] = g
	}

	return groups, nil
}

func (g *serviceGroup) findEndpoints(ctx context.Context) error {
	tracker, err := service.NewTracker(service.TrackerConfig{})
	if err != nil {
		return err
	}

	for _, key := range slices.Sorted(maps.Keys(g.sources)) {
		switch v := g.sources[key].Keyed.(type) {
		case clusterparts.Service:
			g.faults = errors.Join(g.faults, tracker.SetService(v))
		case clusterparts.EndpointSlice:
			g.faults = errors.Join(g.faults, tracker.SetSlice(v))
		case clusterparts.Pod:
			g.faults = errors.Join(g.faults, tracker.SetPod(v))
		}
	}

	if err := tracker.Sync(0); err != nil {
		return err
	}

	g.services, err = clusterparts.Collect(ctx, tracker.Watch)
	return err
}

// visitChanged visits the services of the groups that other does not have, and tells whether it has one with the same
// key.
func visitChanged(groups, other map[string]*serviceGroup, visit func(s clusterparts.Service, isInOther bool)) {
	for namespace, g := range groups {
		if twin := other[namespace]; twin != g {
			for key, s := range g.services {
				visit(s, twin != nil && twin.services[key].Name != "")
			}
		}
	}
}
