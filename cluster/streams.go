package cluster

import (
	"context"
	"io"
	"net"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/podstream"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// ErrPodMoved ends a followed log when its pod leaves the node to go on elsewhere, as after a drain or a preemption.
// Another call of [Node.Logs] follows the pod there.
var ErrPodMoved = state.ErrPodMoved

// ErrNotRunning means that a pod, or the container that was named, does not run at present.
var ErrNotRunning = state.ErrNotRunning

// LogOptions choose the part of a log that [Node.Logs] reads.
type LogOptions = state.LogOptions

// ExecOptions say what [Node.Exec] runs.
type ExecOptions = state.ExecOptions

// Logs reads the log of the pod with the given key, on whichever node the pod is. The log has what was written to
// Running.Log and, by a container or with [Processes], to standard output and standard error. The log covers the runs
// of the pod on its present node, and is deleted with the pod. The log of a pod without a node is empty; with Follow,
// Logs waits until the pod has a node.
//
// No line of a container has bytes of both streams or of two runs: an unfinished line that another follows gets a
// newline.
//
// Parts.LogFileSize and Parts.LogFiles limit how much is kept. A reader that falls further behind continues with the
// oldest whole line.
//
// The reader returns io.EOF only after the last byte. With Follow, the reader returns [ErrPodMoved] instead if the pod
// goes on elsewhere. If the stream breaks, or the pod's node is silent for Config.Failover, the reader's error matches
// io.ErrUnexpectedEOF. The end of ctx ends the stream too, with ctx's cause. The caller must close the reader, and may
// do so during a Read.
//
// Errors: *clusterparts.FieldError for an invalid key or option; raftstore.ErrNotFound if there is no such pod;
// [ErrNoStore]; the errors of the store, and of connecting to the pod's node.
func (n *Node) Logs(ctx context.Context, podKey string, opts LogOptions) (io.ReadCloser, error) {
	return n.streams.Logs(ctx, podKey, opts)
}

// Exec runs a command in the pod with the given key, on whichever node the pod is, and returns when the command has
// ended. The end of ctx kills the command, and so does the end of the pod or of either node. Without a Command, Exec
// attaches to the container until the container or ctx ends. [Node.Session] has commands with variables, a directory
// and a user of their own, and commands that outlive the call.
//
// Errors: *state.ExitError if the command has failed; *clusterparts.FieldError; raftstore.ErrNotFound if there is no
// such pod; [ErrNotRunning]; errors.ErrUnsupported if the pod's runner cannot run commands; io.ErrUnexpectedEOF if the
// connection breaks or is silent for 10 s; [ErrNoStore]; the errors of the store, and of connecting to the pod's node.
func (n *Node) Exec(ctx context.Context, podKey string, opts ExecOptions) error {
	return n.streams.Exec(ctx, podKey, opts)
}

// Session returns the session of the pod with the given key, on whichever node the pod is: commands, files and
// snapshots. Session does no I/O, and each call of the result looks for the pod anew. Package session lists the errors
// of those calls; on a node without a store they return [ErrNoStore].
func (n *Node) Session(podKey string) *session.Session { return n.streams.Session(podKey) }

// DialPod connects to a TCP port of the pod with the given key, on whichever node the pod is, as kubectl port-forward
// does. The connection goes through the nodes' port, and network policies do not apply to it. If the pod has a network
// namespace, any port can be reached, also on the pod's localhost. With HostNetwork, any port at the node's address
// can. Otherwise only the pod's Ports can. ctx limits only the dialing. The end of either direction closes both.
//
// Errors: the errors of [Node.Exec] that apply, and the errors of connecting.
func (n *Node) DialPod(ctx context.Context, podKey string, port uint16) (net.Conn, error) {
	return n.streams.DialPod(ctx, podKey, port)
}

// wireStreams is also for a node without a store, which has no tables.
func (w *wiring) wireStreams() {
	w.streams = podstream.NewClient(podstream.Config{
		ReadPod: func(ctx context.Context, key string) (table.Row[workload.Pod], error) {
			if w.KV == nil {
				return table.Row[workload.Pod]{}, ErrNoStore
			}
			return w.Share.Pods.Get(ctx, key)
		},
		ReadNode: func(ctx context.Context, name string) (table.Row[NodeInfo], error) {
			return w.Share.Nodes.Get(ctx, name)
		},
		AwaitCaches:  w.awaitCaches,
		UntilStopped: w.untilStopped,
		Peers:        w.peers,
		Dial:         w.dialNode,
		Patience:     w.cfg.Failover,
		Registry:     w.internals.SnapshotReceiver,
	})
}
