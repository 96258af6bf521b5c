package transport

import (
	"context"
	"errors"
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

var errSnapshotOutdated = errors.New("the log no longer has the entries after the snapshot")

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

	// Raft has opened the snapshot before the wait. After an error it opens the newest.
	if first, _ := t.cfg.Log.FirstIndex(); first > q.LastLogIndex+1 {
		return errSnapshotOutdated
	}

	t.noteCatchUp(peer, q.LastLogIndex)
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
			t.noteCatchUp(datadir.NodeID(id), q.LastLogIndex)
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

// noteCatchUp records that a follower which is behind has the log up to index, or is getting a snapshot of that.
func (t *Transport) noteCatchUp(id datadir.NodeID, index uint64) {
	t.progress.withPeer(id, func(p *followerProgress) {
		p.catchUpIndex, p.catchUpUntil = index, time.Now().Add(snapshotCatchUp*t.cfg.RPCTimeout)
	})
}

// extendCatchUp gives a follower that is catching up the time for a request, which can be long on a narrow link.
func (t *Transport) extendCatchUp(id datadir.NodeID, q *raft.AppendEntriesRequest) {
	extra := timeForBytes(requestBytes(q), t.cfg.RPCTimeout)
	if extra == 0 {
		return
	}

	t.progress.withPeer(id, func(p *followerProgress) {
		if now := time.Now(); now.Before(p.catchUpUntil) {
			p.catchUpUntil = now.Add(snapshotCatchUp*t.cfg.RPCTimeout + extra)
		}
	})
}

// trackCatchUp notes that a follower has accepted q, which was made when the log ended at logEnd.
func (t *Transport) trackCatchUp(id datadir.NodeID, q *raft.AppendEntriesRequest, logEnd uint64) {
	if index := lastMatchedIndex(q); index < logEnd {
		t.noteCatchUp(id, index)
	} else {
		t.progress.withPeer(id, func(p *followerProgress) { p.catchUpIndex = index })
	}
}

// CatchUpIndexes returns the first entry that each follower needs which is behind and makes progress. Without that
// entry the follower would need another snapshot, and its work so far would be lost.
func (t *Transport) CatchUpIndexes() (indexes []uint64) {
	t.progress.mu.Lock()
	defer t.progress.mu.Unlock()

	for _, p := range t.progress.peers {
		if time.Now().Before(p.catchUpUntil) {
			indexes = append(indexes, p.catchUpIndex) // the next request names its term
		}
	}

	return indexes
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
