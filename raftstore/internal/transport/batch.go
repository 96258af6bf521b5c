package transport

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// A follower gets one request for each round trip, so the size of a request limits the rate of writes that it keeps up
// with. Raft's limit counts entries. It has to stay low, because Raft reads that many entries whatever their size, and
// queues 128 such batches for the state machine. So the transport adds further entries itself, by their bytes. Raft
// takes the follower's progress from the request as it is after the call.

const (
	// MaxBatchBytes is the size beyond which no entry is added to a request.
	MaxBatchBytes = 1 << 20
	// firstBatchBytes applies until a follower has shown what its link carries.
	firstBatchBytes = bytesPerTimeout
	// entryOverhead is about what an entry takes apart from its data, on the wire and in memory.
	entryOverhead = 96
)

func requestBytes(q *raft.AppendEntriesRequest) (size int64) {
	for _, e := range q.Entries {
		size += entryBytes(e)
	}
	return size
}

func entryBytes(e *raft.Log) int64 { return int64(len(e.Data)+len(e.Extensions)) + entryOverhead }

// extendBatch adds the next entries of the log to q, until q has reached the follower's limit. It returns the
// last index of the log, or 0 for a request without entries.
func (t *Transport) extendBatch(to datadir.NodeID, q *raft.AppendEntriesRequest) (last uint64) {
	r := t.raft.Load()
	if r == nil || len(q.Entries) == 0 {
		return 0
	}

	next, last := lastMatchedIndex(q)+1, r.LastIndex()
	if next > last {
		return last
	}

	own, limit := len(q.Entries), t.progress.batchLimit(to, q)
	for size := requestBytes(q); size < limit && next <= last; next++ {
		e := new(raft.Log)
		if t.cfg.Log.GetLog(next, e) != nil {
			break // a snapshot has replaced the entry, as Raft finds with its next request
		}

		q.Entries = append(q.Entries, e)
		size += entryBytes(e)
	}

	// Only a leader's log never changes. A deposed one may have read its successor's entries.
	if !t.cfg.Node.IsLeaderInTerm(q.Term) {
		q.Entries = q.Entries[:own]
	}

	return last
}

// sendBatch makes one attempt to send q, of whose entries Raft has chosen the first own. It adapts the follower's limit
// so that a request takes about half of its timeout. A fixed limit would time out for ever on a narrow link.
func (t *Transport) sendBatch(
	to datadir.NodeID, q *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse, own int,
) error {
	began := time.Now()
	err := t.sendAppend(to, q, r, false)
	took := max(time.Since(began), time.Microsecond)

	isExtended := len(q.Entries) > own
	if err != nil && isExtended {
		t.progress.withPeer(to, func(p *followerProgress) { p.batchBytes = 0 })
		clear(q.Entries[own:]) // the retries may go on for long
		q.Entries = q.Entries[:own]
		q.LeaderCommitIndex = min(q.LeaderCommitIndex, lastMatchedIndex(q))
	}
	if err != nil || !r.Success {
		return err
	}

	// The time includes the round trip and the sync, so the estimate is too low for a small request. Such a request
	// therefore never lowers the limit.
	roundTrip := min(t.cfg.RPC.TrafficWith(to).RoundTrip(), t.cfg.RPCTimeout/2)
	target := (t.cfg.RPCTimeout + LossRoundTrips*roundTrip) / 2
	estimate := int64(min(float64(requestBytes(q))*float64(target)/float64(took), MaxBatchBytes))
	t.progress.withPeer(to, func(p *followerProgress) {
		if took <= target {
			p.batchBytes = max(p.batchBytes, estimate)
		} else if isExtended {
			p.batchBytes = min(p.batchBytes, estimate)
		}
	})

	return nil
}

// batchLimit returns the size up to which q is extended. It is 0 while Raft searches for the end of the follower's
// log, since the follower may reject many requests in a row.
func (a *progressTracker) batchLimit(id datadir.NodeID, q *raft.AppendEntriesRequest) int64 {
	a.mu.Lock()
	defer a.mu.Unlock()

	p := a.progressLocked(id, q.Term)
	if p == nil || p.matchIndex < q.PrevLogEntry {
		return 0
	}
	return p.batchBytes
}
