package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"net"

	"github.com/clusterparts/clusterparts/cluster/internal/peer"
)

// addonRequest is the request between nodes behind DialAddon. Its argument is the addon's name.
const addonRequest = "addon"

// DialAddon connects to the Attachment.Serve of an addon on a node, which may be this one. The connection goes through the nodes'
// port, with their TLS. ctx limits only the dialing; the connection ends when either node stops.
//
// Errors: raftstore.ErrNotFound if there is no such node; ErrNoStore; those of connecting, also if that node lacks the addon.
func (n *Node) DialAddon(ctx context.Context, node, addon string) (net.Conn, error) {
	return n.wiring.dialAddon(ctx, node, addon)
}

func (w *wiring) dialAddon(ctx context.Context, node, addon string) (net.Conn, error) {
	c, err := w.dialNode(ctx, node, addonRequest, addon)
	if err != nil {
		return nil, err
	}
	return c, nil
}

// dialNode sends a request whose connection outlives ctx.
func (w *wiring) dialNode(ctx context.Context, node, request string, args any) (*releasingConn, error) {
	v, err := w.awaitCaches(ctx)
	if err != nil {
		return nil, err
	}
	row, known := v.Nodes.Get(node)
	if !known {
		if row, err = w.Nodes.Get(ctx, node); err != nil {
			return nil, fmt.Errorf("cluster: finding node %s: %w", node, err)
		}
	}
	life, end := context.WithCancel(w.ctx)
	stop := context.AfterFunc(ctx, end)
	c, err := w.peers.Dial(life, node, row.Value.Status.Addr, request, args)
	if !stop() {
		err = fmt.Errorf("cluster: connecting to %s: %w", node, context.Cause(ctx))
	}
	if err != nil {
		end()
		return nil, err
	}
	return &releasingConn{c, end}, nil
}

type releasingConn struct {
	*peer.Conn
	release func()
}

func (c releasingConn) Close() error {
	defer c.release()
	return c.Conn.Close()
}

func (w *wiring) acceptForAddon(from string, args json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
	var name string
	if err := json.Unmarshal(args, &name); err != nil {
		return nil, err
	}
	for _, a := range w.attachedAddons() {
		if a.name == name && a.Serve != nil {
			return func(ctx context.Context, c *peer.Conn) error { a.Serve(ctx, from, c); return nil }, nil
		}
	}
	return nil, fmt.Errorf("it has no addon %.40q that serves other nodes", name)
}
