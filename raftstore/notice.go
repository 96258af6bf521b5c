package raftstore

import "time"

// Notice is an event that is passed to [Config.Notify].
type Notice struct {
	Kind NoticeKind
	Peer string        // a node's name, for the kinds that mention it
	Took time.Duration // for NoticeSnapshot; for NoticeSlowDisk, the time so far
	// Err is set for NoticeStopped, NoticeRolledBack and NoticeNameConflict, and for NoticeSnapshot if the snapshot
	// failed.
	Err error
}

// NoticeKind is the type of a Notice.
type NoticeKind int

// The kinds of notices.
const (
	NoticeLeader NoticeKind = iota + 1 // Peer is the new leader; "" if none is known
	// NoticeUnreachable is reported on the leader when Peer has been unreachable for about six heartbeat timeouts.
	NoticeUnreachable
	// NoticeReachable is reported on the leader when Peer is reachable again. A new leader starts its reports afresh.
	NoticeReachable
	NoticeSnapshot // a snapshot was written, or failed with Err and will be tried again
	// NoticeSlowDisk is reported when a write to the log takes longer than HeartbeatTimeout, at most once a minute.
	NoticeSlowDisk
	NoticeStopped // the node has stopped because of Err and is closed: see [Store.Done]
	// NoticeRolledBack is reported on the leader when Peer has lost entries and is told to stop; see [ErrRolledBack].
	NoticeRolledBack
	// NoticeNameConflict is reported on both nodes and on the leader when two running nodes are named Peer. Err has the
	// addresses of the two nodes.
	NoticeNameConflict
	// NoticeDiskSpace is reported when the only voter's disk is full (Err is ErrDiskFull), and when the disk has space
	// again (Err is nil).
	NoticeDiskSpace
)

func (k NoticeKind) String() string {
	if k < NoticeLeader || k > NoticeDiskSpace {
		return "unknown"
	}
	return [...]string{
		"leader", "silent", "back", "snapshot", "slow disk", "stopped", "rolled back", "name conflict", "disk space",
	}[k-1]
}
