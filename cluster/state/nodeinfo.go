package state

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/taintkey"
	"github.com/clusterparts/clusterparts/scheduler"
)

// NodeInfo is a row of [Tables.Nodes]. An operator sets the fields outside Status, and they survive restarts of the
// node. The row may be put before the node first joins.
type NodeInfo struct {
	Name   string              `json:"name"`
	Labels clusterparts.Labels `json:"labels,omitempty"` // besides the node's own, and before them
	Taints []scheduler.Taint   `json:"taints,omitempty"` // besides the node's own
	// Cordoned keeps new pods off the node, except the pods of DaemonSets and pods with StayOnNode.
	Cordoned bool `json:"cordoned,omitempty"`
	Draining bool `json:"draining,omitempty"` // as Cordoned, and its pods move away within their budgets
	// Resources are offered in addition to the node's own resources, and override those with the same name. The units
	// are those of workload.Pod.Requests.
	Resources map[string]int64 `json:"resources,omitempty"`

	// Status is written by the cluster. Put and Update leave Status unchanged.
	Status NodeStatus `json:"status,omitzero"`
}

// NodeState says whether a node's process is running. The state follows from the node's lease in the store, not from
// gossip.
type NodeState string

// The states of a node. Only a node that is Up gets new pods.
const (
	Starting NodeState = "Starting" // it has a lease, and is catching up
	Up       NodeState = "Up"
	Away     NodeState = "Away" // it has called Shutdown, and is expected back; its pods stay ready
	Down     NodeState = "Down" // its lease has ended: its pods are not ready, and will be evicted
	Lost     NodeState = "Lost" // its pods are evicted, except those that wait for it, or of DaemonSets
)

// HasLease reports whether a node in this state has a live lease, and so still owns its pods.
func (s NodeState) HasLease() bool { return s == Starting || s == Up || s == Away }

// NodeStatus is what a node reports about itself, and what the leader has observed of the node.
type NodeStatus struct {
	State   NodeState `json:"state,omitempty"` // empty: it has never joined
	Since   time.Time `json:"since,omitzero"`
	Joined  time.Time `json:"joined,omitzero"`   // for the first time
	Message string    `json:"message,omitempty"` // what holds up its drain or the eviction of its pods
	// Braked means that the node is Down, but keeps its pods because most nodes are Down too. For a worker, the nodes
	// of its zone count.
	Braked bool `json:"braked,omitempty"`
	// Replaced means that the node is Down, and that a node with another directory is waiting to take its name. The
	// pods of a replaced node are evicted even if most nodes are Down.
	Replaced bool `json:"replaced,omitempty"`

	ID string `json:"id,omitempty"` // of its store's directory
	// Cluster is the ID of the cluster whose store has the node's lease. A restore or a recovery changes the ID.
	Cluster  string         `json:"cluster,omitempty"`
	Session  uint64         `json:"session,omitempty"` // counts its leases
	Failover time.Duration  `json:"failover,omitempty"`
	Addr     netip.AddrPort `json:"addr,omitzero"`      // Node.Addr
	Prefixes []netip.Prefix `json:"prefixes,omitempty"` // of its pods
	RunsPods bool           `json:"runsPods,omitempty"`
	VXLAN    VXLAN          `json:"vxlan,omitzero"` // that of its PodNetwork
	// RunsImages means that the node has an addon that runs images.
	RunsImages bool `json:"runsImages,omitempty"`
	// RunsOnlyImages means that the node has such an addon, and no runner for the pods without an Image.
	RunsOnlyImages bool `json:"runsOnlyImages,omitempty"`
	// RefusesImages means that the node runs pods without such an addon, and does not waive workload.GuardImage. Once
	// the cluster has had a node with RunsImages, no pod with an Image is placed on the node.
	RefusesImages bool `json:"refusesImages,omitempty"`
	// RefusesLocalhost means that the node's kernel lacks what ExposeOptions.Localhost needs.
	RefusesLocalhost bool `json:"refusesLocalhost,omitempty"`
	// KeepFilesSession equals Session, unless a release that is too old to run beside this one began the session.
	KeepFilesSession uint64 `json:"keepFilesSession,omitempty"`
	// Worker means that the node has no replica of the store and does not listen for other nodes, so the port of Addr
	// is 0.
	Worker bool `json:"worker,omitempty"`
	// Credential is the ID of the node's key in Tables.Credentials, if the cluster has a CA of its own.
	Credential string `json:"credential,omitempty"`
	// SecretKey is the public half of the node's key. The other nodes encrypt the keys of Secrets to this key.
	SecretKey string `json:"secretKey,omitempty"`
	// Gateway is set if the node runs a gateway that network policies treat as a pod. Only servers write Gateway, and
	// it survives restarts of the node.
	Gateway *GatewayPod `json:"gateway,omitempty"`

	NodeAttributes
}

// The node conditions that a node detects in itself.
const (
	DiskPressure   = "DiskPressure"   // among its Conditions: the disk of its directory is nearly full
	MemoryPressure = "MemoryPressure" // among its Conditions: its memory is nearly used up
	PIDPressure    = "PIDPressure"    // among its Conditions: its process IDs are nearly used up
	// DiskFailure is among the node's Conditions while the disk of the node's directory is read-only, returns errors,
	// or does not answer.
	DiskFailure = "DiskFailure"
	// AddressLost is among the node's Conditions while the node's machine does not have the address that the node
	// advertises.
	AddressLost = "AddressLost"
	// Outdated is among the node's Warnings when the node's address, or the settings that a worker has from its
	// servers, should change. The reason says what to do; usually the node only has to be opened again.
	Outdated = "Outdated"
	// CertificateExpiring is among the node's Warnings when its certificate has less than a tenth of its lifetime left,
	// and less than 30 days.
	CertificateExpiring = "CertificateExpiring"
	CertificateInvalid  = "CertificateInvalid" // among its Warnings: it has expired, or is not valid yet
	// Unauthenticated is among the node's Warnings when cluster.Config.Insecure lets the node listen beyond loopback
	// with neither a token nor TLS.
	Unauthenticated = "Unauthenticated"
	// ServicesUnserved is among the node's Warnings when its proxy cannot serve a service, as when another program has
	// the port.
	ServicesUnserved = "ServicesUnserved"
	// PodsUnreachable is among the node's Warnings when its packets do not reach the pods of a node that is up.
	PodsUnreachable = "PodsUnreachable"
	// HostMisconfigured is among the node's Warnings when a firewall or a setting of its machine blocks the pods'
	// traffic, or lets it bypass the policies.
	HostMisconfigured = "HostMisconfigured"
	// LabelsRefused is among a worker's Warnings when the worker has given itself protected labels. The worker's row
	// does not have those labels.
	LabelsRefused = "LabelsRefused"
	ShareUnsaved  = "ShareUnsaved" // among a worker's Warnings: its share is not written to its disk
	// Cloned is among a worker's Warnings for an hour after another machine with the worker's key was refused.
	Cloned = "Cloned"
	// TwinCluster is among a worker's Warnings when the worker has refused a server that runs a restored or recovered
	// copy of the cluster, or a cluster that the worker has left. The warning ends when that server stops or joins.
	// A server has the warning while it reaches a server of such a copy, or of the original.
	TwinCluster = "TwinCluster"
	// ClockSkew is among the node's Warnings while its clock differs by more than a minute from at least half of the
	// clocks that are compared. Those are the servers', and with fewer than three servers also some workers'.
	ClockSkew = "ClockSkew"
	// VolumeReplaced is among the node's Warnings while a running container has a directory, such as a hostPath, that
	// has been replaced or removed on the machine. The container's next start gets what is at the path then.
	VolumeReplaced = "VolumeReplaced"
	// RestartWouldFail is among the Warnings of an orchestrator's node while its program could not start again, or
	// would start without its data.
	RestartWouldFail = "RestartWouldFail"
)

// NodeAttributes describe a node. They come from the node's Config, later from its membership.Attributes, and from the
// node conditions that the node detects.
type NodeAttributes struct {
	Addrs     []netip.Addr        `json:"addrs,omitempty"` // of its machine, at most one per family
	Labels    clusterparts.Labels `json:"labels,omitempty"`
	Taints    []scheduler.Taint   `json:"taints,omitempty"`
	Resources map[string]int64    `json:"resources,omitempty"`
	// FurtherAddrs are up to 256 other addresses of its machine, in the mode Namespaces, without loopback and
	// link-local addresses and those of the pod network. Only policies with netpolicy.AnnotationWholeNodes use them.
	FurtherAddrs []netip.Addr `json:"furtherAddrs,omitempty"`
	// FurtherRanges are up to 128 ranges that contain all such addresses for which FurtherAddrs has no room. If those
	// addresses are too scattered, the ranges also have some that lie between them.
	FurtherRanges []netip.Prefix `json:"furtherRanges,omitempty"`
	// Withheld is what the node has of its Resources beyond the amounts that it offers, such as unhealthy devices.
	// Kubernetes' API adds Withheld to a Node's capacity. The scheduler ignores it.
	Withheld map[string]int64 `json:"withheld,omitempty"`
	// Conditions are the node conditions that keep new pods off the node, by name and with their reasons. For example,
	// "DiskPressure" acts as the taint node.kubernetes.io/disk-pressure:NoSchedule.
	Conditions map[string]string `json:"conditions,omitempty"`
	// Warnings are the node conditions that do not affect scheduling, by name and with their reasons.
	Warnings map[string]string `json:"warnings,omitempty"`
	Cordoned bool              `json:"cordoned,omitempty"`
	Draining bool              `json:"draining,omitempty"`
	// Tunnel is data that an addon which carries the pods' packets publishes to all other nodes, such as its public
	// key. At most 512 bytes.
	Tunnel string `json:"tunnel,omitempty"`
	// MetricsPort is the port at Addrs on which an addon serves the node's metrics as a kubelet does, or 0.
	MetricsPort uint16 `json:"metricsPort,omitempty"`
	// CSIDrivers are the CSI drivers that have registered themselves with the node; at most 32.
	CSIDrivers []NodeDriver `json:"csiDrivers,omitempty"`
	// System is found out when the node is opened.
	System NodeSystem `json:"system,omitzero"`
}

// Key returns the node's name.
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

// ForScheduler returns the node as package scheduler sees it. A node that is not Up has a NoSchedule taint, as in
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
		taints = append(taints, scheduler.Taint{Key: taintkey.OfCondition(name), Effect: scheduler.NoSchedule})
	}

	n.Taints = schema.AddTaints(nil, taints)
	return n
}

// ForNetwork returns the node as packages service and netpolicy see it.
func (i NodeInfo) ForNetwork() clusterparts.Node {
	return clusterparts.Node{Name: i.Name, Labels: i.AllLabels(), Addrs: i.Status.Addrs}
}
