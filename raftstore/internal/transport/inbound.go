package transport

import (
	"errors"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/logstore"
)

var errSnapshotStalled = errors.New("transport: the leader has stopped sending its snapshot")

// Consumer returns the requests that RunInbound passes on.
func (t *Transport) Consumer() <-chan raft.RPC { return t.inbound }

// RunInbound passes the peers' requests, except heartbeats, to Raft in order. Call it after Attach; it returns when the
// node stops. It makes up for four defects of a follower in raft 1.7 and 1.8:
//
//   - It rejects a request that begins before its own log does, and is then sent a snapshot.
//   - It installs a snapshot that it already has, and drops the entries after it, which it may have acknowledged.
//   - It empties its log for a snapshot but remembers the old last entry. Unless that lies before the snapshot's end,
//     no request matches again, and the snapshot is sent for ever.
//   - It waits without limit for the rest of a snapshot, and meanwhile neither votes nor follows another leader.
func (t *Transport) RunInbound() {
	for {
		select {
		case call := <-t.NetworkTransport.Consumer():
			switch q := call.Command.(type) {
			case *raft.InstallSnapshotRequest:
				t.receiveSnapshot(call, q)
				continue
			case *raft.AppendEntriesRequest:
				t.progress.recordLeaderCommit(datadir.NodeID(q.ID), q.LeaderCommitIndex)
				t.correctLastEntry(q.RPCHeader, q.Term)
				t.skipCompacted(q)
				t.commitBeforeSync(q)
				t.longestAppend.Store(max(t.longestAppend.Load(), int64(len(q.Entries))))
			case *raft.RequestPreVoteRequest:
				if t.outranksRival(q) {
					call.Respond(&raft.RequestPreVoteResponse{RPCHeader: q.RPCHeader, Term: q.Term}, nil)
					continue
				}
				t.admitCandidate(&q.RPCHeader, q.LastLogTerm, q.LastLogIndex)
			case *raft.RequestVoteRequest:
				t.admitCandidate(&q.RPCHeader, q.LastLogTerm, q.LastLogIndex)
			case *raft.TimeoutNowRequest:
				t.receiveTimeoutNow(call)
				continue
			}

			t.passToRaft(call)
		case <-t.cfg.Stop:
			return
		}
	}
}

// TakeLongestAppend returns the most entries that a leader has sent in one request since the last call. A request that
// arrives during the call may count for the next call too.
func (t *Transport) TakeLongestAppend() int { return int(t.longestAppend.Swap(0)) }

func (t *Transport) passToRaft(call raft.RPC) {
	select {
	case t.inbound <- call:
	case <-t.cfg.Stop:
	}
}

// askRaft passes a request to Raft and waits for the response.
func (t *Transport) askRaft(command any, data io.Reader) raft.RPCResponse {
	response := make(chan raft.RPCResponse, 1)
	t.passToRaft(raft.RPC{Command: command, Reader: data, RespChan: response})
	select {
	case r := <-response:
		return r
	case <-t.cfg.Stop:
		return raft.RPCResponse{Error: raft.ErrTransportShutdown}
	}
}

// Campaign makes this node start an election. A TimeoutNow over the network would leave a connection to the node
// itself, with half a megabyte of buffers.
func (t *Transport) Campaign() {
	t.askRaft(&raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}, nil)
}

// appendLocally passes q to Raft and reports whether it was accepted.
func (t *Transport) appendLocally(q *raft.AppendEntriesRequest) bool {
	r, ok := t.askRaft(q, nil).Response.(*raft.AppendEntriesResponse)
	return ok && r.Success
}

// skipCompacted removes the part of q that this node has only in a snapshot. That part is committed, so it matches the
// log of every leader that Raft listens to.
func (t *Transport) skipCompacted(q *raft.AppendEntriesRequest) {
	compacted := t.raft.Load().AppliedIndex()
	if first := t.cfg.Log.OldestIndex(); first > 0 {
		compacted = min(compacted, first-1)
	}
	if q.PrevLogEntry <= compacted {
		q.Entries = q.Entries[min(compacted-q.PrevLogEntry, uint64(len(q.Entries))):]
		q.PrevLogEntry, q.PrevLogTerm = 0, 0
	}
}

// commitBeforeSync tells Raft the commit index of q ahead of q's entries. Raft would sync those first, so under steady
// writes this node's callers would learn each outcome one sync late. The notice is q without its entries, which the
// leader could have sent too. It costs Raft about ten allocations, so a fast disk goes without.
func (t *Transport) commitBeforeSync(q *raft.AppendEntriesRequest) {
	committed := min(q.LeaderCommitIndex, q.PrevLogEntry) // only so far does a match vouch for the log
	if len(q.Entries) == 0 || committed <= t.raft.Load().CommitIndex() || t.cfg.Log.SyncTime() < logstore.SlowSync {
		return
	}

	notice := *q
	notice.Entries, notice.LeaderCommitIndex = nil, committed
	t.appendLocally(&notice)
}

// receiveSnapshot reads a snapshot through a pipe, so that Raft can be released from a connection that has gone silent.
func (t *Transport) receiveSnapshot(call raft.RPC, q *raft.InstallSnapshotRequest) {
	out, in := io.Pipe()
	response := make(chan raft.RPCResponse, 1)
	if !t.cfg.Go(func() {
		_, err := io.Copy(in, call.Reader)
		_ = in.CloseWithError(err)
		_, _ = io.Copy(io.Discard, call.Reader) // the leader reads the response only after it has sent everything
		call.RespChan <- <-response
	}) {
		return
	}

	response <- t.installUnlessPresent(q, stallReader{out, in, snapshotStall * t.cfg.RPCTimeout})
	_ = out.Close()
}

// installUnlessPresent installs a snapshot unless this node has its last entry. It waits for TakeSnapshot first, whose
// truncation could hide that entry from the probe.
func (t *Transport) installUnlessPresent(q *raft.InstallSnapshotRequest, data io.Reader) raft.RPCResponse {
	select {
	case t.snapshotTurn <- struct{}{}:
		defer func() { <-t.snapshotTurn }()
	case <-t.cfg.Stop:
		return raft.RPCResponse{Error: raft.ErrTransportShutdown}
	}

	t.correctLastEntry(q.RPCHeader, q.Term)
	probe := &raft.AppendEntriesRequest{
		RPCHeader:         q.RPCHeader,
		Term:              q.Term,
		PrevLogEntry:      q.LastLogIndex,
		PrevLogTerm:       q.LastLogTerm,
		LeaderCommitIndex: q.LastLogIndex,
	}

	t.skipCompacted(probe)
	if t.appendLocally(probe) {
		return raft.RPCResponse{Response: &raft.InstallSnapshotResponse{Term: q.Term, Success: true}}
	}

	overlaps := t.raft.Load().LastIndex() >= q.LastLogIndex
	response := t.askRaft(q, data)
	if r, ok := response.Response.(*raft.InstallSnapshotResponse); ok && r.Success && overlaps {
		t.snapshotEnd = &raft.Log{Index: q.LastLogIndex, Term: q.LastLogTerm, Type: raft.LogNoop}
		t.correctLastEntry(q.RPCHeader, q.Term)
	}

	return response
}

// correctLastEntry makes Raft take the end of the installed snapshot for its last entry. Only an append does that, so
// it is given one that the log does not store. If the leader's term is over, the next leader's request brings another
// attempt.
func (t *Transport) correctLastEntry(leader raft.RPCHeader, term uint64) {
	if t.snapshotEnd == nil {
		return
	}
	t.cfg.Log.SetPlaceholder(t.snapshotEnd.Index)
	if t.appendLocally(&raft.AppendEntriesRequest{RPCHeader: leader, Term: term, Entries: []*raft.Log{t.snapshotEnd}}) {
		t.snapshotEnd = nil
		t.cfg.Log.SetPlaceholder(0)
	}
}

// stallReader reads from a pipe, and breaks it if nothing arrives within limit.
type stallReader struct {
	out   *io.PipeReader
	in    *io.PipeWriter
	limit time.Duration
}

func (r stallReader) Read(b []byte) (int, error) {
	timer := time.AfterFunc(r.limit, func() { _ = r.in.CloseWithError(errSnapshotStalled) })
	defer timer.Stop()
	return r.out.Read(b)
}
