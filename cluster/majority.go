package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/uplink"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	// majorityPatience lets an election end. With serverPatience, it still gives the caller an answer within 5 s.
	majorityPatience = 4 * time.Second
	serverPatience   = 500 * time.Millisecond
	majorityRecheck  = 250 * time.Millisecond
)

// MajorityError means that a node cannot reach a majority of the servers. A MajorityError matches
// raftstore.ErrNoMajority.
type MajorityError struct {
	Node string
	// Waiting says what the server waits for, as raftstore.Stats.Waiting does. On a worker, that is the worker's
	// server, and Waiting is "" if no server answers.
	Waiting string
}

func (e *MajorityError) Error() string {
	text := fmt.Sprintf("cluster: %s cannot reach a majority of the servers", e.Node)
	if e.Waiting == "" {
		return text
	}
	return text + "; the store waits " + e.Waiting
}

// Unwrap returns raftstore.ErrNoMajority.
func (*MajorityError) Unwrap() error { return raftstore.ErrNoMajority }

// CheckMajority returns nil once a majority of the servers has answered a read. Other calls wait for a majority until
// their ctx ends, so call CheckMajority first where a person waits for the answer.
//
// CheckMajority waits 4 s for an election. It then fails with a *[MajorityError] if the node, or the worker's server,
// knows of no leader, and if the worker's server is silent for another 0.5 s. While there is a leader, CheckMajority
// keeps waiting, so a slow store is not taken for a lost majority.
//
// Errors: a *[MajorityError], [ErrNoStore] if the node has no store and no server, and the errors of the store.
func (n *Node) CheckMajority(ctx context.Context) error { return n.wiring.checkMajority(ctx) }

func (w *wiring) checkMajority(ctx context.Context) error {
	if w.KV == nil {
		return ErrNoStore
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	answer := make(chan error, 1)
	go func() {
		_, err := w.Nodes.Get(ctx, w.name)
		answer <- err
	}()

	timer := time.NewTimer(majorityPatience)
	defer timer.Stop()

	for {
		select {
		case err := <-answer:
			if errors.Is(err, raftstore.ErrNotFound) { // the node is still joining
				return nil
			}
			return err
		case <-timer.C:
			// The answer may come, or ctx may end, while a worker asks its server.
			err := w.role.checkLeaderIsKnown(ctx)
			if err != nil && len(answer) == 0 && ctx.Err() == nil {
				return err
			}
			timer.Reset(majorityRecheck)
		}
	}
}

func (s *server) checkLeaderIsKnown(context.Context) error {
	if waiting := s.Store.Stats().Waiting; waiting != "" {
		return &MajorityError{Node: s.name, Waiting: waiting}
	}
	return nil
}

func (w *worker) checkLeaderIsKnown(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, serverPatience)
	defer cancel()

	waiting, err := uplink.Call(ctx, w.uplink, workerapi.StoreWaiting, workerapi.None{})
	if err != nil || waiting != "" {
		return &MajorityError{Node: w.name, Waiting: waiting}
	}

	return nil
}
