package raftstore

import (
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/proposals"
)

// Variables only so that tests can change them.
var (
	hashCheckInterval = 10 * time.Minute
	maxEntryVersionOf = func(string) uint16 { return mvcc.EntryVersion } // by node name

	minLeaderEntryVersion uint16 = baselineEntryVersion
)

// defaultHistoryBytes is the least power of two that holds what watchers lag behind under full load, with values of
// up to 64 KiB: see BenchmarkWatcherLag.
const defaultHistoryBytes = 16 << 20

// settingsReplicator makes the leader log what all nodes must agree on: the version of log entries, the quota and the
// history limit, and the periodic marker for the consistency check. Only the leader proposes these, so they never
// conflict.
type settingsReplicator struct {
	node    *raftNode
	queue   *proposals.Queue
	recheck wakeup // wakes the loop that calls replicateSettings

	// Used only by runPeerLoop.
	hasMetLeader  bool
	lastHashCheck time.Time
	pending       <-chan struct{} // closed when the last proposal has an outcome
}

// replicateSettings proposes the next operation that is due, if this node leads. It compares with the applied state
// each time, so a proposal that had no effect is repeated. runPeerLoop calls it on each pass.
func (r *settingsReplicator) replicateSettings(now time.Time) {
	if r.node.fsm.View().Settings.History != mvcc.InitialHistoryBytes { // a leader has recorded a limit
		r.node.isClusterNew.Store(false)
	}

	if _, ok := r.node.ReadyTerm(); !ok {
		r.lastHashCheck = now
		return
	}

	if r.lastHashCheck.IsZero() {
		r.lastHashCheck = now
	}
	if r.pending != nil {
		select {
		case <-r.pending:
		default:
			return // one proposal at a time
		}
	}

	common, v := r.commonVersion(), r.node.fsm.View()
	op := v.NextConfigOp(common, mvcc.Settings{
		Quota:   uint64(r.node.cfg.Quota),
		History: r.historyLimit(v),
	})
	if common > v.Version {
		r.logRaise(common)
	} else if op == nil && v.Version >= mvcc.SettingsVersion && now.Sub(r.lastHashCheck) >= hashCheckInterval {
		r.lastHashCheck, op = now, mvcc.EncodeHashCheck()
	}

	if op != nil {
		r.pending = r.proposeAndRecheck(op)
	}
}

// historyLimit never lowers the limit of an existing store unasked, since its readers may rely on it. Only the founders
// know that a store is new: its state is that of an old one with the former default.
func (r *settingsReplicator) historyLimit(v *mvcc.View) uint64 {
	switch {
	case r.node.cfg.HistoryBytes != 0:
		return uint64(r.node.cfg.HistoryBytes)
	case r.node.isClusterNew.Load():
		return defaultHistoryBytes
	}
	return v.Settings.History
}

// commonVersion returns the highest version of log entries that all members are known to support.
func (r *settingsReplicator) commonVersion() uint16 {
	common, others := r.node.maxEntryVersion, r.node.OtherMembers()

	// A member that is down must not hold the log back, and it supports baselineEntryVersion unless its release is
	// unsupported. The wait only lets such a release object while it runs. One that returns after the switch stops with
	// ErrVersion, and keeps its data.
	_, isLeader := r.node.ReadyTerm()
	electedAt, _ := r.node.electedAt.Load().(time.Time)
	if isLeader && r.lacksBaseline() && time.Since(electedAt) >= r.node.rpcTimeout()+r.node.linkSlack(others...) {
		common, others = min(common, baselineEntryVersion), slices.DeleteFunc(others, r.isSilent)
	}

	if len(others) > 0 {
		common = min(common, r.node.peerTable.CommonEntryVersion(others))
	}
	return common
}

func (r *settingsReplicator) lacksBaseline() bool {
	return r.node.fsm.View().Version < baselineEntryVersion
}

// isSilent reports whether this node has no status of a member.
func (r *settingsReplicator) isSilent(id datadir.NodeID) bool {
	return r.node.peerTable.StatusOf(id).MaxEntryVersion == 0
}

func (r *settingsReplicator) logRaise(version uint16) {
	r.node.log.Info("all nodes support a higher version of log entries", "version", version)
}

// beginTerm proposes a leader's first entry. The version is raised before it, so that a new cluster has all features
// once it is ready.
func (r *settingsReplicator) beginTerm() (applied <-chan struct{}) {
	if common := r.commonVersion(); common > r.node.fsm.View().Version {
		r.logRaise(common)
		r.proposeAndRecheck(mvcc.EncodeRaiseVersion(common))
	}
	return r.proposeAndRecheck(mvcc.EncodeBeginTerm())
}

// proposeAndRecheck proposes an operation without waiting. Once it is applied, replicateSettings runs again.
func (r *settingsReplicator) proposeAndRecheck(op []byte) (applied <-chan struct{}) {
	c := proposals.NewCall(op)
	if r.queue.Add(c) != nil {
		return nil
	}
	r.node.life.goUnlessStopping(func() { <-c.Done(); r.recheck.wakeLoop() })
	return c.Done()
}
