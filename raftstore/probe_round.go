package raftstore

import (
	"context"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/proof"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// probeRound is a proof with its circumstances.
type probeRound struct {
	proof.Proof
	depth     proof.Depth
	began     time.Time
	under     leadership       // when the round began
	lastIndex uint64           // of the log, likewise
	silent    []datadir.NodeID // they have neither answered nor announced themselves
}

// runRound makes nodes probe themselves and each other. It returns within one and a half times probeTimeout.
//
// The requests use the connections that this node has opened, so a leader learns that nobody can call it.
func (p *prober) runRound(ctx context.Context, nodes []datadir.NodeID) probeRound {
	return p.runRoundAtDepth(ctx, nodes, proof.Full)
}

// runRoundAtDepth is for the periodic rounds. A decision about a voter needs runRound.
func (p *prober) runRoundAtDepth(ctx context.Context, nodes []datadir.NodeID, depth proof.Depth) probeRound {
	n := p.node
	patience := n.probeTimeout(nodes)
	round := probeRound{depth: depth, began: time.Now(), under: *n.leadership.Load(), lastIndex: n.raft.LastIndex()}
	q := proof.Request{Nodes: nodes, Patience: patience, Depth: depth}
	if round.under.leader != "" { // without one, nobody can catch up
		q.Applied = p.findHighestApplied(nodes)
	}

	var mu sync.Mutex
	var calls sync.WaitGroup
	reports := map[datadir.NodeID]proof.Report{}
	for _, id := range nodes {
		calls.Go(func() {
			report, err := p.fetchReport(ctx, id, q)
			if err == nil {
				n.skew.recordProbe(id, report.UnixTime, round.began)
			}

			mu.Lock()
			defer mu.Unlock()

			// An announcement may have been on its way when its node stopped.
			hasAnnounced := n.peerTable.StatusOf(id).ReceivedAt.After(round.began.Add(patience / 8))
			if err == nil {
				reports[id] = report
			} else if !hasAnnounced {
				round.silent = append(round.silent, id)
			}
		})
	}

	calls.Wait()
	round.Proof = proof.New(n.id, nodes, round.silent, reports)
	return round
}

// findHighestApplied looks at the others too, since this node's state machine may be the one that is stuck.
func (p *prober) findHighestApplied(nodes []datadir.NodeID) uint64 {
	highest := p.node.fsm.View().Applied
	for _, id := range nodes {
		highest = max(highest, p.node.peerTable.StatusOf(id).Applied)
	}
	return highest
}

func (p *prober) fetchReport(ctx context.Context, id datadir.NodeID, q proof.Request) (proof.Report, error) {
	n := p.node
	if id == n.id {
		return p.makeReport(ctx, q), nil
	}

	// A report of a probe that has timed out needs some time to arrive.
	waiting, stopWaiting := context.WithTimeout(ctx, q.Patience*3/2)
	defer stopWaiting()

	trying, stopTrying := context.WithTimeout(ctx, q.Patience)
	defer stopTrying()

	// The first call may meet the connection to the node's last process.
	var answer []byte
	var err error
	n.pollUntil(trying, func() bool {
		answer, err = n.callPeer(waiting, id, rpc.KindProbe, q.Encode())
		return err == nil
	})

	if err != nil {
		return proof.Report{}, err
	}

	return proof.DecodeReport(answer)
}

// isOverdue reports whether a follower of this node has missed an announcement.
func (n *raftNode) isOverdue(id datadir.NodeID) bool {
	return id != n.id && time.Since(n.peerTable.StatusOf(id).ReceivedAt) > n.rpcTimeout()+n.linkSlack(id)
}
