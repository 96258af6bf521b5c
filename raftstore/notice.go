package raftstore

import "time"

// Notice is an event that is passed to [Config.Notify].
type Notice struct {
	Kind NoticeKind
	Peer string        // a node's name, for the kinds that mention it
	Took time.Duration // for NoticeSnapshot; for NoticeSlowDisk, the time so far
	// For NoticeStopped, NoticeRolledBack and NoticeNameConflict, and for NoticeSnapshot if it failed.
	Err error
}

// NoticeKind is the type of a Notice.
type NoticeKind int

// The kinds of notices.
const (
	NoticeLeader NoticeKind = iota + 1 // Peer is the new leader; "" if none is known
	// On the leader: Peer has been unreachable for about six heartbeat timeouts.
	NoticeUnreachable
	// On the leader: Peer is reachable again; a new leader starts its reports afresh.
	NoticeReachable
	NoticeSnapshot // a snapshot was written, or failed with Err and will be tried again
	// A write of the log takes longer than HeartbeatTimeout; once a minute at most.
	NoticeSlowDisk
	NoticeStopped // the node has stopped because of Err and is closed: see [Store.Done]
	// On the leader: Peer has lost entries and is told to stop; see [ErrRolledBack]
	NoticeRolledBack
	// On both nodes and the leader: two running nodes are named Peer; Err has their addresses.
	NoticeNameConflict
	// The only voter's disk is full (Err is ErrDiskFull), or has space again (Err is nil).
	NoticeDiskSpace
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
	return [...]string{
		"leader", "silent", "back", "snapshot", "slow disk", "stopped", "rolled back", "name conflict", "disk space",
	}[k-1]
}
