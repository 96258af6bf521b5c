package cluster

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/runner/process"
	"github.com/clusterparts/clusterparts/cluster/state"
)

// The tables and their rows are defined and documented in package state.
type (
	// Tables hold the desired state of the cluster.
	Tables = state.Tables
	// ConfigMap has settings that pods get as variables or as files.
	ConfigMap = state.ConfigMap
	// Secret is like a ConfigMap, but encrypted in the store.
	Secret = state.Secret
	// TokenOptions describe a token that Tables.Credentials is to create.
	TokenOptions = state.TokenOptions
	// Event is something that a node has seen happen.
	Event = state.Event
	// NodeInfo is a row of Tables.Nodes.
	NodeInfo = state.NodeInfo
	// NodeStatus has what a node reports about itself, and what the leader has found out about the node.
	NodeStatus = state.NodeStatus
	// PodNetwork describes the addresses of pods and services.
	PodNetwork = state.PodNetwork
	// VXLAN carries the packets of pods across networks.
	VXLAN = state.VXLAN
)

// The values of [state.NodeState].
const (
	Starting = state.Starting
	Up       = state.Up
	Away     = state.Away
	Down     = state.Down
	Lost     = state.Lost
)

// The values of [state.Role].
const (
	ServerRole = state.ServerRole
	WorkerRole = state.WorkerRole
	ClientRole = state.ClientRole
)

// The values of [state.NetworkMode].
const (
	Loopback      = state.Loopback
	SharedAddress = state.SharedAddress
	Namespaces    = state.Namespaces
)

// The values of [state.VXLANMode].
const (
	VXLANCrossSubnet = state.VXLANCrossSubnet
	VXLANAlways      = state.VXLANAlways
)

// ErrNodeInUse means that a node cannot be removed, because its process may still run.
var ErrNodeInUse = state.ErrNodeInUse

// The contract of running a pod is defined and documented in package runner.
type (
	// Running is one run of a pod on this node, as Config.Run and Config.Probe get it.
	Running = runner.Running
	// Goroutines is a Config.Run for pods that are functions of this program.
	Goroutines = runner.Goroutines
	// Processes is a Config.Run for pods that are processes of the node's machine: cluster.Processes{}.Run.
	Processes = process.Runner
)

var (
	// ErrNodeClosed is the cause of a Run's context when only the node process ends.
	ErrNodeClosed = runner.ErrNodeClosed
	// ErrDetached is returned by Config.Run after ErrNodeClosed, to report that the pod keeps running.
	ErrDetached = runner.ErrDetached
)

// ProbeTCP is [runner.ProbeTCP]: each TCP port of the pod accepts a connection.
func ProbeTCP(ctx context.Context, r Running) error { return runner.ProbeTCP(ctx, r) }
