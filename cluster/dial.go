package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"net"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
)

// addonRequest is the request between nodes behind DialAddon. Its argument is the addon's name.
const addonRequest = "addon"

// DialAddon connects to the Attachment.Serve of an addon on a node, which may be this node. The connection goes through
// the nodes' port, with their TLS. ctx limits only the dialing; the connection ends when either node stops.
//
// A worker reaches only itself and, under the node name "", the Attachment.ServeWorker of its server. For other nodes a
// worker gets raftstore.ErrDenied.
//
// Errors: raftstore.ErrNotFound if there is no such node; [ErrNoStore]; the errors of connecting, also if the other
// node lacks the addon.
func (n *Node) DialAddon(ctx context.Context, node, addon string) (net.Conn, error) {
	return n.wiring.dialAddon(ctx, node, addon)
}

func (w *wiring) dialAddon(ctx context.Context, node, addon string) (net.Conn, error) {
	return w.role.reachAddon(ctx, node, addon)
}

func (w *wiring) dialAddonOnNode(ctx context.Context, node, addon string) (net.Conn, error) {
	c, err := w.dialNode(ctx, node, addonRequest, addon)
	if err != nil {
		return nil, err
	}
	return c, nil
}

// dialNode sends a request whose connection outlives ctx.
func (w *wiring) dialNode(ctx context.Context, node, request string, args any) (*peer.Conn, error) {
	v, err := w.awaitCaches(ctx)
	if err != nil {
		return nil, err
	}

	row, known := v.Nodes.Get(node)
	if !known {
		row, err = w.Nodes.Get(ctx, node)
		if err != nil {
			return nil, fmt.Errorf("cluster: finding node %s: %w", node, err)
		}
	}

	return w.peers.DialWithin(ctx, w.ctx, node, row.Value.Status.Addr, request, args)
}

func (w *wiring) acceptForAddon(from string, args json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
	var name string
	if err := json.Unmarshal(args, &name); err != nil {
		return nil, err
	}

	for _, a := range w.attachedAddons() {
		if a.name == name && a.Serve != nil {
			return func(ctx context.Context, c *peer.Conn) error {
				a.Serve(ctx, from, c)
				return nil
			}, nil
		}
	}

	return nil, fmt.Errorf("it has no addon %.40q that serves other nodes", name)
}

// DialAsGateway connects like PodNetwork.Network, but as the node's gateway. Package ingress uses DialAsGateway for its
// backends, and so can any proxy on a node that has that addon.
//
// If NodeStatus.Gateway is set, network policies treat the connection as one from that pod, on whichever node the
// destination runs. The error for a denied connection wraps a *netpolicy.DeniedError. An open connection carries no
// data while the policies deny it, and TCP is reset after 5 s of that. Without NodeStatus.Gateway, the connection is
// the node's own, which always reaches the node's pods.
//
// In the mode Namespaces, a node that has just been opened waits up to 2 s for the policies. Until the node has them,
// it reaches its own pods, and the other nodes decide for theirs. In the mode Loopback, it reaches all pods until then.
//
// DialAsGateway is safe for concurrent use.
func (n *Node) DialAsGateway(ctx context.Context, network, address string) (net.Conn, error) {
	return n.wiring.dialAsGateway(ctx, network, address)
}

func (w *wiring) dialAsGateway(ctx context.Context, network, address string) (net.Conn, error) {
	return w.network.DialAsGateway(ctx, network, address)
}
