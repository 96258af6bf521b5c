package transport

import (
	"context"
	"io"
	"net"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// The times of a snapshot, in units of RPCTimeout.
const (
	snapshotStall    = 10 // without progress, until the other side is suspected
	snapshotPatience = 60 // without progress from a follower that answers calls, plus timeForBytes: it syncs and loads
	snapshotCatchUp  = 5  // without progress, until the log is no longer kept for the follower
)

// InstallSnapshot waits until the peer is reachable and then sends a snapshot, for as long as that makes progress. It
// cannot retry, because data can be read only once.
func (t *Transport) InstallSnapshot(
	id raft.ServerID,
	_ raft.ServerAddress,
	q *raft.InstallSnapshotRequest,
	r *raft.InstallSnapshotResponse,
	data io.Reader,
) error {
	peer := datadir.NodeID(id)
	err := t.retryWhileLeader(id, q.Term, func() error { return t.callPeer(peer, rpc.KindTerm, nil) })
	if err != nil {
		return err
	}
	if t.HasResigned(q.Term) {
		return errResigned
	}

	t.noteSnapshotProgress(peer)
	return t.trackRequest(peer, true, func() error { return t.streamSnapshot(id, q, r, &progressReader{Reader: data}) })
}

// streamSnapshot uses a transport of its own, because the shared one would set a fixed deadline.
func (t *Transport) streamSnapshot(
	id raft.ServerID, q *raft.InstallSnapshotRequest, r *raft.InstallSnapshotResponse, data *progressReader,
) error {
	conn, err := t.cfg.RPC.RaftStreamLayer().Dial(raft.ServerAddress(id), t.cfg.RPCTimeout)
	if err != nil {
		return err
	}

	ctx, finish := context.WithCancel(context.Background())
	defer finish()

	network := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: outboundStream(func() (net.Conn, error) { return conn, nil }), Logger: t.cfg.Logger,
	})

	t.cfg.Go(func() {
		t.awaitSnapshotStall(ctx, id, q, data)
		_ = conn.SetDeadline(time.Now())
	})

	return network.InstallSnapshot(id, raft.ServerAddress(id), q, r, data) // closes conn
}

// awaitSnapshotStall returns when ctx ends or the transfer should be given up.
func (t *Transport) awaitSnapshotStall(
	ctx context.Context, id raft.ServerID, q *raft.InstallSnapshotRequest, data *progressReader,
) {
	unit := t.cfg.RPCTimeout
	tick := time.NewTicker(unit)
	defer tick.Stop()

	for advancedAt := time.Now(); ; {
		select {
		case <-tick.C:
			t.noteSnapshotProgress(datadir.NodeID(id))
		case <-ctx.Done():
			return
		}

		switch idle := time.Since(advancedAt); {
		case !t.replicatesTo(id, q.Term):
			return
		case data.advanced.Swap(false):
			advancedAt = time.Now()
		case idle > snapshotPatience*unit+timeForBytes(q.Size, unit),
			idle > snapshotStall*unit && t.callPeer(datadir.NodeID(id), rpc.KindTerm, nil) != nil:
			return
		}
	}
}

func (t *Transport) noteSnapshotProgress(id datadir.NodeID) {
	t.progress.withPeer(id, func(p *followerProgress) { p.catchUpAt = time.Now() })
}

// trackCatchUp notes that a follower has accepted a request. isThrough means that the request reached the end of the
// log as it was then, so that no entries after a snapshot are left to send.
func (t *Transport) trackCatchUp(id datadir.NodeID, isThrough bool) {
	t.progress.withPeer(id, func(p *followerProgress) {
		if p.catchUpAt.IsZero() {
			return
		}

		p.catchUpAt = time.Now()
		if isThrough {
			p.catchUpAt = time.Time{}
		}
	})
}

// IsSendingSnapshot reports whether a follower is getting a snapshot, or the entries after it. Truncating the log
// meanwhile would make the follower need the next snapshot too.
func (t *Transport) IsSendingSnapshot() bool {
	t.progress.mu.Lock()
	defer t.progress.mu.Unlock()

	for _, p := range t.progress.peers {
		if time.Since(p.catchUpAt) < snapshotCatchUp*t.cfg.RPCTimeout {
			return true
		}
	}

	return false
}

// progressReader sets advanced with each read.
type progressReader struct {
	io.Reader
	advanced atomic.Bool
}

func (r *progressReader) Read(b []byte) (int, error) {
	r.advanced.Store(true)
	return r.Reader.Read(b)
}
