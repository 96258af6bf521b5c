package cluster

import (
	"fmt"
	"net/netip"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/podnet"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// CheckRoutes fails if a range of the pod network overlaps a network that the machine has a route to. A node in the
// mode [Namespaces] would hide that network from the machine and its pods. Call CheckRoutes before a node's first
// [Open]. Default routes and the routes of an earlier node do not count, and the other modes always pass.
//
// Errors: joined *clusterparts.FieldErrors for the Config's PodNetwork, and the errors of reading the routes.
func CheckRoutes(network PodNetwork) error {
	if network.Mode != Namespaces {
		return nil
	}

	errs := validation.FieldErrors{Object: "cluster.Config"}
	network, err := network.Complete()
	if err != nil {
		errs.AddErrors("PodNetwork.", err)
		return errs.Err()
	}

	routes, err := podnet.ListForeignRoutes(network.NetNS)
	if err != nil {
		return fmt.Errorf("cluster: reading the machine's routes: %w", err)
	}

	errs.Check("PodNetwork.Pods", describeOverlap(network.Pods, routes))
	errs.Check("PodNetwork.Services", describeOverlap(network.Services, routes))
	return errs.Err()
}

func describeOverlap(ranges, routes []netip.Prefix) string {
	for _, route := range routes {
		if route.Bits() <= 1 { // VPNs override the default route with its two halves
			continue
		}

		for _, own := range ranges {
			if own.Overlaps(route) {
				return fmt.Sprintf("has %v, which overlaps this machine's route to %v", own, route)
			}
		}
	}

	return ""
}
