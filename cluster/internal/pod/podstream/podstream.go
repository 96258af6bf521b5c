// Package podstream connects a caller on any node with a pod on any node, for the pod's log, a command in the pod, a
// session, or a connection to one of its ports.
//
// A [Client] finds the pod's node and sends the request there, even if that is the local node. A [Server] answers on
// the pod's node. Each request names the pod's placement, so it never reaches a later copy of the pod. Packages podlog
// and podexec have the formats of the streams.
package podstream

import (
	"context"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/snapshots"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Config is what a [Client] needs of its node. All fields are required.
type Config struct {
	// ReadPod and ReadNode read a row from the store, or from a worker's share.
	ReadPod  func(ctx context.Context, key string) (table.Row[workload.Pod], error)
	ReadNode func(ctx context.Context, name string) (table.Row[state.NodeInfo], error)
	// AwaitCaches waits until the node's caches are loaded.
	AwaitCaches func(context.Context) (*view.View, error)
	// UntilStopped returns a context that also ends when the node stops.
	UntilStopped func(context.Context) (context.Context, context.CancelFunc)
	// Peers carries logs, whose connections end with the caller's context.
	Peers *peer.Endpoint
	// Dial sends a request whose connection lasts until it is closed or the node stops. ctx limits only the dialing.
	Dial func(ctx context.Context, node, request string, args any) (*peer.Conn, error)
	// Patience is how long the node of a pod may be silent before the pod's log breaks off.
	Patience time.Duration
	// Registry returns the node's registry, or nil.
	Registry func() snapshots.Receiver
}

// Client is the caller's side of the streams. It is safe for concurrent use.
type Client struct {
	cfg       Config
	admission admission
}

// NewClient returns a Client.
func NewClient(cfg Config) *Client { return &Client{cfg: cfg} }

// dialInTurn sends a request to a pod's node, once the pod may have another call of that kind.
func (c *Client) dialInTurn(
	ctx context.Context, pod *workload.Pod, kind string, q quota, request string, args any,
) (conn *peer.Conn, _ error) {
	waiting, cancel := c.cfg.UntilStopped(ctx)
	defer cancel()

	release, err := c.admission.open(waiting, lineKey{pod.Status.Node, kind}, pod.Key(), q, func() (err error) {
		conn, err = c.cfg.Dial(ctx, pod.Status.Node, request, args)
		return err
	})
	if err != nil {
		return nil, err
	}

	conn.AfterClose(release)
	return conn, nil
}

func findContainer(p *workload.Pod, name string) (workload.Container, error) {
	c, found := p.FindContainer(name)
	if !found {
		return c, &clusterparts.FieldError{
			Object: "Pod " + p.Key(),
			Path:   "Container",
			Reason: fmt.Sprintf("is %.70q; the pod has no such container", name),
		}
	}

	return c, nil
}
