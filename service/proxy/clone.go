package proxy

import (
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// cloneWithSlices returns a copy of a service that shares no memory with it.
func cloneWithSlices(s clusterparts.Service) clusterparts.Service {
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

func (c Config) clone() Config {
	c.NodeAddrs, c.External = slices.Clone(c.NodeAddrs), slices.Clone(c.External)
	c.VIPs, c.Inside = slices.Clone(c.VIPs), slices.Clone(c.Inside)
	return c
}
