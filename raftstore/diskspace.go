package raftstore

import (
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/raftstore/internal/logstore"
)

// logHeadroom is reserved beyond the entries, for the terms, votes and truncations that Raft writes between them.
const logHeadroom = 16 << 10

// spaceGuard keeps a cluster's only voter running while its disk is full: Raft's append waits for space instead of
// failing, and reads do not depend on it. One of several voters stops instead, so that the others take over.
type spaceGuard struct {
	node   *raftNode
	armed  atomic.Bool // node.raft is set
	isFull atomic.Bool // the log cannot grow at present
}

// awaitLogSpace returns once the log has room for the entries, or with an error if the store stops first. It leaves
// faults other than a full disk to the append.
func (g *spaceGuard) awaitLogSpace(entries []*raft.Log) error {
	n := g.node
	if !g.armed.Load() || !n.leadsAsOnlyVoter() {
		return nil
	}

	bytes := int64(logHeadroom)
	for _, e := range entries {
		bytes += int64(len(e.Data) + len(e.Extensions))
	}

	err := n.dir.Log.Reserve(len(entries), bytes)
	if !platform.IsDiskFull(err) || n.dir.Log.Err() != nil {
		return nil
	}

	g.refuseWrites(err)
	defer g.admitWrites()

	for platform.IsDiskFull(err) && n.dir.Log.Err() == nil {
		if err := n.life.sleepUnlessStopped(n.life.ctx, 2*n.cfg.HeartbeatTimeout); err != nil {
			return err
		}
		err = n.dir.Log.Reserve(len(entries), bytes)
	}

	if err == nil {
		n.log.Info("the disk has space again")
		n.notices.Send(Notice{Kind: NoticeDiskSpace})
	}

	return nil
}

func (g *spaceGuard) refuseWrites(cause error) {
	err := wrapErrors(ErrDiskFull, cause)
	g.isFull.Store(true)
	g.node.fsm.Out.RefuseAwaited(err)
	g.node.log.Error("the disk is full: serving only reads until there is space", "error", cause)
	g.node.notices.Send(Notice{Kind: NoticeDiskSpace, Err: err})
}

func (g *spaceGuard) admitWrites() {
	g.node.fsm.Out.AdmitAwaited()
	g.isFull.Store(false)
}

func (n *raftNode) leadsAsOnlyVoter() bool {
	if n.raft.State() != raft.Leader {
		return false
	}
	for _, m := range n.raftServers() {
		if m.Suffrage == raft.Voter && m.ID != raft.ServerID(n.id) {
			return false
		}
	}
	return true
}

// spaceGuardedLog is the log as Raft sees it.
type spaceGuardedLog struct {
	*logstore.Store
	guard *spaceGuard
}

func (l spaceGuardedLog) StoreLogs(entries []*raft.Log) error {
	if err := l.guard.awaitLogSpace(entries); err != nil {
		return err
	}
	return l.Store.StoreLogs(entries)
}
