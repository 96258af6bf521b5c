package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"io"

	"github.com/clusterparts/clusterparts/cluster/internal/peer"
	"github.com/clusterparts/clusterparts/cluster/internal/podexec"
	"github.com/clusterparts/clusterparts/cluster/internal/relay"
	"github.com/clusterparts/clusterparts/raftstore"
)

// serveLogsToClient is the node's side of remote.Client.Logs.
func (w *wiring) serveLogsToClient(ctx context.Context, c *peer.Conn, names []string, args json.RawMessage) error {
	return relay.Serve(ctx, c, func(ctx context.Context) (io.ReadCloser, error) {
		var q relay.LogQuery
		if err := json.Unmarshal(args, &q); err != nil {
			return nil, err
		}
		if err := w.authorizeClient(q.Cluster, names, raftstore.Op{Kind: raftstore.GetKey, Key: w.Pods.Prefix() + q.Pod}); err != nil {
			return nil, err
		}
		return w.logs(ctx, q.Pod, LogOptions{Tail: q.Tail, Follow: q.Follow, Container: q.Container, Previous: q.Previous})
	})
}

// serveExecToClient is the node's side of remote.Client.Exec. Who may write a pod's row can run anything in its place.
func (w *wiring) serveExecToClient(ctx context.Context, c *peer.Conn, names []string, args json.RawMessage) error {
	return podexec.Serve(ctx, c, func(ctx context.Context, opts ExecOptions) error {
		var to podexec.Target
		if err := json.Unmarshal(args, &to); err != nil {
			return err
		}
		if err := w.authorizeClient(to.Cluster, names, raftstore.Op{Kind: raftstore.PutKey, Key: w.Pods.Prefix() + to.Pod}); err != nil {
			return err
		}
		return w.exec(ctx, to.Pod, opts)
	})
}

// authorizeClient returns nil if the store would let a client with those names in its certificate do op.
func (w *wiring) authorizeClient(clusterID string, names []string, op raftstore.Op) error {
	if w.parts.Store == nil {
		return fmt.Errorf("%w: %s does not know the permissions of its Parts.OwnStore", raftstore.ErrDenied, w.name)
	}
	if clusterID != w.Store.Stats().Cluster {
		return fmt.Errorf("%w: %s is not in the client's", raftstore.ErrCluster, w.name)
	}
	return w.parts.Store.Permissions.Check(names, raftstore.Txn{Then: []raftstore.Op{op}})
}

// onlyForNodes keeps a client from getting round its permissions by asking as a node. A node has a replica, so it may read all.
func (w *wiring) onlyForNodes(handle peer.Handler) peer.Handler {
	if w.cfg.TLS == nil || w.parts.Store != nil && w.parts.Store.Permissions == nil {
		return handle
	}
	return func(from string, args json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
		if from != w.name && !w.isPeer(from) && !w.hasJoined(from) {
			return nil, fmt.Errorf("%q is no node", from)
		}
		return handle(from, args)
	}
}

// hasJoined is for a node whose OwnStore has another name.
func (w *wiring) hasJoined(node string) bool {
	row, _ := w.Nodes.Get(w.ctx, node, raftstore.Local()) // without a row it has not
	return row.Value.Status.State != ""
}
