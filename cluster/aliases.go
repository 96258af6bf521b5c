package cluster

import "github.com/clusterparts/clusterparts/cluster/state"

// The tables and their rows are those of package state.
type (
	// Tables say what is wanted of the cluster.
	Tables = state.Tables
	// Applied says what became of one object in the manifests given to Apply or Delete.
	Applied = state.Applied
	// NodeInfo is a row of Tables.Nodes.
	NodeInfo = state.NodeInfo
	// NodeStatus is what a node says of itself, and what the leader has found.
	NodeStatus = state.NodeStatus
	// NodeAttributes come from a node's Config, and then from its membership.Attributes.
	NodeAttributes = state.NodeAttributes
	// NodeState says whether a node's program runs.
	NodeState = state.NodeState
	// PodNetwork describes the addresses of pods and services.
	PodNetwork = state.PodNetwork
	// NetworkMode says how pods get their addresses.
	NetworkMode = state.NetworkMode
)

// The values of [state.NodeState].
const (
	Starting = state.Starting
	Up       = state.Up
	Away     = state.Away
	Down     = state.Down
	Lost     = state.Lost
)

// The values of [state.NetworkMode].
const (
	Loopback      = state.Loopback
	SharedAddress = state.SharedAddress
	Namespaces    = state.Namespaces
)

// ErrNodeInUse means that a node cannot be removed, because its program may still run.
var ErrNodeInUse = state.ErrNodeInUse
