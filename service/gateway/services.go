package gateway

import (
	"context"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// Follow takes services with their endpoints from a watch, such as that of a service.Tracker. Follow returns nil only
// when ctx ends.
func (g *Gateway) Follow(ctx context.Context, services clusterparts.Watch[clusterparts.Service]) error {
	return clusterparts.Follow(ctx, g.Sync, clusterparts.In(services, g.keepService, g.DeleteService))
}

// SetService adds or replaces a service, and keeps a copy. New requests see its endpoints when the call returns; an
// endpoint that is gone or terminating finishes its requests. An invalid service gives a [*clusterparts.FieldError],
// and the last valid version stays.
func (g *Gateway) SetService(s clusterparts.Service) error { return g.keepService(cloneService(s)) }

func cloneService(s clusterparts.Service) clusterparts.Service {
	s.Labels, s.Annotations, s.Selector = maps.Clone(s.Labels), maps.Clone(s.Annotations), maps.Clone(s.Selector)
	s.Families, s.Ports, s.SourceRanges = slices.Clone(s.Families), slices.Clone(s.Ports), slices.Clone(s.SourceRanges)
	s.VIPs, s.ExternalIPs = slices.Clone(s.VIPs), slices.Clone(s.ExternalIPs)
	s.LoadBalancerIPs = slices.Clone(s.LoadBalancerIPs)

	s.Slices = slices.Clone(s.Slices)
	for i, slice := range s.Slices {
		if slice != nil {
			s.Slices[i] = cloneEndpointSlice(*slice)
		}
	}

	return s
}

func cloneEndpointSlice(s clusterparts.EndpointSlice) *clusterparts.EndpointSlice {
	s.Labels, s.Ports, s.Endpoints = maps.Clone(s.Labels), slices.Clone(s.Ports), slices.Clone(s.Endpoints)
	for i := range s.Endpoints {
		e := &s.Endpoints[i]
		e.ForNodes, e.ForZones = slices.Clone(e.ForNodes), slices.Clone(e.ForZones)
	}
	return &s
}

// keepService is SetService for a value that does not change afterwards, such as that of a watch.
func (g *Gateway) keepService(s clusterparts.Service) error {
	err := s.Validate()
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.ctx.Err() != nil {
		return errClosed
	}

	if err := g.rejected.Record("Service "+s.Key(), err); err != nil {
		return err
	}

	g.services[s.Key()] = &s
	for _, u := range g.byService[s.Key()] {
		u.applyService(&s)
	}

	return nil
}

// DeleteService removes the service "namespace/name". Its backends then have no endpoints.
func (g *Gateway) DeleteService(key string) error {
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.ctx.Err() != nil {
		return errClosed
	}

	g.rejected.Forget("Service " + key)
	delete(g.services, key)
	for _, u := range g.byService[key] {
		u.applyService(nil)
	}

	return nil
}

// Sync declares the services complete, which [Gateway.Ready] requires.
func (g *Gateway) Sync(uint64) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ctx.Err() != nil {
		return errClosed
	}
	g.synced = true
	return nil
}

// adoptUpstreams fills next.upstreams, with those that exist where the settings are the same. It returns the ones left
// over.
func (g *Gateway) adoptUpstreams(next *snapshot, pace *pacer) (unused []*upstream) {
	if g.upstreams == nil {
		g.upstreams, g.byService = map[upstreamKey]*upstream{}, map[string][]*upstream{}
	}

	previous := g.snapshot.Load()
	next.upstreams = make([]*upstream, len(next.Routes.upstreams))

	// After Routes.Replace nearly all are the same, and are then not even looked at.
	before, after := previous.Routes.upstreams, next.Routes.upstreams
	isSame := func(i int) bool { return i < len(before) && i < len(after) && before[i] == after[i] }
	copy(next.upstreams, previous.upstreams)

	for i, spec := range after {
		if isSame(i) {
			continue
		}
		next.upstreams[i] = nil
		if spec != nil {
			pace.stepAndMaybePause()
			next.upstreams[i] = g.findOrAddUpstream(spec, previous.upstreams, i)
			next.upstreams[i].isAdopted = true
		}
	}

	for i, u := range previous.upstreams {
		if u == nil || isSame(i) {
			continue
		}
		pace.stepAndMaybePause()
		if !u.isAdopted {
			unused = append(unused, u)
			g.forgetUpstream(u)
		}
	}

	for i, u := range next.upstreams {
		if u != nil && !isSame(i) {
			u.isAdopted = false
		}
	}

	return unused
}

func (g *Gateway) findOrAddUpstream(spec *upstreamSpec, previous []*upstream, place int) *upstream {
	if place < len(previous) && previous[place] != nil && previous[place].upstreamKey == spec.upstreamKey {
		// Most keep their place.
		return previous[place]
	}

	u := g.upstreams[spec.upstreamKey]
	if u == nil {
		u = g.newUpstream(spec)
		g.upstreams[spec.upstreamKey] = u
		if spec.service != "" && spec.invalid == "" {
			g.byService[spec.service] = append(g.byService[spec.service], u)
		}
	}

	return u
}

func (g *Gateway) forgetUpstream(u *upstream) {
	delete(g.upstreams, u.upstreamKey)
	others := slices.DeleteFunc(g.byService[u.service], func(other *upstream) bool { return other == u })
	if len(others) > 0 {
		g.byService[u.service] = others
	} else {
		delete(g.byService, u.service)
	}
}
