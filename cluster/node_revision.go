package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/podexec"
	"github.com/clusterparts/clusterparts/raftstore"
)

// revisionRequest is the request between nodes behind WaitNodeRevision. Its argument is a revision, which the node
// sends back once it has reached it.
const revisionRequest = "revision"

// WaitNodeRevision is [Node.WaitRevision] for a single node, which the server from asks directly. No other node holds
// the call up, and nil always means that the node has confirmed the revision. A pod's own node enforces the pod's
// policies, so use WaitNodeRevision after changing those. WaitNodeRevision is safe for concurrent use.
//
// Errors: raftstore.ErrNotFound if there is no such node; io.ErrUnexpectedEOF if the node is out of reach, or has not
// confirmed within Config.Failover; raftstore.ErrDenied if a worker asks another node; [ErrNoStore]; ctx's error.
func WaitNodeRevision(ctx context.Context, from *Node, node string, rev raftstore.Revision) error {
	if err := from.wiring.waitNodeRevision(ctx, node, rev); err != nil {
		return fmt.Errorf("cluster: waiting for node %s to reach revision %d: %w", node, rev, err)
	}
	return nil
}

func (w *wiring) waitNodeRevision(ctx context.Context, node string, rev raftstore.Revision) error {
	if w.KV == nil {
		return ErrNoStore
	}

	switch err := w.askForRevision(ctx, node, rev); {
	case err == nil, errors.Is(err, raftstore.ErrNotFound), errors.Is(err, raftstore.ErrDenied):
		return err
	case ctx.Err() != nil:
		return context.Cause(ctx)
	default:
		return podexec.Unreachable(ctx, err)
	}
}

func (w *wiring) askForRevision(ctx context.Context, node string, rev raftstore.Revision) error {
	ctx, cancel := context.WithTimeout(ctx, w.cfg.Failover)
	defer cancel()

	c, err := w.dialNode(ctx, node, revisionRequest, rev)
	if err != nil {
		return err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()

	return c.ReceiveLine(&rev)
}

func (w *wiring) acceptRevision(_ string, args json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
	var rev raftstore.Revision
	if err := json.Unmarshal(args, &rev); err != nil {
		return nil, err
	}

	return func(ctx context.Context, c *peer.Conn) error {
		ctx, cancel := context.WithTimeout(ctx, w.cfg.Failover)
		defer cancel()

		// Not waitLocally: the addon of a server waits for the gateways of its workers.
		if err := w.replica.WaitRevision(ctx, rev); err != nil {
			return err
		}
		if err := w.planes.WaitRevision(ctx, rev); err != nil {
			return err
		}

		return c.SendLine(rev)
	}, nil
}
