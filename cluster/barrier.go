package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
	"golang.org/x/sync/errgroup"
)

// A barrier waits until the data planes of all nodes have reached a revision. A pod starts behind one, so that its first packet
// meets the right rules everywhere, and stops behind one, so that nobody still sends to it. The node that leads is the hub: each
// node has one connection to it, and one round serves all who wait.

// barrierRequest goes from a node to the hub.
type barrierRequest struct {
	Want    uint64 `json:"want,omitempty"`    // the node waits for all to reach this revision
	Reached uint64 `json:"reached,omitempty"` // its own data planes have
}

// barrierNotice goes from the hub to a node.
type barrierNotice struct {
	Ask        uint64 `json:"ask,omitempty"`        // report when you have reached this revision
	Settled    uint64 `json:"settled,omitempty"`    // reached by all nodes that are up, except those that took too long
	Everywhere uint64 `json:"everywhere,omitempty"` // reached by all nodes that are up
}

// barrierClient is a node's end of the barrier.
type barrierClient struct {
	node                *Node
	settled, everywhere watch.Revision
	changed             chan struct{} // state has to be sent

	mu         sync.Mutex
	state      barrierRequest
	disconnect context.CancelFunc
}

func newBarrierClient(n *Node) *barrierClient {
	return &barrierClient{node: n, changed: make(chan struct{}, 1)}
}

func signalChange(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// WaitRevision waits until the names, proxies and policies of all nodes that are Up, and of this one, have reached a revision, such
// as the one that a Put returned. Errors: ctx's, and why the node stopped.
func (n *Node) WaitRevision(ctx context.Context, rev raftstore.Revision) error {
	ctx, cancel := n.untilStopped(ctx)
	defer cancel()
	if err := n.waitLocally(ctx, rev); err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	n.barrier.updateRequest(barrierRequest{Want: rev})
	return n.barrier.everywhere.Wait(ctx, rev)
}

// untilStopped returns a context that also ends when the node stops, with the reason as its cause.
func (n *Node) untilStopped(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	stop := context.AfterFunc(n.ctx, func() { cancel(context.Cause(n.ctx)) })
	return ctx, func() { stop(); cancel(nil) }
}

// awaitSettled is WaitRevision for the life of a pod. Only this node is waited for without limit: neither one slow node nor a missing
// leader may keep all pods from starting and stopping.
func (b *barrierClient) awaitSettled(ctx context.Context, rev raftstore.Revision) error {
	b.updateRequest(barrierRequest{Want: rev})
	if err := b.node.waitLocally(ctx, rev); err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, b.node.cfg.Failover)
	defer cancel()
	if b.settled.Wait(limited, rev) != nil && ctx.Err() == nil {
		b.node.log.Warn("no leader has confirmed that all nodes know of a pod's change; going on", "revision", rev)
	}
	return ctx.Err()
}

func (b *barrierClient) updateRequest(r barrierRequest) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.Want > b.state.Want || r.Reached > b.state.Reached {
		b.state = barrierRequest{max(r.Want, b.state.Want), max(r.Reached, b.state.Reached)}
		signalChange(b.changed)
	}
}

// reconnectToHub gives up the connection, which after a partition may be dead without knowing it.
func (b *barrierClient) reconnectToHub() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.disconnect != nil {
		b.disconnect()
	}
}

// followLeader keeps a connection to whichever node leads, until ctx ends.
func (b *barrierClient) followLeader(ctx context.Context) error {
	n := b.node
	var wg sync.WaitGroup
	leave := func() {}
	defer func() { leave(); wg.Wait() }()
	for leader, err := range n.Store.Observe(ctx, schema.Leader) {
		leave()
		wg.Wait()
		if err != nil {
			return err
		}
		var hub candidate
		_ = json.Unmarshal(leader.Value, &hub) // without a leader there is no value
		if n.leadership.setLeader(hub.Name); hub.Name == "" {
			continue
		}
		term, cancel := context.WithCancel(ctx)
		leave = cancel
		wg.Go(func() {
			n.repeatLoop(term, "barrier", func(ctx context.Context) error {
				return fmt.Errorf("%w: %w", errQuietRetry, b.talkToHub(ctx, hub)) // the hub names the nodes that it misses
			})
		})
	}
	return nil
}

func (b *barrierClient) talkToHub(ctx context.Context, hub candidate) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	b.mu.Lock()
	b.disconnect = cancel
	b.mu.Unlock()
	g, ctx := errgroup.WithContext(ctx)
	c, release, err := b.node.dialNode(ctx, hub.Name, hub.Addr, nodeRequest{Barrier: true})
	if err != nil {
		return err
	}
	defer release()
	var asked watch.Revision
	g.Go(func() error {
		for {
			var notice barrierNotice
			if err := c.receiveLine(&notice); err != nil {
				return err
			}
			asked.Set(notice.Ask)
			b.settled.Set(notice.Settled)
			b.everywhere.Set(notice.Everywhere)
		}
	})
	g.Go(func() error {
		for rev := uint64(0); ; b.updateRequest(barrierRequest{Reached: rev}) {
			if err := asked.Wait(ctx, rev+1); err != nil {
				return err
			}
			rev, _ = asked.Get()
			if err := b.node.waitLocally(ctx, rev); err != nil {
				return err
			}
		}
	})
	g.Go(func() error {
		for {
			b.mu.Lock()
			state := b.state
			b.mu.Unlock()
			if err := c.sendLine(state); err != nil {
				return err
			}
			select {
			case <-b.changed:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	})
	return g.Wait()
}
