package raftstore

import (
	"errors"
	"math"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/fsm"
	"github.com/clusterparts/clusterparts/raftstore/internal/transport"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// snapshotter maintains the data directory: it triggers snapshots, which truncate the log, and checks that the
// directory is still in place. Its tick also drives the measurements for Stats, which so wake no idle node.
type snapshotter struct {
	node        *raftNode
	minLogBytes atomic.Int64 // Config.SnapshotBytes; tests change it
	taken       atomic.Uint64
	failed      atomic.Uint64
	expiry      *expiryMonitor
	fs          wal.FS                        // as configured
	usage       atomic.Pointer[datadir.Usage] // never nil; Stats must not wait for the disk

	// Used only by runSnapshotLoop.
	replacedAt    time.Time // of the last attempt to replace a corrupt snapshot
	measuredAt    time.Time
	warnedAt      time.Time // of a failed snapshot
	failedAtBytes int64     // LogBytes at the last attempt, if that failed
	obsoleteBelow uint64    // the entries before this index are in a snapshot; 0 once they are deleted
}

// dirCheckInterval is how often the directory is checked. Open files stay writable after their directory is deleted, so
// without the check a node would keep voting with nothing on disk.
const dirCheckInterval = 2 * time.Second

// usageInterval is how often the directory and the free space are measured.
const usageInterval = 10 * time.Second

func newSnapshotter(n *raftNode) *snapshotter {
	s := &snapshotter{node: n, expiry: newExpiryMonitor(n), fs: n.cfg.FS}
	s.usage.Store(&datadir.Usage{})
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

		s.expiry.checkIfDue()
		s.markLogStarted()
		s.compactLog()
		if time.Since(s.measuredAt) >= usageInterval {
			s.measureUsage()
		}
	}
}

// measureUsage keeps the last result after an error. The probes report a failing disk.
func (s *snapshotter) measureUsage() {
	s.measuredAt = time.Now()
	if usage, err := s.node.dir.MeasureUsage(s.fs); err == nil {
		s.usage.Store(&usage)
	}
}

// compactLog takes a snapshot once the log has grown by SnapshotBytes and by half the size of the state. Half, because
// at startup replaying a key from the log takes several times as long as loading it from a snapshot. It then deletes
// the log behind the followers that are catching up, as they advance.
//
// Such a follower needs only its lag on disk, and not all that is written until it has caught up. With writes at 80 %
// of its link the latter is four times the state. The lag peaks at one threshold and 80 % of the state, when the
// snapshot has arrived, and that is less than three thresholds.
func (s *snapshotter) compactLog() {
	n := s.node
	stats, servers := n.fsm.Stats(), n.raftServers()
	rank := slices.IndexFunc(servers, func(m raft.Server) bool { return m.ID == raft.ServerID(n.id) })

	threshold := fsm.SnapshotThreshold(max(s.minLogBytes.Load(), n.fsm.View().Bytes/2), rank, len(servers))
	if s.isSnapshotDue(stats.LogBytes, threshold) {
		s.takeSnapshot(stats)
	}
	if s.obsoleteBelow == 0 {
		return
	}

	// The log stops the node if it fails.
	first := min(s.obsoleteBelow, s.firstNeededEntry(threshold))
	if err := n.logs.DeleteRange(0, max(first, 1)-1); err == nil && first == s.obsoleteBelow {
		s.obsoleteBelow = 0
	}
}

// catchUpThresholds bounds the log that is kept for followers, apart from the unused ends of its files.
const catchUpThresholds = 4

// firstNeededEntry returns the index from which the log is kept for followers, or the highest number.
func (s *snapshotter) firstNeededEntry(threshold int64) uint64 {
	n, first := s.node, uint64(math.MaxUint64)
	for _, index := range n.transport.CatchUpIndexes() {
		if index+1 >= n.dir.Log.First() { // or else it is too late for that follower
			first = min(first, index)
		}
	}

	if n.dir.Log.Stats().SegmentBytes > catchUpThresholds*threshold+2*n.cfg.segmentBytes() {
		return math.MaxUint64
	}
	return first
}

func (s *snapshotter) lastSnapshotIndex() uint64 {
	index, _ := strconv.ParseUint(s.node.raft.Stats()["last_snapshot_index"], 10, 64)
	return index
}

func (s *snapshotter) takeSnapshot(stats fsm.Stats) {
	n := s.node

	// A distant follower that keeps up still lacks a request or two, however small SnapshotBytes is.
	logBytes := s.minLogBytes.Load()
	if slices.ContainsFunc(n.OtherMembers(), s.isDistant) {
		logBytes = max(logBytes, 4*transport.MaxBatchBytes) // a quarter is kept
	}

	// Raft must delete nothing, since a follower may begin to catch up while the snapshot is written.
	n.reloadRaft(func(c *raft.ReloadableConfig) { c.TrailingLogs = math.MaxUint64 })

	start := time.Now()
	switch err := n.transport.TakeSnapshot(); {
	case err == nil:
		last := n.raft.LastIndex()
		s.obsoleteBelow = min(s.lastSnapshotIndex(), last-min(last, stats.TrailingLogs(logBytes))+1)
		s.failedAtBytes = 0
		s.taken.Add(1)
		n.notices.Send(Notice{Kind: NoticeSnapshot, Took: time.Since(start)})
	case errors.Is(err, raft.ErrNothingNewToSnapshot), n.life.isStopping():
	default:
		s.failedAtBytes = stats.LogBytes
		failures := s.failed.Add(1)
		if time.Since(s.warnedAt) >= time.Minute {
			s.warnedAt = time.Now()
			n.log.Warn("could not take a snapshot", "error", err, "failures", failures)
		}
		n.notices.Send(Notice{Kind: NoticeSnapshot, Took: time.Since(start), Err: err})
	}
}

func (s *snapshotter) isDistant(id datadir.NodeID) bool {
	return s.node.rpc.TrafficWith(id).RoundTrip() > 10*time.Millisecond
}

// isSnapshotDue applies the threshold, with two exceptions for followers that need this node's snapshot. A corrupt one
// is replaced. Otherwise the next waits until they have passed it, because it would free nothing.
func (s *snapshotter) isSnapshotDue(logBytes, threshold int64) bool {
	n := s.node
	if n.dir.Snapshots.NeedsReplacement() && time.Since(s.replacedAt) >= 10*n.cfg.HeartbeatTimeout {
		s.replacedAt = time.Now()
		n.log.Warn("replacing a corrupt snapshot", "error", n.dir.Snapshots.Err())
		return true
	}

	if logBytes < s.failedAtBytes { // the leader has sent a snapshot
		s.failedAtBytes = 0
	}
	if logBytes < s.failedAtBytes+threshold/8 { // retry soon, but not immediately
		return false
	}

	return logBytes >= threshold && s.firstNeededEntry(threshold) > s.lastSnapshotIndex()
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
