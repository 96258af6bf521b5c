package rpc

import (
	"bufio"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

const (
	// probeBytes is more than a jumbo frame, so that a path that drops full packets fails the probe.
	probeBytes = 9 << 10
	maxTwins   = datadir.MaxVoters
)

// ProbeLink dials a node as Raft would, makes one large call, and closes the connection. ctx must have a deadline.
func (e *Endpoint) ProbeLink(ctx context.Context, to datadir.NodeID) error {
	// The end of a connection for Raft would make the peer suspect that its leader has exited.
	c, err := e.dialNode(ctx, purposeCall, to)
	if err != nil {
		return err
	}
	defer c.closeAbruptly()

	end, _ := ctx.Deadline()
	_ = c.SetDeadline(end)
	if _, err := c.Write(encodeFrame(KindPadding, 1, make([]byte, probeBytes))); err != nil {
		return fmt.Errorf("sending the probe: %w", err)
	}

	_, _, reply, err := readFrame(bufio.NewReader(c))
	switch {
	case err != nil:
		return fmt.Errorf("reading the reply to the probe: %w", err)
	case len(reply) == 0:
		return codec.ErrMalformed
	case Status(reply[0]) == Denied:
		return refusalf(helloDenied, "%s does not let this node vote or lead", to.Name())
	}

	return nil
}

// recordTwin remembers a caller whose cluster has this cluster's name, and another ID.
func (e *Endpoint) recordTwin(peer, me hello) {
	if peer.clusterName != me.clusterName || peer.cluster.IsZero() || me.cluster.IsZero() {
		return
	}

	e.mu.Lock()
	defer e.mu.Unlock()
	if _, known := e.twins[peer.id]; known || len(e.twins) < maxTwins {
		e.twins[peer.id] = time.Now()
	}
}

// RecentTwins returns some nodes that have called lately from a cluster with this cluster's name and another ID.
func (e *Endpoint) RecentTwins() []datadir.NodeID {
	e.mu.Lock()
	defer e.mu.Unlock()

	maps.DeleteFunc(e.twins, func(_ datadir.NodeID, at time.Time) bool { return time.Since(at) > 10*e.cfg.Timeout })
	return slices.Collect(maps.Keys(e.twins))
}
