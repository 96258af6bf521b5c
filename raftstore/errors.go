package raftstore

import (
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/proposals"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// Errors that a caller can act on. Compare with errors.Is.
var (
	// ErrNotFound means that a key does not exist at the revision that was read. The error has the type
	// [NotFoundError].
	ErrNotFound = errors.New("raftstore: not found")
	// ErrConflict means that a condition of a write did not hold. Nothing was written. The error has the type
	// [ConflictError], and also matches [clusterparts.ErrNotWritten].
	ErrConflict error = conflictSentinel{}
	// ErrNoLeader means that the call's ctx ended before a leader was reached. A write was not, and will not be,
	// applied. ErrOverloaded matches ErrNoLeader too.
	ErrNoLeader = errors.New("raftstore: no leader")
	// ErrOverloaded means that a call was shed: the store has more work than it can finish before the call's deadline.
	// A write was not, and will not be, applied. The error can come before the deadline, and also matches
	// ErrNoLeader. A call without a deadline is never shed.
	ErrOverloaded error = overloadedError{}
	// ErrUnknownOutcome means that a write was sent and the call ended before its outcome was known. The write is
	// applied at most once, possibly later.
	ErrUnknownOutcome = proposals.ErrUnknownOutcome
	// ErrNoLease means that a lease does not exist or has ended.
	ErrNoLease = errors.New("raftstore: no such lease")
	// ErrLeaseTaken means that a lease with the requested ID already exists.
	ErrLeaseTaken = errors.New("raftstore: lease ID taken")
	// ErrLost means that a lock, leadership or lease is no longer held. A write that its fence refuses matches both
	// ErrLost and ErrConflict.
	ErrLost = errors.New("raftstore: no longer held")
	// ErrHeld means that another caller holds the lock or is waiting for it.
	ErrHeld = errors.New("raftstore: held by another")
	// ErrNotNumber means that the value of a counter is no decimal int64. Nothing was written.
	ErrNotNumber = errors.New("raftstore: the value is not a number")
	// ErrOverflow means that the result of an add does not fit an int64. Nothing was written.
	ErrOverflow = errors.New("raftstore: the counter would overflow")
	// ErrTooLarge means that an encoded operation exceeds 1 MiB, or the limit that [Store.RaiseTxnLimit] allows, or
	// that a transaction reads too much. Nothing was written.
	ErrTooLarge = errors.New("raftstore: too large")
	// ErrResultTooLarge means that a transaction has run, and that its result exceeds the limit in the package comment.
	// If the transaction has written anything, the error also matches ErrUnknownOutcome, and otherwise ErrTooLarge.
	ErrResultTooLarge = errors.New("raftstore: the transaction's result exceeds its limit")
	// ErrQuota means that a put or a new lease was rejected because the store exceeds [Config.Quota]. Deletions still
	// work, and free space.
	ErrQuota = errors.New("raftstore: over quota")
	// ErrDiskFull means that this node is its cluster's only voter and its log cannot grow. The node serves reads, and
	// accepts writes again as soon as there is space. The writes that failed on the full disk also match
	// ErrUnknownOutcome: these writes are applied once there is space, unless the node stops first. Deleting keys is a
	// write too, so the space must come from elsewhere, and a linearizable read of a key that has just expired fails.
	ErrDiskFull = errors.New("raftstore: disk full")
	// ErrClockSkew means that the clocks of the reachable voters disagree, and nothing tells which is right. The call
	// depends on a key that has expired by only one of them, or starts too short a [TTL]. Nothing was written. Correct
	// the clock, or bring the missing voter back.
	ErrClockSkew = errors.New("raftstore: an expiry is in doubt, because the clocks of the reachable voters disagree")
	// ErrFuture means that the requested revision does not exist yet.
	ErrFuture = errors.New("raftstore: future revision")
	// ErrNotLeader means that a call that needs the leader was made on another node.
	ErrNotLeader = errors.New("raftstore: not the leader")

	// ErrStorage means that the node's disk failed or its data is unreadable. The node has stopped; the host process
	// and the rest of the cluster keep running. ErrStorage also covers a directory that is deleted, moved or replaced
	// under a running node, which is detected within seconds. A running node without file descriptors waits for them.
	//
	// After fixing the cause, Open the node again. If Open reports damage (*wal.CorruptError), empty the directory: the
	// node then gets the state from its peers, provided that the peers are a majority without the node. Otherwise see
	// [RecoverWith].
	ErrStorage = errors.New("raftstore: storage")
	// ErrCorrupt means that this node's state has diverged from the state of most voters, through faulty memory, a
	// faulty disk or a bug. The error also matches ErrStorage. Reopening reloads the state from the directory. If the
	// error recurs, empty the directory so that the node gets the state from its peers.
	ErrCorrupt = errors.New("raftstore: state diverged from the other nodes")
	// ErrRolledBack means that the node's directory lacks log entries that the node had stored: the directory was set
	// back to an older copy, or the disk ignored a sync. The error also matches ErrStorage, and Open refuses the
	// directory from then on. Empty the directory and let the node rejoin; if the other voters are not a majority, use
	// [Recover].
	ErrRolledBack = errors.New("raftstore: directory rolled back")
	// ErrDirInUse means that another store, in this or another process, has the directory open.
	ErrDirInUse = errors.New("raftstore: directory already in use")
	// ErrForeignDir means that the directory was created with another Config.Name or Config.Cluster.
	ErrForeignDir = errors.New("raftstore: foreign directory")
	// ErrListen means that the node could not listen on its address.
	ErrListen = errors.New("raftstore: listening")
	// ErrAddrInUse means that the address is already in use. The error also matches ErrListen.
	ErrAddrInUse = errors.New("raftstore: address already in use")
	// ErrVersion means that a file, a log entry or a peer uses an unsupported version.
	ErrVersion = rpc.ErrVersion
	// ErrDenied means that Config.Permissions or [Permissions.Check] forbids the operation. Nothing was written.
	ErrDenied = rpc.ErrDenied
	// ErrCluster means that a peer has another cluster ID or Config.Cluster.
	ErrCluster = rpc.ErrCluster
	// ErrCertificate means that this node's or a peer's certificate is untrusted, has expired or belongs to another
	// node, that their shared secrets differ, or that only one of the two uses TLS. The message says which.
	ErrCertificate = rpc.ErrCertificate
	// ErrNoMajority means that too few other voters are reachable to remove a peer, or to give up this node's vote.
	ErrNoMajority = errors.New("raftstore: no majority would be left")
	// ErrRemoved means that the node was removed from its cluster. The node can join again with an empty directory.
	ErrRemoved = errors.New("raftstore: removed from the cluster")
	// ErrNoStore means that a directory has nothing to inspect, recover or back up.
	ErrNoStore = datadir.ErrNoStore
	// ErrRecovering means that [Recover] or [Restore] was interrupted in this directory and must be repeated.
	ErrRecovering = datadir.ErrRecovering
)

// CompactedError means that the requested revision was compacted. Oldest is the oldest revision that can be read.
type CompactedError struct{ Oldest Revision }

func (e *CompactedError) Error() string {
	return fmt.Sprintf("raftstore: revision compacted, oldest is %d; HistoryBytes limits the history", e.Oldest)
}

// errClosed is what calls on a closed store return.
var errClosed = fmt.Errorf("raftstore: %w", clusterparts.ErrClosed)

// wrapErrors returns an error that matches both kind and cause.
func wrapErrors(kind, cause error) error { return fmt.Errorf("%w: %w", kind, cause) }

// notStartedError is for a call whose context had ended before the call. It matches ErrNoLeader, by which callers know
// that nothing was written, but its message does not blame the cluster.
type notStartedError struct{ cause error }

func (e notStartedError) Error() string   { return "raftstore: " + e.cause.Error() }
func (e notStartedError) Unwrap() []error { return []error{ErrNoLeader, e.cause} }

// conflictSentinel is the type of ErrConflict.
type conflictSentinel struct{}

func (conflictSentinel) Error() string { return "raftstore: conflict" }
func (conflictSentinel) Unwrap() error { return clusterparts.ErrNotWritten }

// overloadedError is the type of ErrOverloaded. It matches ErrNoLeader, on which callers retry.
type overloadedError struct{}

func (overloadedError) Error() string { return "raftstore: overloaded; the call was not begun" }
func (overloadedError) Unwrap() error { return ErrNoLeader }

// classifyStorageError wraps an error from the data directory in the matching exported error.
func classifyStorageError(err error) error {
	switch {
	case err == nil, errors.Is(err, ErrStorage):
		return err
	case errors.Is(err, wal.ErrLocked):
		return wrapErrors(ErrDirInUse, err)
	case errors.Is(err, ErrNoStore), errors.Is(err, ErrRecovering):
		return err
	case errors.Is(err, datadir.ErrForeign):
		return wrapErrors(ErrForeignDir, err)
	case errors.Is(err, wal.ErrVersion), errors.Is(err, datadir.ErrVersion), errors.Is(err, mvcc.ErrVersion):
		err = wrapErrors(ErrVersion, err)
	}

	return wrapErrors(ErrStorage, err)
}

// argumentError reports an invalid argument of an exported function.
func argumentError(object, path, reason string) error {
	return &clusterparts.FieldError{Object: "raftstore." + object, Path: path, Reason: reason}
}
