// Package addonhost is what this project's own addons need of a node beyond its API.
package addonhost

import (
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/base/nodelink"
	"github.com/clusterparts/clusterparts/cluster/internal/base/snapshots"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podfiles"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/conditions"
)

// Host belongs to one node. It is safe for concurrent use.
type Host struct {
	Node

	Conditions *conditions.Set

	// Files and Volumes are set before the addons are opened. They are nil on a node that runs no pods.
	Files   *podfiles.Files
	Volumes volume.Access

	mu        sync.Mutex
	receiver  snapshots.Receiver
	apiServer *nodelink.AnswerFunc // a pointer, so that it can be compared
}

// SetSnapshotReceiver is for the addon of a registry.
func (h *Host) SetSnapshotReceiver(r snapshots.Receiver) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.receiver = r
}

// SnapshotReceiver returns nil on a node without a registry.
func (h *Host) SnapshotReceiver() snapshots.Receiver {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.receiver
}

// OfferAPIServer lets an API server respond to the addon of package nodeapi, which is opened before that server, until
// withdraw is called.
func (h *Host) OfferAPIServer(answer nodelink.AnswerFunc) (withdraw func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.apiServer = &answer

	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		if h.apiServer == &answer {
			h.apiServer = nil
		}
	}
}

// APIServer returns nil while the node has none.
func (h *Host) APIServer() nodelink.AnswerFunc {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.apiServer == nil {
		return nil
	}
	return *h.apiServer
}
