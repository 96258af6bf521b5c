package cluster

import (
	"context"
	"net"
)

// DialAsGateway connects like PodNetwork.Network, but as the node's gateway. Package ingress uses DialAsGateway for its
// backends, and so can any proxy on a node that has that addon.
//
// If NodeStatus.Gateway is set, network policies treat the connection as one from that pod, on whichever node the
// destination runs. The error for a denied connection wraps a *netpolicy.DeniedError. A connection is
// closed about a second after the policies have come to deny it. Without NodeStatus.Gateway, the
// connection is the node's own, which always reaches the node's pods.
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
