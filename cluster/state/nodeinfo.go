package state

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/scheduler"
)

// NodeInfo is a row of [Tables.Nodes]. The fields outside Status are an operator's, and survive the node's restarts.
// They may be put before the node first joins.
type NodeInfo struct {
	Name   string              `json:"name"`
	Labels clusterparts.Labels `json:"labels,omitempty"` // besides the node's own, and before them
	Taints []scheduler.Taint   `json:"taints,omitempty"` // besides the node's own
	// It gets no new pods, except those of DaemonSets and those with StayOnNode.
	Cordoned bool `json:"cordoned,omitempty"`
	Draining bool `json:"draining,omitempty"` // as Cordoned, and its pods move away within their budgets
	// Resources are offered besides the node's own, and before them, in the units of workload.Pod.Requests.
	Resources map[string]int64 `json:"resources,omitempty"`

	// Status is written by the cluster. Put and Update keep it as it is.
	Status NodeStatus `json:"status,omitzero"`
}

// NodeState says whether a node process runs. It follows from the node's lease in the store, not from gossip.
type NodeState string

// The states of a node. Only one that is Up gets new pods.
const (
	Starting NodeState = "Starting" // it has a lease, and is catching up
	Up       NodeState = "Up"
	Away     NodeState = "Away" // it has called Shutdown, and is expected back; its pods stay ready
	Down     NodeState = "Down" // its lease has ended: its pods are not ready, and will be evicted
	Lost     NodeState = "Lost" // its pods have been evicted, except those of DaemonSets and those with StayOnNode
)

// HasLease reports whether the node's lease lives, so that its pods are its own.
func (s NodeState) HasLease() bool { return s == Starting || s == Up || s == Away }

// NodeStatus is what a node says of itself, and what the leader has found.
type NodeStatus struct {
	State   NodeState `json:"state,omitempty"` // empty: it has never joined
	Since   time.Time `json:"since,omitzero"`
	Joined  time.Time `json:"joined,omitzero"`   // for the first time
	Message string    `json:"message,omitempty"` // what holds up its drain or the eviction of its pods
	// It is Down, but keeps its pods because most nodes are, or for a worker most of its zone.
	Braked bool `json:"braked,omitempty"`
	// Replaced means that it is Down, and that a node with another directory waits for its name. Its pods are evicted
	// even if most nodes are down.
	Replaced bool `json:"replaced,omitempty"`

	ID string `json:"id,omitempty"` // of its store's directory
	// The ID of that store's cluster, which a restore or a recovery changes.
	Cluster  string         `json:"cluster,omitempty"`
	Session  uint64         `json:"session,omitempty"` // counts its leases
	Failover time.Duration  `json:"failover,omitempty"`
	Addr     netip.AddrPort `json:"addr,omitzero"`      // Node.Addr
	Prefixes []netip.Prefix `json:"prefixes,omitempty"` // of its pods
	RunsPods bool           `json:"runsPods,omitempty"`
	VXLAN    VXLAN          `json:"vxlan,omitzero"` // that of its PodNetwork
	// RunsImages means that the node has an addon that runs images.
	RunsImages bool `json:"runsImages,omitempty"`
	// RefusesImages means that the node runs pods without such an addon, and does not waive workload.GuardImage. Once
	// the cluster has had a node with RunsImages, no pod with an Image is placed on the node.
	RefusesImages bool `json:"refusesImages,omitempty"`
	// Worker means that it has no replica of the store and no port of the cluster's: that of Addr is 0.
	Worker bool `json:"worker,omitempty"`
	// Credential is the ID of its key among Tables.Credentials, if the cluster has an authority of its own.
	Credential string `json:"credential,omitempty"`
	// SecretKey is the public half of the node's key, to which the others give the keys of Secrets.
	SecretKey string `json:"secretKey,omitempty"`

	NodeAttributes
}

// The troubles that a node finds in itself.
const (
	DiskPressure   = "DiskPressure"   // among its Conditions: the disk of its directory is nearly full
	MemoryPressure = "MemoryPressure" // among its Conditions: its memory is nearly used up
	// Among its Warnings: less than a tenth of the life is left, and less than 30 days.
	CertificateExpiring = "CertificateExpiring"
	CertificateInvalid  = "CertificateInvalid" // among its Warnings: it has expired, or is not valid yet
	// Among its Warnings: it listens beyond loopback, with neither a token nor TLS.
	Unauthenticated = "Unauthenticated"
	// Among its Warnings: its proxy does not serve a service, as when another program has the port.
	ServicesUnserved = "ServicesUnserved"
	// Among its Warnings: its packets do not get to the pods of a node that is up.
	PodsUnreachable = "PodsUnreachable"
	// Among its Warnings: a firewall or a setting of its machine is in the pods' way.
	HostMisconfigured = "HostMisconfigured"
	// Among a worker's Warnings: it has given itself protected labels, which its row lacks.
	LabelsRefused = "LabelsRefused"
	ShareUnsaved  = "ShareUnsaved" // among a worker's Warnings: its share is not written to its disk
)

// NodeAttributes come from a node's Config, then from its membership.Attributes, and from the troubles that it finds in
// itself.
type NodeAttributes struct {
	Addrs     []netip.Addr        `json:"addrs,omitempty"` // of its machine, at most one per family
	Labels    clusterparts.Labels `json:"labels,omitempty"`
	Taints    []scheduler.Taint   `json:"taints,omitempty"`
	Resources map[string]int64    `json:"resources,omitempty"`
	// Conditions are troubles, by name and with the reason, that keep new pods away: "DiskPressure" acts as the taint
	// node.kubernetes.io/disk-pressure:NoSchedule.
	Conditions map[string]string `json:"conditions,omitempty"`
	// Warnings are troubles, in the same form, that keep no pods away.
	Warnings map[string]string `json:"warnings,omitempty"`
	Cordoned bool              `json:"cordoned,omitempty"`
	Draining bool              `json:"draining,omitempty"`
	// Tunnel is what an addon that carries the packets of pods tells all other nodes, such as its public key: at most
	// 512 bytes.
	Tunnel string `json:"tunnel,omitempty"`
}

// Key is the node's name.
func (i NodeInfo) Key() string { return i.Name }

// IsDraining reports whether an operator or the node itself has asked for a drain.
func (i NodeInfo) IsDraining() bool { return i.Draining || i.Status.Draining }

// AllLabels returns a new map with the node's own labels, the operator's, and its host name.
func (i NodeInfo) AllLabels() clusterparts.Labels {
	labels := clusterparts.Labels{}
	maps.Copy(labels, i.Status.Labels)
	maps.Copy(labels, i.Labels)
	labels[clusterparts.LabelHostname] = i.Name
	return labels
}

// ForScheduler returns the node as package scheduler sees it. One that is not Up has a NoSchedule taint, as in
// Kubernetes.
func (i NodeInfo) ForScheduler() scheduler.Node {
	n := scheduler.Node{
		Name: i.Name, Labels: i.AllLabels(), Allocatable: i.Status.Resources,
		Unschedulable: i.Cordoned || i.Status.Cordoned || i.IsDraining(),
	}
	if len(i.Resources) > 0 {
		n.Allocatable = map[string]int64{}
		maps.Copy(n.Allocatable, i.Status.Resources)
		maps.Copy(n.Allocatable, i.Resources)
	}

	conditions := slices.Sorted(maps.Keys(i.Status.Conditions))
	if !i.Status.State.HasLease() {
		conditions = append(conditions, "Unreachable")
	} else if i.Status.State != Up {
		conditions = append(conditions, "NotReady")
	}

	taints := slices.Concat(i.Taints, i.Status.Taints)
	for _, name := range conditions {
		taints = append(taints, scheduler.Taint{Key: conditionTaintKey(name), Effect: scheduler.NoSchedule})
	}

	n.Taints = schema.AddTaints(nil, taints)
	return n
}

// conditionTaintKey turns DiskPressure into node.kubernetes.io/disk-pressure, and PIDPressure into …/pid-pressure.
func conditionTaintKey(condition string) string {
	var key strings.Builder
	key.WriteString("node.kubernetes.io/")

	letters := []rune(condition)
	for i, c := range letters {
		if i > 0 && unicode.IsUpper(c) &&
			(unicode.IsLower(letters[i-1]) || i+1 < len(letters) && unicode.IsLower(letters[i+1])) {
			key.WriteByte('-')
		}
		key.WriteRune(unicode.ToLower(c))
	}

	if manifest.LabelKey(key.String()) != "" {
		return "node.kubernetes.io/condition"
	}

	return key.String()
}

// ForNetwork returns the node as packages service and netpolicy see it.
func (i NodeInfo) ForNetwork() clusterparts.Node {
	return clusterparts.Node{Name: i.Name, Labels: i.AllLabels(), Addrs: i.Status.Addrs}
}
