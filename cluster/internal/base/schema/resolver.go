package schema

import "github.com/clusterparts/clusterparts"

const (
	// DNSServiceName is the name of the service in SystemNamespace that leads to the resolver of each node.
	DNSServiceName = "kube-dns"
	// DNSService is the key of that service.
	DNSService = SystemNamespace + "/" + DNSServiceName
	// AnnotationResolver, with the value "true", tells that service from a user's own service of its name.
	AnnotationResolver = "clusterparts.github.io/resolver"
	// ResolverSlices is the ManagedBy of the slices that each node gives that service. The store does not have them.
	ResolverSlices = "resolver.clusterparts.github.io"
)

// LeadsToResolver reports whether the nodes' resolvers are the endpoints of a service. A user takes the service over by
// giving it a selector.
func LeadsToResolver(s *clusterparts.Service) bool {
	return s.Name == DNSServiceName && s.Namespace == SystemNamespace && s.Annotations[AnnotationResolver] == "true" &&
		len(s.Selector) == 0
}
