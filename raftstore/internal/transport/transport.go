// Package transport is the Raft transport of a store. It works around defects of hashicorp/raft, and saves it work.
// DESIGN.md in this directory lists each change with its test. Go through that list when you upgrade raft.
package transport

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/cadence"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/fsm"
	"github.com/clusterparts/clusterparts/raftstore/internal/logstore"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// Node is the state of the local node that the transport reads, and where it reports.
type Node interface {
	// IsLeaderInTerm asks Raft whether this node leads in that term right now.
	IsLeaderInTerm(term uint64) bool
	// ReadyTerm returns the term, and whether this node leads and has applied its first entry in it.
	ReadyTerm() (term uint64, ok bool)
	// OtherMembers returns the cluster's members except this node.
	OtherMembers() []datadir.NodeID
	// Voters returns the members that vote.
	Voters() []datadir.NodeID
	// LastEntry returns the end of the log.
	LastEntry() (term, index uint64)
	// PrepareSuccession is called before Raft learns that the leader transfers leadership to this node.
	PrepareSuccession()
	// ReportRollback is called once for a follower whose log ends at last, although it had stored the entry at durable.
	ReportRollback(id datadir.NodeID, durable, last uint64)
}

// Config configures a Transport. All fields are required.
type Config struct {
	Self   datadir.NodeID
	Node   Node
	RPC    *rpc.Endpoint
	Log    *logstore.Store
	FSM    *fsm.FSM
	Logger hclog.Logger

	HeartbeatTimeout time.Duration
	RPCTimeout       time.Duration
	Cadence          cadence.Grid

	Go   func(func()) bool // starts a goroutine that the node waits for, unless it is stopping
	Stop <-chan struct{}   // closed when the node begins to stop
}

// Transport is raft.NetworkTransport with the changes that DESIGN.md lists.
type Transport struct {
	*raft.NetworkTransport // receives; conns sends

	cfg  Config
	raft atomic.Pointer[raft.Raft] // nil until Attach

	heartbeatMu sync.RWMutex // held for reading while a heartbeat is handled

	conns            connPools
	progress         progressTracker
	followerAdvanced chan struct{} // wakes RunCommitPush

	resignedTerm atomic.Uint64             // the last term in which this node resigned
	resignedAt   atomic.Pointer[time.Time] // the last call of Resign
	lastTransfer atomic.Value              // a transfer
	snapshotTurn chan struct{}             // full while a snapshot is taken or installed

	inbound     chan raft.RPC // from RunInbound to Raft
	snapshotEnd *raft.Log     // what Raft must yet take for its last entry; used only by RunInbound

	longestAppend atomic.Int64 // see TakeLongestAppend
}

// New returns a transport over the connections of cfg.RPC.
func New(cfg Config) *Transport {
	// A leader that waits for room in a pipeline blocks for ever, and Shutdown with it, if the goroutine that reads the
	// responses has ended. Entries are large, so a second request in flight would gain nothing measurable.
	network := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream:          cfg.RPC.RaftStreamLayer(),
		Logger:          cfg.Logger,
		MaxRPCsInFlight: 1, // disables pipelines
	})

	t := &Transport{
		NetworkTransport: network, cfg: cfg,
		followerAdvanced: make(chan struct{}, 1), snapshotTurn: make(chan struct{}, 1), inbound: make(chan raft.RPC),
	}
	t.conns = connPools{dial: t.dialSized, timeout: cfg.RPCTimeout, logger: cfg.Logger}
	return t
}

// ReleaseDeparted drops the connections, goroutines and records of all peers but these. Call it periodically: Raft
// sends to a peer for a while after its removal.
func (t *Transport) ReleaseDeparted(members []datadir.NodeID) {
	t.conns.releaseExcept(members)
	t.progress.dropExcept(members)
}

// Attach is called once r has started. Until then heartbeats are ignored.
func (t *Transport) Attach(r *raft.Raft) { t.raft.Store(r) }

// AppendEntries sends entries, a commit index or a heartbeat.
func (t *Transport) AppendEntries(
	id raft.ServerID, _ raft.ServerAddress, q *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse,
) error {
	own := len(q.Entries)
	logEnd := t.extendBatch(datadir.NodeID(id), q)

	if err := t.holdBackDemotion(datadir.NodeID(id), q); err != nil {
		return err
	}

	heartbeat := q.PrevLogEntry == 0 && len(q.Entries) == 0 && q.LeaderCommitIndex == 0
	if heartbeat {
		return t.sendHeartbeat(datadir.NodeID(id), q, r)
	}

	t.extendCatchUp(datadir.NodeID(id), q)

	// Raft's commit index can lie beyond the request's entries, and the follower applies it to its whole log, where the
	// paper stops at the last new entry. A deposed leader would commit entries that only it has, and acknowledge them.
	q.LeaderCommitIndex = min(q.LeaderCommitIndex, lastMatchedIndex(q))
	err := t.retryWhileLeader(id, q.Term, func() error {
		if len(q.Entries) == 0 {
			return t.sendCommitNotice(datadir.NodeID(id), q, r)
		}
		return t.sendBatch(datadir.NodeID(id), q, r, own)
	})

	if err == nil && len(q.Entries) > 0 {
		err = t.cfg.Log.WaitDurable(lastMatchedIndex(q)) // Raft already counts this node's copy
	}
	if err == nil && r.Success {
		t.recordAppended(id, q)
		t.trackCatchUp(datadir.NodeID(id), q, logEnd)
	}

	return err
}

// sendAppend makes one attempt to send q.
func (t *Transport) sendAppend(
	id datadir.NodeID, q *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse, heartbeat bool,
) error {
	if t.resignIfDiskHangs(q.Term) {
		return errResigned
	}

	durable := t.progress.durableIndex(id, q.Term) // read first, so that it is older than the response
	err := t.trackRequest(id, len(q.Entries) > 0, func() error {
		return t.sendAndCount(id, q, r, heartbeat)
	})

	// A later leader may have truncated the follower's log, and the reply to a heartbeat need not have the log's
	// length.
	if err == nil && !heartbeat && r.Term == q.Term && r.LastLog < durable {
		return t.refuseRolledBack(id, durable, r.LastLog)
	}

	return err
}

// sendAndCount takes only a heartbeat's time for a round trip, because the others wait for the follower's disk.
func (t *Transport) sendAndCount(
	id datadir.NodeID, q *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse, heartbeat bool,
) error {
	start := time.Now()
	err := t.conns.forRequests(raft.ServerID(id)).AppendEntries(raft.ServerID(id), raft.ServerAddress(id), q, r)
	if err != nil {
		t.cfg.RPC.TrafficWith(id).Failures.Add(1)
	} else if heartbeat {
		t.cfg.RPC.TrafficWith(id).RecordRoundTrip(time.Since(start))
	}
	return err
}

// callPeer makes a call and waits for its outcome.
func (t *Transport) callPeer(id datadir.NodeID, kind byte, body []byte) error {
	replied := make(chan error, 1)
	t.cfg.RPC.ClientFor(id).Call(kind, body, func(_ []byte, err error) { replied <- err })
	select {
	case err := <-replied:
		return err
	case <-t.cfg.Stop:
		return raft.ErrTransportShutdown
	}
}

// retryWhileLeader calls f until it succeeds, this node no longer leads in term, or the peer is removed. Raft would
// back off for up to 10 s, and a peer that has returned would wait that long.
func (t *Transport) retryWhileLeader(id raft.ServerID, term uint64, f func() error) error {
	err := f()
	if err == nil {
		return err
	}

	pause := time.NewTicker(max(t.cfg.HeartbeatTimeout/20, 5*time.Millisecond))
	defer pause.Stop()

	for err != nil && t.replicatesTo(id, term) {
		select {
		case <-pause.C:
			err = f()
		case <-t.cfg.Stop:
			return raft.ErrTransportShutdown
		}
	}

	return err
}

func (t *Transport) replicatesTo(id raft.ServerID, term uint64) bool {
	return t.cfg.Node.IsLeaderInTerm(term) && slices.Contains(t.cfg.Node.OtherMembers(), datadir.NodeID(id))
}
