package raftstore

import "time"

// Notice is an event that is passed to [Config.Notify].
type Notice struct {
	Kind NoticeKind
	Peer string        // a node's name, for the kinds that mention it
	Took time.Duration // for NoticeSnapshot; for NoticeSlowDisk, the time so far
	Err  error         // for NoticeStopped, NoticeRolledBack and NoticeNameConflict, and for NoticeSnapshot if it failed
}

// NoticeKind is the type of a Notice.
type NoticeKind int

// The kinds of notices.
const (
	NoticeLeader       NoticeKind = iota + 1 // Peer is the new leader; "" if none is known
	NoticeUnreachable                        // on the leader: Peer has been unreachable for about six heartbeat timeouts
	NoticeReachable                          // on the leader: Peer is reachable again; a new leader starts its reports afresh
	NoticeSnapshot                           // a snapshot was written, or failed with Err and will be tried again
	NoticeSlowDisk                           // a write of the log takes longer than HeartbeatTimeout; once a minute at most
	NoticeStopped                            // the node has stopped because of Err and is closed: see [Store.Done]
	NoticeRolledBack                         // on the leader: Peer has lost entries and is told to stop; see [ErrRolledBack]
	NoticeNameConflict                       // on both nodes and the leader: two running nodes are named Peer; Err has their addresses
	NoticeDiskSpace                          // the only voter's disk is full (Err is ErrDiskFull), or has space again (Err is nil)
)

// Former names.
const (
	// Deprecated: Use [NoticeUnreachable].
	NoticeSilent = NoticeUnreachable
	// Deprecated: Use [NoticeReachable].
	NoticeBack = NoticeReachable
)

func (k NoticeKind) String() string {
	if k < NoticeLeader || k > NoticeDiskSpace {
		return "unknown"
	}
	return [...]string{"leader", "silent", "back", "snapshot", "slow disk", "stopped", "rolled back", "name conflict", "disk space"}[k-1]
}
