package raftstore

import (
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// SnapshotEvery makes a node take a snapshot after so many bytes of log.
func SnapshotEvery(s *Store, bytes int64) { s.snapshots.minLogBytes.Store(bytes) }

// SetHashCheckInterval sets the interval of the consistency check until the test ends.
func SetHashCheckInterval(t testing.TB, d time.Duration) {
	old := hashCheckInterval
	hashCheckInterval = d
	t.Cleanup(func() { hashCheckInterval = old })
}

// LimitEntryVersion limits the entry version that newly opened nodes support, until the test ends. The nodes follow a
// leader of any version, as the releases did that left such logs behind.
func LimitEntryVersion(t testing.TB, f func(name string) uint16) {
	old := maxEntryVersionOf
	maxEntryVersionOf, minLeaderEntryVersion = f, 0
	t.Cleanup(func() { maxEntryVersionOf, minLeaderEntryVersion = old, baselineEntryVersion })
}

// RejectOldLeaders undoes the tolerance of LimitEntryVersion. It affects nodes that have yet to meet a leader.
func RejectOldLeaders() { minLeaderEntryVersion = baselineEntryVersion }

// TxnWithoutYielding is Txn as an older node runs it, which waits for no Update.
func TxnWithoutYielding(ctx context.Context, s *Store, t Txn) { s.proposeTxn(ctx, mvcc.Ticket{}, &t) }

// EntryVersion is the version of the log entries that the cluster writes, as a node knows it.
func EntryVersion(s *Store) uint16 { return s.node.fsm.View().Version }

// Applied is the last log entry that a node has applied, and its term.
func Applied(s *Store) (index, term uint64) {
	v := s.node.fsm.View()
	return v.Applied, v.Term
}

// HasUnappliedCommands reports whether a node's log has commands that it has not applied.
func HasUnappliedCommands(s *Store) bool {
	return s.node.dir.HasCommandsAfter(s.node.fsm.View().Applied)
}

// LastTerm is the term of the newest entry in a node's log, committed or not.
func LastTerm(s *Store) string { return s.node.raft.Stats()["last_log_term"] }

// SendEmptyAppend sends an AppendEntries without entries in the leader's name, over from's connection. Raft sends one
// when its log grows between two reads of it. If prev, prevTerm and commit are 0, it is a heartbeat.
func SendEmptyAppend(leader, from, to *Store, term, prev, prevTerm, commit uint64) error {
	return from.node.transport.AppendEntries(raft.ServerID(to.node.id), raft.ServerAddress(to.node.id),
		&raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{
				ProtocolVersion: raft.ProtocolVersionMax,
				ID:              []byte(leader.node.id),
				Addr:            []byte(leader.node.id),
			},
			Term: term, PrevLogEntry: prev, PrevLogTerm: prevTerm, LeaderCommitIndex: commit,
		}, &raft.AppendEntriesResponse{})
}

// SendAppendAfter sends a request without entries that follows the given entry, and reports whether it was accepted.
func SendAppendAfter(leader, to *Store, index, term uint64) (bool, error) {
	self := []byte(leader.node.id)
	q := &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: self, Addr: self},
		Term:      leader.node.raft.CurrentTerm(), PrevLogEntry: index, PrevLogTerm: term,
	}

	var r raft.AppendEntriesResponse
	err := leader.node.transport.AppendEntries(raft.ServerID(to.node.id), raft.ServerAddress(to.node.id), q, &r)
	return r.Success, err
}

// SnapshotAndEmptyLog takes a snapshot and keeps no entry before its end.
func SnapshotAndEmptyLog(t testing.TB, s *Store) {
	t.Helper()
	rc := s.node.raft.ReloadableConfig()
	rc.TrailingLogs = 0
	if err := errors.Join(s.node.raft.ReloadConfig(rc), s.node.transport.TakeSnapshot()); err != nil {
		t.Fatal(err)
	}
}

// CountConfigurations returns the number of configuration entries in a node's log.
func CountConfigurations(s *Store) (n int) {
	var e raft.Log
	for i := s.node.logs.OldestIndex(); s.node.logs.GetLog(i, &e) == nil; i++ {
		if e.Type == raft.LogConfiguration {
			n++
		}
	}
	return n
}

// SetTransferring puts a leader into the first step of a transfer, in which it waits for its successor, or ends that.
func SetTransferring(s *Store, on bool) { s.writes.transferring.Store(on) }

// AppendBarrier makes a leader append an entry without effect.
func AppendBarrier(s *Store) { s.node.raft.Barrier(0) }

// SendSnapshot sends the leader's newest snapshot, as Raft would. edit may change the request and the data.
func SendSnapshot(
	leader, to *Store, edit func(*raft.InstallSnapshotRequest, io.Reader) io.Reader,
) (accepted bool, err error) {
	metas, err := leader.node.dir.Snapshots.List()
	if err != nil {
		return false, err
	}

	m, data, err := leader.node.dir.Snapshots.Open(metas[0].ID)
	if err != nil {
		return false, err
	}

	q := &raft.InstallSnapshotRequest{
		RPCHeader: raft.RPCHeader{
			ProtocolVersion: raft.ProtocolVersionMax,
			ID:              []byte(leader.node.id),
			Addr:            []byte(leader.node.id),
		},
		SnapshotVersion: m.Version, Term: leader.Stats().Term, LastLogIndex: m.Index, LastLogTerm: m.Term, Size: m.Size,
		Configuration: raft.EncodeConfiguration(m.Configuration), ConfigurationIndex: m.ConfigurationIndex,
	}

	var r raft.InstallSnapshotResponse
	err = leader.node.transport.InstallSnapshot(raft.ServerID(to.node.id), raft.ServerAddress(to.node.id), q, &r,
		edit(q, data))
	return r.Success, errors.Join(err, data.Close())
}

// TakeSnapshot takes a snapshot now.
func TakeSnapshot(s *Store) error { return s.node.transport.TakeSnapshot() }

// StallApply blocks a node's state machine until resume is called.
func StallApply(s *Store) (resume func()) {
	s.node.replica.recorder.turn <- struct{}{}
	return s.node.replica.recorder.endChange
}

func (s *Store) EffectiveConfig() Config { return s.node.cfg }

// HistoryLimit returns the limit that the state has recorded.
func (s *Store) HistoryLimit() int64 { return int64(s.node.fsm.View().Settings.History) }

// LogFileBytes returns the size of the log's files.
func LogFileBytes(s *Store) int64 { return s.node.dir.Log.Stats().SegmentBytes }

// ShedCallsOf makes the store shed each read and revocation with a deadline that h makes. Call it while h is idle.
func ShedCallsOf(h *Held) { h.lease.host = sheddingHost{h.lease.host} }

type sheddingHost struct{ host }

func (h sheddingHost) Get(ctx context.Context, key string, opts ...ReadOption) (KV, error) {
	if _, hasDeadline := ctx.Deadline(); hasDeadline {
		return KV{}, ErrOverloaded
	}
	return h.host.Get(ctx, key, opts...)
}

func (h sheddingHost) Revoke(ctx context.Context, id LeaseID) error {
	if _, hasDeadline := ctx.Deadline(); hasDeadline {
		return ErrOverloaded
	}
	return h.host.Revoke(ctx, id)
}
