package transport

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// RunCommitPush sends the commit index to each follower as soon as the leader has applied the entry and the follower
// has it. Raft's heartbeats carry no commit index, and its next request may be far off. It returns when the node stops.
//
// If entries follow each other closely, as from some callers or from one that puts key after key, the next request will
// carry the index, and pushing to two followers would cost a fifth of each entry's time. The push is then deferred
// briefly for followers without waiting callers.
func (t *Transport) RunCommitPush() {
	const soon, delay = 2 * time.Millisecond, time.Millisecond / 2
	later := time.NewTimer(0)
	defer later.Stop()

	<-later.C
	var index uint64 // the last applied entry

	var since time.Time // when it was applied
	idleAfter := time.Duration(0)
	for {
		v := t.cfg.FSM.View()
		if v.Applied != index {
			now := time.Now()
			idleAfter = 0
			if now.Sub(since) < soon || t.cfg.FSM.Out.ExpectsGroupSoon() {
				idleAfter = t.cfg.HeartbeatTimeout
			}
			index, since = v.Applied, now
		}

		if term, ok := t.cfg.Node.ReadyTerm(); ok && index == t.raft.Load().LastIndex() {
			due, needSender, deferred := t.progress.followersToNotify(t.cfg.Node.OtherMembers(), term, index, idleAfter,
				time.Now())
			for _, p := range needSender {
				t.cfg.Go(func() { t.runCommitSender(p) })
			}

			for _, p := range due {
				chans.Signal(p.wake)
			}

			if deferred {
				later.Reset(delay)
			}
		}

		select {
		case <-t.cfg.FSM.CommitSignal:
		case <-t.followerAdvanced:
		case <-later.C:
			idleAfter = 0
		case <-t.cfg.Stop:
			return
		}
	}
}

// runCommitSender sends the commit index to one follower each time it is woken. Raft itself could have sent the same
// message, so it is valid in its term however late it arrives.
func (t *Transport) runCommitSender(p *followerProgress) {
	me, id := []byte(t.cfg.Self), raft.ServerID(p.ID)
	for {
		select {
		case <-p.wake:
		case <-p.dropped:
			return
		case <-t.cfg.Stop:
			return
		}

		term, ok := t.cfg.Node.ReadyTerm()
		v := t.cfg.FSM.View()
		if !ok || v.Term != term {
			continue
		}

		q := &raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: me, Addr: me},
			Term:      term, PrevLogEntry: v.Applied, PrevLogTerm: term, LeaderCommitIndex: v.Applied,
		}

		if t.sendPush(id, q) {
			t.recordAppended(id, q)
		}
	}
}

// sendPush reports whether the follower has accepted q.
func (t *Transport) sendPush(id raft.ServerID, q *raft.AppendEntriesRequest) bool {
	var r raft.AppendEntriesResponse
	pool := t.conns.forPushes(id)
	err := retryOnNewConn(pool, func() error { return pool.AppendEntries(id, "", q, &r) })
	return err == nil && r.Success
}

// recordAppended notes a request that a follower has accepted.
func (t *Transport) recordAppended(id raft.ServerID, q *raft.AppendEntriesRequest) {
	has := lastMatchedIndex(q)
	if t.progress.recordAck(datadir.NodeID(id), q.Term, has, q.LeaderCommitIndex) {
		// This opens the connection, so that the first push need not. A request of term 0 has no effect.
		connect := &raft.AppendEntriesRequest{RPCHeader: q.RPCHeader}
		t.cfg.Go(func() { t.sendPush(id, connect) })
	}

	// Entries that are not applied here yet trigger a push when they are.
	if len(q.Entries) > 0 && t.cfg.FSM.View().Applied >= has {
		chans.Signal(t.followerAdvanced)
	}
}

// FollowerIsWaiting notes that a follower has callers that wait for a commit, so that pushes to it are not deferred.
func (t *Transport) FollowerIsWaiting(id datadir.NodeID) { t.progress.recordRequest(id, time.Now()) }
