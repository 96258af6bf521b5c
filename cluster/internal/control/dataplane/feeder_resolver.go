package dataplane

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
)

// feedService gives the service of the cluster's DNS the node's own resolver as its endpoint. Stored slices could not
// name an address that differs by node, and would stay when a user takes the service over.
func (f *feeder) feedService(s clusterparts.Service) error {
	var err error
	if s.Name == schema.DNSServiceName && s.Namespace == schema.SystemNamespace {
		err = f.setResolverSlices(schema.LeadsToResolver(&s))
	}

	if schema.LeadsToResolver(&s) && len(f.Resolvers) == 0 { // the proxy may not even have the right to port 53
		return errors.Join(err, f.Endpoints.DeleteService(s.Key()))
	}

	return errors.Join(err, f.Endpoints.SetService(serviceForNetwork(s, f.Mode)))
}

func (f *feeder) withdrawService(key string) error {
	err := f.Endpoints.DeleteService(key)
	if key == schema.DNSService {
		return errors.Join(err, f.setResolverSlices(false))
	}
	return err
}

func (f *feeder) setResolverSlices(isWanted bool) (err error) {
	for _, family := range []string{"ipv4", "ipv6"} {
		slice := clusterparts.EndpointSlice{
			Namespace: schema.SystemNamespace,
			Name:      schema.DNSServiceName + "-resolver." + family,
			Service:   schema.DNSServiceName,
			ManagedBy: schema.ResolverSlices,
			IPv6:      family == "ipv6",
		}

		i := slices.IndexFunc(f.Resolvers, func(a netip.Addr) bool { return a.Is6() == slice.IPv6 })
		if i < 0 || !isWanted {
			err = errors.Join(err, f.Endpoints.DeleteSlice(slice.Key()))
			continue
		}

		slice.Endpoints = []clusterparts.Endpoint{{Addr: f.Resolvers[i], Node: f.Node, Ready: true, Serving: true}}
		for _, p := range resolverPorts {
			slice.Ports = append(slice.Ports, clusterparts.EndpointPort{
				Name:     p.Name,
				Protocol: p.Protocol,
				Port:     p.Port,
			})
		}

		err = errors.Join(err, f.Endpoints.SetSlice(slice))
	}

	return err
}
