package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"

	"github.com/clusterparts/clusterparts/cluster/internal/peer"
	"github.com/clusterparts/clusterparts/cluster/internal/podexec"
	"github.com/clusterparts/clusterparts/cluster/internal/relay"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// serveLogsToClient is the node's side of remote.Client.Logs.
func (w *wiring) serveLogsToClient(ctx context.Context, c *peer.Conn, names []string, args json.RawMessage) error {
	return relay.Serve(ctx, c, func(ctx context.Context) (io.ReadCloser, error) {
		var q relay.LogQuery
		if err := json.Unmarshal(args, &q); err != nil {
			return nil, err
		}

		err := w.authorizeClient(q.Cluster, names, raftstore.Op{Kind: raftstore.GetKey, Key: w.Pods.Prefix() + q.Pod})
		if err != nil {
			return nil, err
		}

		return w.logs(ctx, q.Pod, LogOptions{
			Tail:       q.Tail,
			Follow:     q.Follow,
			Container:  q.Container,
			Previous:   q.Previous,
			Timestamps: q.Timestamps,
		})
	})
}

// serveExecToClient is the node's side of remote.Client.Exec. Who may write a pod's row can run anything in its place.
func (w *wiring) serveExecToClient(ctx context.Context, c *peer.Conn, names []string, args json.RawMessage) error {
	return podexec.Serve(ctx, c, func(ctx context.Context, opts ExecOptions) error {
		var to podexec.Target
		if err := json.Unmarshal(args, &to); err != nil {
			return err
		}
		err := w.authorizeClient(to.Cluster, names, raftstore.Op{Kind: raftstore.PutKey, Key: w.Pods.Prefix() + to.Pod})
		if err != nil {
			return err
		}
		return w.exec(ctx, to.Pod, opts)
	})
}

// serveDialToClient is the node's side of remote.Client.DialPod. It needs what Exec does, since it too passes all
// policies.
func (w *wiring) serveDialToClient(ctx context.Context, c *peer.Conn, names []string, args json.RawMessage) error {
	var q relay.DialQuery
	err := json.Unmarshal(args, &q)
	if err == nil {
		err = w.authorizeClient(q.Cluster, names, raftstore.Op{Kind: raftstore.PutKey, Key: w.Pods.Prefix() + q.Pod})
	}

	var pod net.Conn
	if err == nil {
		dialing, cancel := context.WithTimeout(ctx, 2*w.cfg.Failover) // the pod's node gives up earlier, and knows why
		pod, err = w.dialPod(dialing, q.Pod, q.Port)
		cancel()
	}

	if err != nil {
		return relay.SendResult(c, err)
	}

	return c.Join(ctx, pod, func() error { return relay.SendResult(c, nil) })
}

// serveCallToClient is the node's side of the methods of remote.Client that have a single result.
func (w *wiring) serveCallToClient(ctx context.Context, c *peer.Conn, names []string, args json.RawMessage) error {
	return relay.Serve(ctx, c, func(ctx context.Context) (io.ReadCloser, error) {
		var q relay.CallQuery
		if err := json.Unmarshal(args, &q); err != nil {
			return nil, err
		}

		needs, call := w.findCall(ctx, q)
		if err := w.authorizeClient(q.Cluster, names, needs...); err != nil {
			return nil, err
		}

		result, err := call()
		if err != nil {
			return nil, err
		}

		data, err := json.Marshal(result)
		return io.NopCloser(bytes.NewReader(data)), err
	})
}

// findCall returns a method, and the access to the store that would give a client the same knowledge or power.
func (w *wiring) findCall(ctx context.Context, q relay.CallQuery) (needs []raftstore.Op, call func() (any, error)) {
	all := func(kind raftstore.Kind, prefix string) []raftstore.Op {
		return []raftstore.Op{{Kind: kind, Range: &raftstore.Range{Prefix: prefix}}}
	}

	switch q.Method {
	case relay.Usage:
		return all(raftstore.GetKey, w.Pods.Prefix()+q.Name), func() (any, error) { return w.podUsage(ctx, q.Name) }
	case relay.Events:
		return all(raftstore.GetKey, workload.Prefix), func() (any, error) { return w.latestEvents(), nil }
	case relay.WaitRevision:
		return nil, func() (any, error) { return nil, w.waitRevision(ctx, q.Revision) }
	case relay.Drain:
		return []raftstore.Op{{Kind: raftstore.PutKey, Key: w.Nodes.Prefix() + q.Name}}, func() (any, error) {
			return nil, w.drain(ctx, q.Name)
		}
	case relay.Forget: // it changes the store's voters
		return all(raftstore.DeleteKey, ""), func() (any, error) { return nil, w.forget(ctx, q.Name) }
	}

	return nil, func() (any, error) {
		return nil, fmt.Errorf("%w: %s does not know the method %.40q", raftstore.ErrVersion, w.name, q.Method)
	}
}

// authorizeClient returns nil if the store would let a client with those names in its certificate do ops.
func (w *wiring) authorizeClient(clusterID string, names []string, ops ...raftstore.Op) error {
	if w.parts.Store == nil {
		return fmt.Errorf("%w: %s does not know the permissions of its Parts.OwnStore", raftstore.ErrDenied, w.name)
	}
	if clusterID != w.Store.Stats().Cluster {
		return fmt.Errorf("%w: %s is not in the client's", raftstore.ErrCluster, w.name)
	}
	return w.parts.Store.Permissions.Check(names, raftstore.Txn{Then: ops})
}

// onlyForNodes keeps a client from getting round its permissions by asking as a node. A node has a replica, so it may
// read all.
func (w *wiring) onlyForNodes(handle peer.Handler) peer.Handler {
	if w.tls == nil || w.parts.Store != nil && w.parts.Store.Permissions == nil {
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
	return row.Value.Status.State != "" && !row.Value.Status.Worker
}
