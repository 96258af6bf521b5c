package raftstore

import (
	"bytes"
	"context"
	"time"
)

// askLeader sends one request to the leader, which must be another node.
func (n *raftNode) askLeader(ctx context.Context, kind byte, body []byte) ([]byte, error) {
	leader, isSelf := n.Leader()
	if leader == "" || isSelf {
		return nil, ErrNoLeader
	}

	type response struct {
		body []byte
		err  error
	}
	responses := make(chan response, 1)
	n.rpc.ClientFor(leader).Call(kind, body, func(b []byte, err error) { responses <- response{bytes.Clone(b), err} })

	tick := time.NewTicker(n.cfg.HeartbeatTimeout / 10)
	defer tick.Stop()

	// A dead leader's connection times out long after the election.
	for current := leader; current == leader; current, _ = n.Leader() {
		select {
		case got := <-responses:
			return got.body, got.err
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-tick.C:
		}
	}
	return nil, ErrNoLeader
}

// pauseForLeader waits before a call that needs the leader is retried. Errors: the same as for interruption.
func (n *raftNode) pauseForLeader(ctx context.Context) error {
	_ = n.life.sleepUnlessStopped(ctx, n.cfg.HeartbeatTimeout/50)
	return n.interruption(ctx)
}

// interruption returns the reason why the store stopped, ctx's error joined with ErrNoLeader, or nil.
func (n *raftNode) interruption(ctx context.Context) error {
	if err := n.life.errIfStopping(); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return wrapErrors(ErrNoLeader, err)
	}
	return nil
}
