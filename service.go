package clusterparts

import (
	"net/netip"
	"slices"
	"time"
)

// Service is a stable name for a changing set of pods. A Service holds the desired state (selector, ports, addresses,
// policies) and, in Slices, the endpoints that a tracker computed from that state. Users leave Slices empty; data
// planes and dns read the slices. A Service received from a watch is immutable, including everything that it points to.
//
// The JSON form of a Service is Kubernetes' v1 Service with the API server's defaults, and does not include Slices.
type Service struct {
	Namespace, Name string
	Labels          Labels
	Annotations     map[string]string

	Type         ServiceType // empty: inferred from the other fields
	Selector     Labels      // pods with all these labels are endpoints; empty: the slices are manually managed
	Headless     bool        // no VIP: the name resolves to the endpoints
	ExternalName string      // the service is a DNS alias of this name and has no endpoints

	Families []Family // primary family first; empty: the families of VIPs, or else of the pods
	// FamilyPolicy is inferred from Families if it is empty. SingleStack without Families uses each pod's first
	// address. A service without a policy, Families and VIPs uses all addresses. Kubernetes has no such policy, so in
	// JSON it is the annotation clusterparts.github.io/any-family: "true", which does not appear in Annotations.
	FamilyPolicy FamilyPolicy

	VIPs            []netip.Addr // cluster IPs, at most one per family
	ExternalIPs     []netip.Addr
	LoadBalancerIPs []netip.Addr
	SourceRanges    []netip.Prefix // clients that may use a load-balancer address; empty or only /0: all
	Ports           []ServicePort

	PublishNotReady     bool          // endpoints count as ready even if their pods are not
	Affinity            time.Duration // a client keeps its endpoint for this long, 1 s to 86,400 s; 0: no affinity
	InternalPolicy      TrafficPolicy // for traffic to the VIPs; empty: Cluster
	ExternalPolicy      TrafficPolicy // for traffic from outside; empty: Cluster
	Distribution        Distribution  // which endpoints are preferred; empty: no preference
	HealthCheckNodePort uint16        // 0: none
	LoadBalancerClass   string        // the provider of the load-balancer addresses; empty: the default provider

	// RequestedLoadBalancerIP is spec.loadBalancerIP, the address that the provider is asked for; empty: any address.
	// The field is text because Kubernetes leaves its validation to the provider.
	RequestedLoadBalancerIP string
	// NoNodePorts is allocateLoadBalancerNodePorts: false. A LoadBalancer then gets only the node ports that it names.
	NoNodePorts bool

	// Owner is a key of a cluster's store, of at most 1,024 bytes. Package cluster deletes the service when that key
	// does not exist or, if OwnerCreated is not 0, when the key was created at another revision. In JSON, the two
	// fields are the annotations [AnnotationOwner] and [AnnotationOwnerCreated].
	Owner        string
	OwnerCreated uint64

	Slices []*EndpointSlice // immutable; written by the tracker
}

// ServiceType determines from where a service can be reached.
type ServiceType string

// The service types. NodePort includes ClusterIP, and LoadBalancer includes NodePort.
const (
	TypeClusterIP    ServiceType = "ClusterIP"    // from inside the cluster, at its VIPs
	TypeNodePort     ServiceType = "NodePort"     // at a port on every node
	TypeLoadBalancer ServiceType = "LoadBalancer" // at load-balancer addresses
	TypeExternalName ServiceType = "ExternalName" // only a DNS alias
)

// Family is an address family, spelled as in Kubernetes.
type Family string

// The families.
const (
	IPv4 Family = "IPv4"
	IPv6 Family = "IPv6"
)

// FamilyPolicy determines how many address families a service gets.
type FamilyPolicy string

// The family policies.
const (
	SingleStack      FamilyPolicy = "SingleStack"      // one
	PreferDualStack  FamilyPolicy = "PreferDualStack"  // both, if the cluster has both
	RequireDualStack FamilyPolicy = "RequireDualStack" // both
)

// ServicePort is a port that a service exposes on its addresses.
type ServicePort struct {
	Name        string   // unique in the service; may be empty if there is only one port
	Protocol    Protocol // empty: TCP
	Port        uint16   // 1 to 65535
	TargetPort  uint16   // the pods' port; 0: TargetName, or else Port
	TargetName  string   // the pods' named port
	NodePort    uint16   // on every node; 0: none
	AppProtocol string
}

// TrafficPolicy determines which endpoints may serve traffic.
type TrafficPolicy string

// The traffic policies.
const (
	PolicyCluster TrafficPolicy = "Cluster" // any endpoint
	PolicyLocal   TrafficPolicy = "Local"   // only endpoints on the node where the traffic arrives
)

// Distribution determines which endpoints are preferred (KEP-3015).
type Distribution string

// The traffic distributions.
const (
	PreferSameZone Distribution = "PreferSameZone"
	PreferSameNode Distribution = "PreferSameNode"
)

// Key returns namespace/name.
func (s Service) Key() string { return s.Namespace + "/" + s.Name }

// EffectiveType returns Type or, if that is empty, the type that the other fields imply.
func (s *Service) EffectiveType() ServiceType {
	switch {
	case s.Type != "":
		return s.Type
	case s.ExternalName != "":
		return TypeExternalName
	case len(s.LoadBalancerIPs)+len(s.SourceRanges) > 0 || s.LoadBalancerClass != "" || s.HealthCheckNodePort != 0,
		s.RequestedLoadBalancerIP != "" || s.NoNodePorts:
		return TypeLoadBalancer
	case slices.ContainsFunc(s.Ports, func(p ServicePort) bool { return p.NodePort != 0 }),
		s.ExternalPolicy != "" && len(s.ExternalIPs) == 0:
		return TypeNodePort
	}

	return TypeClusterIP
}

// externallyAccessible reports whether the service can be reached from outside the cluster.
func (s *Service) externallyAccessible() bool {
	switch s.EffectiveType() {
	case TypeNodePort, TypeLoadBalancer:
		return true
	case TypeClusterIP:
		return len(s.ExternalIPs) > 0
	}
	return false
}
