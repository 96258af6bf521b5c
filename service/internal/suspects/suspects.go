// Package suspects shows a service as it would be if suspicions were refuted, for the data planes.
package suspects

import (
	"slices"

	"github.com/clusterparts/clusterparts"
)

// TrustNew returns the service with its newly suspected endpoints as they were before, or s itself if it has none.
func TrustNew(s *clusterparts.Service) *clusterparts.Service {
	return trust(s, func(e clusterparts.Endpoint) bool { return e.NewlySuspected })
}

// TrustAll is TrustNew for suspicions of any age.
func TrustAll(s *clusterparts.Service) *clusterparts.Service {
	return trust(s, func(e clusterparts.Endpoint) bool { return e.NewlySuspected || e.Suspected })
}

// trust copies what it changes.
func trust(s *clusterparts.Service, isTrusted func(clusterparts.Endpoint) bool) *clusterparts.Service {
	trusted := s
	for i, original := range s.Slices {
		if original == nil || !slices.ContainsFunc(original.Endpoints, isTrusted) {
			continue
		}

		changed := *original
		changed.Endpoints = slices.Clone(original.Endpoints)
		for j, e := range changed.Endpoints {
			if isTrusted(e) {
				e.Ready, e.Serving = e.Ready || e.Suspected, true
				changed.Endpoints[j] = e
			}
		}

		if trusted == s {
			trusted = new(*s)
			trusted.Slices = slices.Clone(s.Slices)
		}
		trusted.Slices[i] = &changed
	}

	return trusted
}
