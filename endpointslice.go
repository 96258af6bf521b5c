package clusterparts

import "net/netip"

// EndpointSlice holds endpoints of a service that share an address family and ports. A slice that a tracker writes has
// up to 100 endpoints, and a manually managed slice up to 1,000.
//
// The JSON form of an EndpointSlice is Kubernetes' discovery.k8s.io/v1 EndpointSlice. Service and ManagedBy are encoded
// as the labels [LabelServiceName] and [LabelManagedBy], which do not appear in Labels. Only the first address of an
// endpoint is used. Kubernetes has no field for weights, so weights are encoded in the annotation [AnnotationWeights].
// If endpoints share an address and differ in weight, the annotation has an entry for each of them, in their order.
type EndpointSlice struct {
	Namespace, Name string
	Service         string // name of the service in the same namespace
	Labels          Labels
	ManagedBy       string // the controller that writes the slice
	IPv6            bool   // the address family of the endpoints
	Ports           []EndpointPort
	Endpoints       []Endpoint
}

// Key returns namespace/name.
func (s EndpointSlice) Key() string { return s.Namespace + "/" + s.Name }

// The labels and the annotation that encode fields of an [EndpointSlice].
const (
	LabelServiceName  = "kubernetes.io/service-name"
	LabelManagedBy    = "endpointslice.kubernetes.io/managed-by"
	AnnotationWeights = "clusterparts.github.io/weights" // "10.0.0.7=5,10.0.0.9=2"; unlisted endpoints have weight 1
)

// EndpointPort is a port of all endpoints of a slice.
type EndpointPort struct {
	Name        string   // the service port's name
	Protocol    Protocol // empty: TCP
	Port        uint16   // 1 to 65535; 0: unset, and the port gets no traffic
	AppProtocol string
}

// Endpoint is one backend address of a service.
type Endpoint struct {
	Addr        netip.Addr
	Hostname    string
	Node, Zone  string
	Pod         string // name of the pod in the slice's namespace; empty: none
	Ready       bool   // may receive new connections
	Serving     bool   // the pod is ready, whether or not it is terminating
	Terminating bool
	Weight      uint8    // 1 to 100; 0: 1
	ForNodes    []string // hint: nodes that should use the endpoint
	ForZones    []string // hint: zones that should use the endpoint

	// Suspected means that the endpoint would be Ready, but the observer suspects its node of being down. A client that
	// asks for this very endpoint, as by its hostname, still gets it. Suspected is not encoded in JSON.
	Suspected bool

	// NewlySuspected means that the endpoint would be Ready or Serving, but the observer has just begun to suspect its
	// node, and may well be wrong. The endpoint takes no new clients, but keeps its UDP flows and the clients that have
	// affinity to it. The exception is a proxy with Extra.ByClient, whose hash cannot tell new clients from old ones:
	// there the endpoint keeps its share of both. NewlySuspected is not encoded in JSON.
	NewlySuspected bool
}
