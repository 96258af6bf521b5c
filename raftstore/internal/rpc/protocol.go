package rpc

import (
	"errors"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// The kinds of requests. The numbers are part of the wire protocol.
const (
	KindTerm         = 1  // returns the receiver's term
	KindReadIndex    = 2  // returns the leader's confirmed commit index
	KindForward      = 3  // a group of operations for the leader to propose
	KindAnnounce     = 4  // the sender's status; returns the receiver's
	KindAccept       = 5  // a proposal to form a cluster
	KindCommit       = 6  // the cluster ID of a proposal that all members have accepted
	KindLeases       = 7  // lease renewals and lookups
	KindForget       = 8  // the ID of a node to remove
	KindHashReport   = 9  // the hash of the sender's state, for the consistency check
	KindProbeLeader  = 10 // the leader's ID; succeeds if the receiver finds its port closed
	KindRolledBack   = 11 // an index that the receiver had stored; it stops if its log is shorter
	KindNameConflict = 12 // two running nodes with one name, of which the receiver is one
	KindCheckForget  = 13 // the ID of a node; the reply is empty if KindForget would remove the node
	KindQuorum       = 14 // whether to probe the voters first; returns the leader's autopilot.Quorum
	KindProbe        = 15 // a proof.Request; returns a proof.Report
	KindPadding      = 16 // bytes without meaning, which try out a link
	KindMayStop      = 17 // returns whether the sender, which yields its vote, has nothing left to hand over
	KindClock        = 18 // returns the receiver's time of day, as wallclock.Bounds
	KindQuorumClock  = 19 // the same by a quorum of the voters, from the leader
	_                = 20 // reserved, since earlier releases send it
	KindProposal     = 21 // the cluster ID of the receiver's own proposal; returns whether it has withdrawn that
	KindLeaseDetour  = 22 // a body of KindLeases, for the receiver to pass on to the leader
	KindStopReport   = 23 // returns whether the receiver stops, and whether its functions may still write
)

// ReplyFunc sends the reply to a Request. It does not block, and may be called after the handler has returned.
type ReplyFunc = func(Status, []byte)

// Status is the first byte of a reply.
type Status byte

// The statuses. With any but OK, the request had no effect.
const (
	OK        Status = 0
	NotLeader Status = 1
	Refused   Status = 2 // the body gives the reason
	Denied    Status = 3 // the caller lacks a permission; the body has the details
)

var (
	// ErrConnectionLost means that the connection failed. The peer may have received the request.
	ErrConnectionLost = errors.New("rpc: connection lost")
	// ErrNotLeader means that the peer is not the leader. The request had no effect.
	ErrNotLeader = errors.New("rpc: peer does not lead")
	// ErrDenied means that the peer does not permit the request, which had no effect. The reply's body comes with it.
	ErrDenied = errors.New("raftstore: not permitted")
)

// IsRefusedCall reports whether a call reached its node and was refused there, as a kind that the node does not know
// is.
func IsRefusedCall(err error) bool {
	var refused *RefusedError
	return errors.As(err, &refused) && !errors.Is(err, ErrConnectionLost)
}

// Request is an incoming call.
type Request struct {
	From datadir.NodeID
	Kind byte // one of the Kind constants
	Body []byte
}
