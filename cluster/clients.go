package cluster

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/clientapi"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/raftstore"
)

// clientRequests returns the handlers for a remote.Client.
func (s *server) clientRequests() map[string]peer.ClientHandler {
	return clientapi.Handlers(clientapi.Config{
		Node:         s.name,
		Authorize:    s.authorizeClient,
		DialTimeout:  2 * s.cfg.Failover, // the pod's node gives up earlier, and knows why
		Logs:         s.streams.Logs,
		Exec:         s.streams.Exec,
		Session:      s.streams.ClientSession,
		DialPod:      s.streams.DialPod,
		Usage:        s.podUsage,
		Events:       s.events.Latest,
		WaitRevision: s.waitRevision,
		Drain:        s.drain,
		ForgetWith:   s.ForgetWith,
	})
}

// authorizeClient returns nil if the store would let a client with those names in its certificate do ops.
func (s *server) authorizeClient(clusterID string, names []string, ops ...raftstore.Op) error {
	if s.parts.Store == nil {
		return fmt.Errorf("%w: %s does not know the permissions of its Parts.OwnStore", raftstore.ErrDenied, s.name)
	}
	if clusterID != s.Store.Stats().Cluster {
		return fmt.Errorf("%w: %s is not in the client's", raftstore.ErrCluster, s.name)
	}
	return s.parts.Store.Permissions.Check(names, raftstore.Txn{Then: ops})
}

// onlyForNodes keeps a client from getting round its permissions by asking as a node. A node has a replica, so it may
// read all.
func (s *server) onlyForNodes(handle peer.Handler) peer.Handler {
	if s.tls == nil || s.parts.Store != nil && s.parts.Store.Permissions == nil {
		return handle
	}
	return func(from string, args json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
		if from != s.name && !s.isPeer(from) && !s.hasJoined(from) {
			return nil, fmt.Errorf("%q is no node", from)
		}
		return handle(from, args)
	}
}

// hasJoined is for a node whose OwnStore has another name.
func (s *server) hasJoined(node string) bool {
	if !s.Store.Stats().Synced {
		return false
	}

	row, _ := s.Nodes.Get(s.ctx, node, raftstore.Local()) // without a row it has not
	return row.Value.Status.State != "" && !row.Value.Status.Worker
}
