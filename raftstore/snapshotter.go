package raftstore

import (
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/fsm"
	"github.com/clusterparts/clusterparts/raftstore/internal/transport"
)

// snapshotter maintains the data directory: it triggers snapshots, which truncate the log, and checks that the
// directory is still in place.
type snapshotter struct {
	node        *raftNode
	minLogBytes atomic.Int64 // Config.SnapshotBytes; tests change it
	taken       atomic.Uint64
	replacedAt  time.Time // of the last attempt to replace a corrupt snapshot
}

// dirCheckInterval is how often the directory is checked. Open files stay writable after their directory is deleted, so
// without the check a node would keep voting with nothing on disk.
const dirCheckInterval = 2 * time.Second

func newSnapshotter(n *raftNode) *snapshotter {
	s := &snapshotter{node: n}
	s.minLogBytes.Store(n.cfg.SnapshotBytes)
	return s
}

func (s *snapshotter) runSnapshotLoop() {
	n := s.node
	period := n.cfg.HeartbeatTimeout
	tick := time.NewTimer(n.life.cadence.UntilTick(period))
	defer tick.Stop()

	dirCheckedAt := time.Now()
	for {
		select {
		case now := <-tick.C:
			tick.Reset(n.life.cadence.UntilTick(period))
			if now.Sub(dirCheckedAt) >= dirCheckInterval {
				dirCheckedAt = now
				if err := n.dir.CheckInPlace(); err != nil {
					n.FailStorage(err)
					return
				}
			}
		case <-n.life.stopping:
			return
		}

		s.markLogStarted()
		s.snapshotIfDue()
	}
}

// snapshotIfDue takes a snapshot once the log has grown by SnapshotBytes and by half the size of the state. Half,
// because at startup replaying a key from the log takes several times as long as loading it from a snapshot.
func (s *snapshotter) snapshotIfDue() {
	n := s.node
	stats, servers := n.fsm.Stats(), n.raftServers()
	rank := slices.IndexFunc(servers, func(m raft.Server) bool { return m.ID == raft.ServerID(n.id) })

	threshold := fsm.SnapshotThreshold(max(s.minLogBytes.Load(), n.fsm.View().Bytes/2), rank, len(servers))
	if !s.isSnapshotDue(stats.LogBytes, threshold) {
		return
	}

	// A distant follower that keeps up still lacks a request or two, however small SnapshotBytes is.
	logBytes := s.minLogBytes.Load()
	if slices.ContainsFunc(n.OtherMembers(), s.isDistant) {
		logBytes = max(logBytes, 4*transport.MaxBatchBytes) // a quarter is kept
	}
	n.reloadRaft(func(c *raft.ReloadableConfig) { c.TrailingLogs = stats.TrailingLogs(logBytes) })

	start := time.Now()
	switch err := n.transport.TakeSnapshot(); {
	case err == nil:
		s.taken.Add(1)
		n.notices.Send(Notice{Kind: NoticeSnapshot, Took: time.Since(start)})
	case errors.Is(err, raft.ErrNothingNewToSnapshot), n.life.isStopping():
	default:
		n.fsm.SnapshotFailed(threshold - threshold/8) // retry soon, but not at once
		n.log.Warn("could not take a snapshot", "error", err)
		n.notices.Send(Notice{Kind: NoticeSnapshot, Took: time.Since(start), Err: err})
	}
}

func (s *snapshotter) isDistant(id datadir.NodeID) bool {
	return s.node.rpc.TrafficWith(id).RoundTrip() > 10*time.Millisecond
}

// isSnapshotDue applies the threshold, with two exceptions for followers that need this node's snapshot. A corrupt one
// is replaced, and while one is being sent the log after it is kept, within a bound.
func (s *snapshotter) isSnapshotDue(logBytes, threshold int64) bool {
	n := s.node
	if n.dir.Snapshots.NeedsReplacement() && time.Since(s.replacedAt) >= 10*n.cfg.HeartbeatTimeout {
		s.replacedAt = time.Now()
		n.log.Warn("replacing a corrupt snapshot", "error", n.dir.Snapshots.Err())
		return true
	}

	if n.transport.IsSendingSnapshot() {
		threshold *= 4
	}

	return logBytes >= threshold
}

// markLogStarted records in the identity file that the log has entries. From then on, an empty log means data loss.
func (s *snapshotter) markLogStarted() {
	if i := s.node.dir.Identity.Get(); i.LogStarted || i.Cluster.IsZero() || len(s.node.raftServers()) == 0 {
		return
	}
	err := s.node.dir.Identity.Update(func(i *datadir.Identity) { i.LogStarted, i.Proposal = true, nil })
	// The only voter outlasts a full disk, see spaceGuard. The next tick tries again.
	if err != nil && (!platform.IsDiskFull(err) || !s.node.leadsAsOnlyVoter()) {
		s.node.FailStorage(err)
	}
}
