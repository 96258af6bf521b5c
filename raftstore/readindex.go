package raftstore

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// readIndexer makes reads linearizable. A read needs a log index that covers every write acknowledged before it began.
// The leader finds one as follows (Raft thesis, 6.4, made strict):
//
//  1. It has applied an entry of its own term, so its commit index is at least that of any earlier leader.
//  2. It takes its commit index.
//  3. Only then does it ask the voters for their terms.
//  4. If a majority, including itself, is still in its term, no later leader was elected before step 2, because a voter
//     stores the higher term before it votes.
//
// A follower gets the index from the leader and waits until it has applied it.
//
// Raft's VerifyLeader is not used. It also counts learners, and replies to earlier messages, and confirmed deposed
// leaders in tests.
type readIndexer struct {
	node   *raftNode
	life   *lifecycle
	rounds *readRounds

	quickest []datadir.NodeID // the voters that confirmed the last round; only runReadLoop uses it
}

// askAllAfter is how long a round waits for the quickest voters before it asks the others too.
const askAllAfter = time.Millisecond

var errUnconfirmed = errors.New("raftstore: leadership not confirmed")

func newReadIndexer(n *raftNode) *readIndexer {
	r := &readIndexer{node: n, life: n.life}
	r.rounds = newReadRounds(r.fetchReadIndex)
	return r
}

func (r *readIndexer) runReadLoop() {
	r.rounds.serve(r.node.cfg.HeartbeatTimeout/50, r.life.stopping)
}

// linearizableView returns a view that includes every write acknowledged before the call.
func (r *readIndexer) linearizableView(ctx context.Context) (*mvcc.View, error) {
	if err := ctx.Err(); err != nil {
		return nil, notStartedError{err}
	}

	for {
		if err := ctx.Err(); err != nil {
			return nil, wrapErrors(ErrNoLeader, err)
		}

		if r.life.isStopping() {
			return nil, r.life.stopReason()
		}

		index, ok := r.awaitRound(ctx)
		if !ok {
			continue
		}

		v, err := r.node.fsm.WaitApplied(ctx, r.life.stopping, index)
		switch {
		case err == nil:
			r.node.replica.markSynced()
			return v, nil
		case r.life.isStopping():
			return nil, r.life.stopReason()
		default:
			return nil, wrapErrors(ErrNoLeader, wrapErrors(errReplicaLags, err))
		}
	}
}

// awaitRound returns the index of the next round. It fails if that round does, if ctx ends or if the node stops.
func (r *readIndexer) awaitRound(ctx context.Context) (index uint64, ok bool) {
	round := r.rounds.joinNext(nil)
	select {
	case <-round.done:
	case <-ctx.Done():
	case <-r.life.stopping:
	}
	round.endWait()

	if !chans.IsClosed(round.done) || round.err != nil {
		return 0, false
	}
	return round.index, true
}

// confirmLeadership calls then after a new round has confirmed this node's leadership and the round's index is applied.
func (r *readIndexer) confirmLeadership(then func(ok bool)) {
	r.rounds.joinNext(func(index uint64, err error) {
		applied := func(v *mvcc.View) bool { return v.Applied >= index }
		switch {
		case err != nil:
			then(false)
		case applied(r.node.fsm.View()):
			then(true)
		case !r.life.goUnlessStopping(func() {
			_, err := r.node.fsm.WaitApplied(r.life.ctx, r.life.stopping, index)
			then(err == nil)
		}):
			then(false)
		}
	})
}

// handleReadIndex answers a follower's request with the result of the next round.
func (r *readIndexer) handleReadIndex(from datadir.NodeID, reply rpc.ReplyFunc) {
	if _, ok := r.node.ReadyTerm(); !ok {
		reply(rpc.NotLeader, nil)
		return
	}

	r.node.transport.FollowerIsWaiting(from)
	r.rounds.joinNext(func(index uint64, err error) {
		if err != nil {
			reply(rpc.NotLeader, nil)
			return
		}
		reply(rpc.OK, codec.AppendUint64(nil, index))
	})
}

// fetchReadIndex runs one round.
func (r *readIndexer) fetchReadIndex() (uint64, error) {
	if r.life.isStopping() {
		return 0, errClosed
	}

	leader, isSelf := r.node.Leader()
	if leader == "" {
		return 0, ErrNoLeader
	}

	// A follower's request takes a round trip, and on the leader waits for the round in progress and for its own.
	timeout := time.NewTimer(r.node.rpcTimeout() + r.node.linkSlack(leader))
	defer timeout.Stop()

	if !isSelf {
		return r.requestIndexFromLeader(leader, timeout.C)
	}

	term, ok := r.node.ReadyTerm()
	if !ok {
		return 0, errUnconfirmed
	}

	index := r.node.raft.CommitIndex()
	if err := r.confirmTermWithQuorum(term, timeout.C); err != nil {
		return 0, err
	}

	if !r.node.IsLeaderInTerm(term) {
		return 0, errUnconfirmed
	}

	return index, nil
}

func (r *readIndexer) requestIndexFromLeader(leader datadir.NodeID, timeout <-chan time.Time) (uint64, error) {
	type reply struct {
		body []byte
		err  error
	}
	replies := make(chan reply, 1)
	r.node.rpc.ClientFor(leader).Call(rpc.KindReadIndex, nil, func(b []byte, err error) { replies <- reply{b, err} })

	select {
	case got := <-replies:
		if got.err != nil {
			return 0, got.err
		}
		d := codec.Decoder{B: got.body}
		index := d.Uint64()
		return index, d.End()
	case <-timeout:
		return 0, errUnconfirmed
	case <-r.life.stopping:
		return 0, errClosed
	}
}

// confirmTermWithQuorum returns nil once a majority of the voters has reported that it is still in term.
func (r *readIndexer) confirmTermWithQuorum(term uint64, timeout <-chan time.Time) error {
	var others []datadir.NodeID
	voters, need := 0, 0
	for _, m := range r.node.raftServers() {
		if m.Suffrage != raft.Voter {
			continue
		}
		voters++
		if datadir.NodeID(m.ID) == r.node.id {
			need-- // this node counts without a request
			continue
		}
		others = append(others, datadir.NodeID(m.ID))
	}

	need += voters/2 + 1
	if need <= 0 {
		return nil
	}

	return r.collectTerms(others, need, term, timeout)
}

// termReply is a voter's term, or 0 if the request has failed.
type termReply struct {
	from datadir.NodeID
	term uint64
}

// collectTerms returns nil once need of the voters have reported term. Each request costs CPU on two nodes, so at
// first it asks only the voters that sufficed last time.
func (r *readIndexer) collectTerms(voters []datadir.NodeID, need int, term uint64, timeout <-chan time.Time) error {
	replies := make(chan termReply, len(voters))
	var unasked []datadir.NodeID
	for _, id := range voters {
		if slices.Contains(r.quickest, id) {
			r.requestTerm(id, replies)
		} else {
			unasked = append(unasked, id)
		}
	}
	r.quickest = r.quickest[:0]

	askAll := func() {
		for _, id := range unasked {
			r.requestTerm(id, replies)
		}
		unasked = nil
	}

	late := time.NewTimer(askAllAfter)
	defer late.Stop()

	for left := len(voters); need > 0; {
		if left < need {
			return errUnconfirmed
		}
		if left-len(unasked) < need {
			askAll()
		}

		select {
		case got := <-replies:
			left--
			if got.term > term {
				return errUnconfirmed
			}
			if got.term == term {
				need--
				r.quickest = append(r.quickest, got.from)
			}
		case <-late.C:
			askAll()
		case <-timeout:
			return errUnconfirmed
		case <-r.life.stopping:
			return errClosed
		}
	}

	return nil
}

func (r *readIndexer) requestTerm(id datadir.NodeID, replies chan<- termReply) {
	r.node.rpc.ClientFor(id).Call(rpc.KindTerm, nil, func(b []byte, err error) {
		d := codec.Decoder{B: b}
		term := d.Uint64()
		if err != nil || d.Err != nil {
			term = 0
		}
		replies <- termReply{id, term}
	})
}
