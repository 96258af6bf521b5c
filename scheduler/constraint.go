package scheduler

import (
	"cmp"
	"net/netip"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
	"github.com/clusterparts/clusterparts/scheduler/internal/kube"
)

// Additional operators for requirements on node labels. Both sides are parsed as integers; a node whose label is not an
// integer does not match.
const (
	OpGt clusterparts.Operator = "Gt"
	OpLt clusterparts.Operator = "Lt"
)

// NodeTerm selects the nodes that meet all of its requirements (NodeSelectorTerm). An empty term selects no node.
type NodeTerm struct {
	Labels []clusterparts.Requirement // matchExpressions; OpGt and OpLt are allowed too
	Names  []clusterparts.Requirement // matchFields: Key "metadata.name", In or NotIn, one value
}

// PreferredNodes is a weighted term of preferred node affinity.
type PreferredNodes struct {
	Weight int32 // 1 to 100
	Term   NodeTerm
}

// PodTerm is a term of pod affinity or anti-affinity (PodAffinityTerm). Two pods are co-located if their nodes have the
// same value for the label TopologyKey. As in Kubernetes, a node without that label meets no affinity, and violates no
// anti-affinity. Every [Node] has clusterparts.LabelHostname.
type PodTerm struct {
	Selector          *clusterparts.Selector // nil selects no pod
	Namespaces        []string               // namespaces of the selected pods
	NamespaceSelector *clusterparts.Selector // further namespaces; if both are unset, the pod's own
	TopologyKey       string                 // a node label, such as clusterparts.LabelHostname or LabelZone
}

// PreferredPods is a weighted term of preferred pod affinity or anti-affinity.
type PreferredPods struct {
	Weight int32 // 1 to 100 for affinity, -1 to -100 for anti-affinity
	Term   PodTerm
}

// Spread is a topology spread constraint (KEP-895): it distributes the selected pods evenly over the domains of a
// topology. To allow at most n such pods per domain, set MaxSkew to n and MinDomains above the number of domains.
type Spread struct {
	MaxSkew     int32  // by how many pods a domain may exceed the global minimum; at least 1
	TopologyKey string // a node label; nodes with the same value form a domain
	Selector    *clusterparts.Selector
	MinDomains  int32 // with fewer domains than this, the global minimum is 0; 0 means 1
	Soft        bool  // ScheduleAnyway: a preference, not a requirement

	// IgnoreAffinity also counts nodes that the pod's node selector and affinity rule out. HonorTaints leaves out nodes
	// whose taints the pod does not tolerate. Both fields default to false, as in Kubernetes.
	IgnoreAffinity, HonorTaints bool
}

// Share is a fraction of one device that several pods may use, for example 460 thousandths of an "nvidia.com/gpu". In a
// manifest, a Share is a request below 1, which Kubernetes itself rejects for extended resources.
type Share struct {
	Resource string
	Milli    int32 // 1 to 999
	// Device numbers the shared devices of a node from 1: pods with the same number share a device. The number is not a
	// hardware index; the first pod with a new number takes any idle device. Device is 0 for an unbound pod. For a
	// bound pod, 0 selects the fullest device that fits.
	Device int32
}

// HostPort is a node port that a pod uses.
type HostPort struct {
	IP       netip.Addr            // the zero value, "0.0.0.0" and "::" mean all addresses
	Protocol clusterparts.Protocol // empty: TCP
	Port     uint16
}

func (p HostPort) withDefaults() HostPort {
	p.Protocol = cmp.Or(p.Protocol, clusterparts.TCP)
	if p.IP.IsUnspecified() {
		p.IP = netip.Addr{}
	}
	return p
}

// String formats the port as 8080/TCP or 10.0.0.1:53/UDP.
func (p HostPort) String() string { return engine.HostPort(p.withDefaults()).String() }

func (t NodeTerm) compileMatcher() (kube.NodeMatcher, error) {
	return kube.NewNodeMatcher(t.Labels, t.Names)
}
