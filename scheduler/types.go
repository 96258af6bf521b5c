package scheduler

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
)

// Resources maps resource names to non-negative amounts: "cpu" in millicores, "memory" in bytes, others in units. The
// JSON form is the same as in Kubernetes: {"cpu": "500m", "memory": "1Gi"}.
type Resources map[string]int64

// ResourcePods is the resource of which every pod uses one.
const ResourcePods = "pods"

// DefaultSchedulerName is the name that an empty Pod.Profile stands for.
const DefaultSchedulerName = "default-scheduler"

// Node is a machine as the scheduler sees it. A [State] gives a node without the label clusterparts.LabelHostname that
// label, with the node's name, as a kubelet would. All other labels, such as the zone, are the caller's to set.
type Node struct {
	Name          string
	Labels        clusterparts.Labels
	Allocatable   Resources // a resource that is not listed is 0, except "pods", which is then unlimited
	Taints        []Taint
	Unschedulable bool // cordoned: no new pods, unless they tolerate the taint node.kubernetes.io/unschedulable

	// Unread lists the fields that are unknown or invalid, such as "spec.taints[0].effect". UnmarshalJSON and
	// [State.SetNode] add to the list.
	Unread []string
}

// Key returns the node's name.
func (n Node) Key() string { return n.Name }

// Pod is a pod as the scheduler sees it: its requests, constraints and status.
type Pod struct {
	Namespace, Name string
	Labels          clusterparts.Labels
	Node            string // the node that the pod is bound to; empty: not bound
	Requests        Resources
	Priority        int32     // higher goes first
	NoPreemption    bool      // preemptionPolicy: Never
	Started         time.Time // at equal priority, older pods are preempted last; zero: not started
	Nominated       string    // nominatedNodeName: the node reserves resources for the pod while the victims terminate
	Profile         string    // schedulerName: a key of Config.Profiles; any other value uses Config.Objective
	Gang            string    // name of a Gang in its namespace
	// DaemonSet is the name of the DaemonSet that owns the pod. Such a pod is never moved, and Provision expects a copy
	// on each new node.
	DaemonSet   string
	Gates       []string // scheduling gates: the pod is not placed while it has any
	Terminating bool     // being deleted: the pod keeps its resources, and is not placed
	Finished    bool     // succeeded or failed: the pod uses no resources

	NodeSelector    clusterparts.Labels // labels that its node must have
	Tolerations     []Toleration
	NodeAffinity    []NodeTerm // required; one term must match; empty: any node
	PodAffinity     []PodTerm  // required; only pods that match all terms count, in each term's topology
	PodAntiAffinity []PodTerm  // required; once the pod is bound, it also keeps matching pods away
	Spread          []Spread
	HostPorts       []HostPort
	Share           Share    // a fraction of one device, in addition to Requests
	Claims          []string // names of Claims in its namespace
	PreferNodes     []PreferredNodes
	PreferPods      []PreferredPods

	// Replaces names the pods of its namespace that stop once their successors run, as in a drain that starts the new
	// pods first. The pod's Spread does not count them, unless the pod then fits on no node. Resources, host ports,
	// quotas and affinities still do. Give each successor the names of all pods that are being replaced, and remove a
	// name before you use it again. Unknown names are ignored. In JSON, Replaces is the annotation
	// clusterparts/replaces, with commas between the names.
	Replaces []string

	// Unread lists the scheduling constraints in the manifest that are not supported and are ignored, such as
	// "spec.resourceClaims". For a bound or finished pod, Unread also lists the fields that are unknown or invalid.
	// UnmarshalJSON and [State.SetPod] add to the list.
	Unread []string
}

// Key returns namespace/name.
func (p Pod) Key() string { return p.Namespace + "/" + p.Name }

// Pending reports whether the pod is waiting to be placed.
func (p Pod) Pending() bool {
	return p.Node == "" && !p.Finished && !p.Terminating && len(p.Gates) == 0
}

// Ref returns the pod's namespace and name.
func (p Pod) Ref() PodRef { return PodRef{p.Namespace, p.Name} }

// PodRef identifies a pod.
type PodRef struct{ Namespace, Name string }

// String returns namespace/name.
func (r PodRef) String() string { return r.Namespace + "/" + r.Name }

// MarshalText encodes namespace/name.
func (r PodRef) MarshalText() ([]byte, error) {
	if strings.Contains(r.Namespace, "/") {
		return nil, fmt.Errorf("pod %q: its namespace %q has a slash", r.Name, r.Namespace)
	}
	return []byte(r.String()), nil
}

// UnmarshalText decodes namespace/name.
func (r *PodRef) UnmarshalText(text []byte) error {
	*r = ParseRef(string(text))
	if r.Name == "" && string(text) != "/" {
		return fmt.Errorf("pod %q: want namespace/name", text)
	}
	return nil
}

// ParseRef parses namespace/name. ParseRef returns the zero value if key has no slash.
func ParseRef(key string) PodRef {
	ns, name, ok := strings.Cut(key, "/")
	if !ok {
		return PodRef{}
	}
	return PodRef{ns, name}
}

func (n *Node) sameAttributes(o *Node) bool {
	return maps.Equal(n.Labels, o.Labels) && slices.Equal(n.Taints, o.Taints) && n.Unschedulable == o.Unschedulable &&
		maps.Equal(n.Allocatable, o.Allocatable) && slices.Equal(n.Unread, o.Unread)
}

func (n Node) clone() Node {
	n.Labels, n.Allocatable, n.Taints = maps.Clone(n.Labels), maps.Clone(n.Allocatable), slices.Clone(n.Taints)
	n.Unread = slices.Clone(n.Unread)
	return n
}

func keysInOrder[V any, M ~map[string]V](m M) []string { return sortKeys(m, strings.Compare) }

// sortKeys is slices.SortedFunc for the keys of a map. It allocates once, and not at all for the many empty maps.
func sortKeys[K comparable, V any, M ~map[K]V](m M, compare func(a, b K) int) []K {
	keys := slices.Grow([]K(nil), len(m))
	for key := range m {
		keys = append(keys, key)
	}
	slices.SortFunc(keys, compare)
	return keys
}
