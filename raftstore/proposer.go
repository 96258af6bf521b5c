package raftstore

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/acl"
	"github.com/clusterparts/clusterparts/raftstore/internal/admission"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/logstore"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/proposals"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// proposer is the write path. On every node it sends the callers' operations to the leader in groups. On the leader it
// also packs the groups of all nodes into log entries.
type proposer struct {
	node *raftNode
	life *lifecycle

	lag         *lagGuard         // holds this node's calls back while its replica is far behind
	gate        *admission.Gate   // admits this node's calls to the queue
	queue       *proposals.Queue  // this node's calls
	raisedLimit atomic.Int64      // by Store.RaiseTxnLimit
	results     resultLimiter     // of Store.Txn; clients have their own
	pauseNext   atomic.Bool       // runSendLoop pauses before its next attempt
	isMeasuring atomic.Bool       // see measureBase
	roundTrips  admission.Minimum // only measureBase uses it
	bulkCalls   atomic.Int64      // groups on the bulk connection that the leader has not answered

	groups       chan proposals.Group // on the leader: waiting for the next log entry
	transferring atomic.Bool          // a leadership transfer is in progress, so groups are refused

	proposed atomic.Uint64 // log entries
}

func newProposer(n *raftNode, reads *readIndexer) *proposer {
	return &proposer{
		node: n, life: n.life, gate: admission.New(n.cfg.windowBytes()), queue: proposals.NewQueue(),
		results: newResultLimiter(), groups: make(chan proposals.Group, 256), lag: &lagGuard{node: n, reads: reads},
	}
}

// opLimit returns the size of the largest operation, in bytes.
func (p *proposer) opLimit() int {
	limit := max(int(p.raisedLimit.Load()), defaultTxnLimit)
	// stored: v0.2.0
	if p.node.fsm.View().Version < mvcc.TicketVersion {
		return min(limit, mixedTxnLimit)
	}
	return limit
}

func checkSize(size, limit int) error {
	if size > limit {
		return fmt.Errorf("%w: %d bytes, %d at most", ErrTooLarge, size, limit)
	}
	return nil
}

// proposal describes an operation that is not encoded yet.
type proposal struct {
	admission.Work
	ticket mvcc.Ticket // a client's, if any
}

// proposeEncoded is propose for an operation of a few bytes.
func (p *proposer) proposeEncoded(ctx context.Context, about proposal, op []byte) (mvcc.Outcome, error) {
	return p.propose(ctx, about, func() []byte { return op })
}

// propose submits an operation and returns its outcome. If ctx ends first, the error tells whether the operation may
// still be applied. The operation is encoded only once it is admitted, so a call that waits holds no copy of its data.
func (p *proposer) propose(ctx context.Context, about proposal, encode func() []byte) (mvcc.Outcome, error) {
	if !about.IsVital { // a lease or a lock that is given up serves others, even if its holder never learns of it
		if err := p.lag.awaitReplica(ctx); err != nil {
			return mvcc.Outcome{}, err
		}
	}

	pass, err := enterGate(ctx, p.gate, about.Work)
	if err != nil {
		return mvcc.Outcome{}, err
	}

	op := encode()
	if err := checkSize(len(op), p.opLimit()); err != nil {
		p.gate.Leave(pass, admission.Failed)
		return mvcc.Outcome{}, err
	}

	if about.ticket.Seq != 0 {
		op = mvcc.EncodeOnce(about.ticket, op)
	}

	c := proposals.NewCall(op)
	if err := p.queue.AddAwaited(c); err != nil {
		p.gate.Leave(pass, admission.Failed)
		return mvcc.Outcome{}, err
	}

	out, err := p.awaitOutcome(ctx, c)
	p.leaveGate(pass, c, err) // first, so that the calls which this admits can join the next group
	p.queue.EndWait(c)
	if err != nil {
		return mvcc.Outcome{}, err
	}
	return interpretOutcome(out)
}

// leaveGate frees a call's place once the call has left the queue. A call that was sent stays there after its caller
// has gone, and its place would otherwise be given away while it still holds up the log.
func (p *proposer) leaveGate(pass admission.Pass, c *proposals.Call, err error) {
	if !errors.Is(err, ErrUnknownOutcome) {
		p.gate.Leave(pass, resultOf(err == nil))
		return
	}

	isWatched := p.life.goUnlessStopping(func() {
		select {
		case <-c.Done():
			_, err := c.Outcome()
			p.gate.Leave(pass, resultOf(err == nil))
		case <-p.life.stopping:
			p.gate.Leave(pass, admission.Failed)
		}
	})
	if !isWatched {
		p.gate.Leave(pass, admission.Failed)
	}
}

// awaitOutcome returns an error only if the state machine has not decided the call.
func (p *proposer) awaitOutcome(ctx context.Context, c *proposals.Call) (mvcc.Outcome, error) {
	select {
	case <-c.Done():
		return c.Outcome()
	case <-ctx.Done():
	}

	inFlight := p.queue.Abandon(c)
	select {
	case <-c.Done(): // completed in the meantime
		return c.Outcome()
	default:
	}

	if inFlight {
		return mvcc.Outcome{}, wrapErrors(ErrUnknownOutcome, ctx.Err())
	}

	return mvcc.Outcome{}, wrapErrors(ErrNoLeader, ctx.Err())
}

func interpretOutcome(out mvcc.Outcome) (mvcc.Outcome, error) {
	switch out.Status {
	case mvcc.OK:
		return out, nil
	case mvcc.Conflict:
		return out, ErrConflict
	case mvcc.NoLease:
		return out, ErrNoLease
	case mvcc.LeaseTaken:
		return out, ErrLeaseTaken
	case mvcc.NoKey:
		return out, &NotFoundError{out.Key}
	case mvcc.NotNumber:
		return out, counterError(ErrNotNumber, out.Key)
	case mvcc.Overflow:
		return out, counterError(ErrOverflow, out.Key)
	case mvcc.KeyDue:
		return out, errKeyDue
	case mvcc.OverQuota:
		return out, ErrQuota
	case mvcc.Future:
		return out, ErrFuture
	case mvcc.StaleTicket:
		return out, errStaleTicket
	case mvcc.ResultLost:
		return out, wrapErrors(ErrUnknownOutcome, errResultLost)
	default:
		return out, &CompactedError{out.Rev}
	}
}

// runSendLoop passes this node's groups to the leader, which may be this node.
func (p *proposer) runSendLoop() {
	pause := time.NewTimer(0)
	defer pause.Stop()

	<-pause.C
	for {
		select {
		case <-p.queue.Ready():
		case <-p.life.stopping:
			return
		}

		for {
			if p.pauseNext.Swap(false) {
				pause.Reset(p.node.cfg.HeartbeatTimeout / 20)
				select {
				case <-pause.C:
				case <-p.life.stopping:
					return
				}
			}

			l := p.node.leadership.Load()
			if l.leader == "" {
				break // watchLeadership wakes this loop
			}

			if p.queue.IsGathering(!l.self) {
				break
			}

			burst := p.queue.NextBurst(time.Now(), !l.self)
			if len(burst) == 0 {
				break
			}

			for _, group := range burst {
				if !l.self {
					p.forwardGroup(l.leader, group.Seq, group.Bytes)
				} else if p.enqueueForLog(group) {
					p.noteQueued(group.Seq)
				} else {
					p.queue.Rejected(group.Seq)
					p.retryAfterPause()
				}
			}
		}
	}
}

// bulkGroupBytes is the size from which a group must not travel ahead of renewals and reads.
const bulkGroupBytes = 16 << 10

// forwardGroup sends a group to the leader. A successful reply means only that it was queued there. A small group
// follows a large one on its connection, since a group that is overtaken has to be sent again.
func (p *proposer) forwardGroup(leader datadir.NodeID, seq uint64, group []byte) {
	client, isBulk := p.node.rpc.ClientFor, len(group) >= bulkGroupBytes || p.bulkCalls.Load() > 0
	if isBulk {
		client = p.node.rpc.BulkClientFor
		p.bulkCalls.Add(1)
	}

	client(leader).Call(rpc.KindForward, group, func(b []byte, err error) {
		if isBulk {
			p.bulkCalls.Add(-1)
		}

		var refused *rpc.RefusedError
		switch {
		case err == nil:
			p.noteQueued(seq)
		case errors.Is(err, rpc.ErrDenied):
			p.queue.Denied(seq, acl.DecodeDenials(b, ErrDenied))
		case errors.Is(err, rpc.ErrNotLeader), errors.As(err, &refused):
			p.queue.Rejected(seq)
			p.retryAfterPause()
		default:
			p.queue.Probe()
			p.retryAfterPause()
		}
	})
}

// noteQueued is called when the leader has queued a group. On a slow disk the leader gathers the calls, and a node that
// held its next ones back would make them miss a sync. This node's disk stands for the leader's.
func (p *proposer) noteQueued(seq uint64) {
	if p.node.logs.SyncTime() >= logstore.SlowSync {
		p.queue.StopGatheringBehind(seq)
	}
}

// retryAfterPause makes runSendLoop pause before it sends again.
func (p *proposer) retryAfterPause() {
	p.pauseNext.Store(true)
	p.queue.Wake()
}

// handleForwardedGroup checks a follower's group against its permissions and queues it for the log.
func (p *proposer) handleForwardedGroup(c rpc.Request, reply rpc.ReplyFunc) {
	p.node.transport.FollowerIsWaiting(c.From)
	denied, err := p.node.acl.CheckGroup(c.From.Name(), c.Body, p.node.fsm.View().Version)
	switch {
	case err != nil:
		reply(rpc.Refused, []byte("malformed group"))
	case len(denied) > 0:
		p.node.denials.recordDenied(p.node.log, len(denied), []string{c.From.Name()}, ErrDenied)
		reply(rpc.Denied, acl.AppendDenials(nil, denied))
	case !p.enqueueForLog(proposals.Group{Bytes: c.Body}):
		reply(rpc.NotLeader, nil)
	default:
		reply(rpc.OK, nil)
	}
}

// enqueueForLog queues a group on the leader. If it returns false, the group will not be proposed.
func (p *proposer) enqueueForLog(group proposals.Group) bool {
	if !p.node.leadership.Load().self || p.transferring.Load() {
		return false
	}
	select {
	case p.groups <- group:
		return true
	default:
		return false
	}
}

// transferLeadership passes leadership to a voter, or to the best one if to is "". Raft refuses entries meanwhile, so
// none are proposed, and afterwards a probe finds the groups that were lost.
func (p *proposer) transferLeadership(to datadir.NodeID) error {
	if l := p.node.leadership.Load(); !l.self {
		return ErrNotLeader
	}

	if !p.transferring.CompareAndSwap(false, true) {
		return errors.New("raftstore: a leadership transfer is already in progress")
	}

	defer func() {
		p.transferring.Store(false)
		p.queue.Probe()
	}()

	// Raft must not be the one to wait for the successor. Its second wait for an unreachable voter ignores the timeout,
	// and it then refuses all entries until that voter returns.
	term := p.node.raft.CurrentTerm()
	isDeposed := func() bool { return !p.node.IsLeaderInTerm(term) }
	err := p.awaitTransferStep(term, func() bool { return isDeposed() || p.hasSuccessorCaughtUp(to, term) })
	if err != nil || isDeposed() {
		return err
	}

	if to == "" {
		_ = p.node.raft.LeadershipTransfer() // the future may never complete if Raft stops
	} else {
		_ = p.node.raft.LeadershipTransferToServer(raft.ServerID(to), raft.ServerAddress(to))
	}

	return p.awaitTransferStep(term, isDeposed)
}

// hasSuccessorCaughtUp reports whether the voter to, or any other voter if to is "", has this leader's whole log.
func (p *proposer) hasSuccessorCaughtUp(to datadir.NodeID, term uint64) bool {
	last := p.node.raft.LastIndex()
	for _, id := range p.node.Voters() {
		isEligible := id != p.node.id && (to == "" || id == to)
		if isEligible && p.node.transport.StoredIndex(id, term) >= last {
			return true
		}
	}
	return false
}

// awaitTransferStep polls isDone for up to two heartbeat timeouts, and longer on slow links and disks.
func (p *proposer) awaitTransferStep(term uint64, isDone func() bool) error {
	tick := time.NewTicker(max(p.node.cfg.HeartbeatTimeout/100, time.Millisecond))
	defer tick.Stop()

	end := time.Now().Add(2*p.node.cfg.HeartbeatTimeout + p.node.linkSlack(p.node.Voters()...))
	for !isDone() {
		if time.Now().After(end) && !p.node.transport.AwaitsSuccessor(term) {
			return errors.New("raftstore: the leadership transfer timed out")
		}

		select {
		case <-tick.C:
		case <-p.life.stopping:
			return p.life.stopReason()
		}
	}

	return nil
}
