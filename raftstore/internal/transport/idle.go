package transport

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// repeatCommitAfter is for how many heartbeat timeouts a follower is not sent the same commit index again.
const repeatCommitAfter = 8

// commitNotice is the content of a request without entries.
type commitNotice struct{ term, lastIndex, commitIndex uint64 }

// idleLink is what a leader has last exchanged with a follower, apart from entries.
type idleLink struct {
	heartbeatSentAt, heartbeatAckedAt time.Time

	notice        commitNotice // zero after a request that has failed, since the follower may have restarted
	noticeAckedAt time.Time
}

// sendPacedHeartbeat sends four heartbeats in a heartbeat timeout, to all followers at once. Raft sends up to ten.
func (t *Transport) sendPacedHeartbeat(
	to datadir.NodeID, q *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse,
) error {
	if last := t.idleLinkTo(to).heartbeatSentAt; !last.IsZero() {
		select {
		case <-time.After(time.Until(t.cfg.Cadence.TickAfter(last, t.cfg.HeartbeatTimeout/4))):
		case <-t.cfg.Stop:
			return raft.ErrTransportShutdown
		}
	}

	sentAt := time.Now()
	err := t.sendAppend(to, q, r, true)
	t.progress.withPeer(to, func(p *followerProgress) {
		if err == nil && r.Success {
			p.idle.heartbeatSentAt, p.idle.heartbeatAckedAt = sentAt, time.Now()
		} else {
			p.idle = idleLink{}
		}
	})

	return err
}

// sendCommitNotice skips a request that the follower has already accepted, as long as it accepts each heartbeat in
// time. Raft repeats the request at each CommitTimeout. A longer CommitTimeout would also delay a follower that has
// restarted, has become a candidate, or has missed a push.
func (t *Transport) sendCommitNotice(
	to datadir.NodeID, q *raft.AppendEntriesRequest, r *raft.AppendEntriesResponse,
) error {
	notice := commitNotice{term: q.Term, lastIndex: q.PrevLogEntry, commitIndex: q.LeaderCommitIndex}
	link, timeout := t.idleLinkTo(to), t.cfg.HeartbeatTimeout

	isRepeat := link.notice == notice && time.Since(link.noticeAckedAt) < repeatCommitAfter*timeout
	if isRepeat && time.Since(link.heartbeatAckedAt) < timeout/3 {
		*r = raft.AppendEntriesResponse{Term: q.Term, LastLog: q.PrevLogEntry, Success: true}
		return nil
	}

	err := t.sendAppend(to, q, r, false)
	if err != nil || !r.Success {
		notice = commitNotice{}
	}

	t.progress.withPeer(to, func(p *followerProgress) { p.idle.notice, p.idle.noticeAckedAt = notice, time.Now() })
	return err
}

func (t *Transport) idleLinkTo(id datadir.NodeID) (link idleLink) {
	t.progress.withPeer(id, func(p *followerProgress) { link = p.idle })
	return link
}
