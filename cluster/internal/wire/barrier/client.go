// Package barrier waits until the data planes of all nodes have reached a revision. A pod starts behind one, so that
// its first packet meets the right rules everywhere, and stops behind one, so that nobody still sends to it. The node
// that leads is the hub: each node has one connection to it, and one round serves all who wait.
package barrier

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/watch"
	"golang.org/x/sync/errgroup"
)

// Request is the name under which a node serves [Hub.Accept].
const Request = "barrier"

// progress goes from a node to the hub.
type progress struct {
	Want    uint64 `json:"want,omitempty"`    // the node waits for all to reach this revision
	Reached uint64 `json:"reached,omitempty"` // its own data planes have
	// Ping asks for a notice, and promises further pings.
	Ping bool `json:"ping,omitempty"`
}

// notice goes from the hub to a node.
type notice struct {
	Ask        uint64 `json:"ask,omitempty"`        // report when you have reached this revision
	Settled    uint64 `json:"settled,omitempty"`    // reached by all nodes that are up, except those that took too long
	Everywhere uint64 `json:"everywhere,omitempty"` // reached by all nodes that are up
}

// ClientConfig is what a Client needs of its node.
type ClientConfig struct {
	Peers *peer.Endpoint
	// WaitLocally waits until this node's data planes have reached a revision.
	WaitLocally func(ctx context.Context, rev uint64) error
	// Patience limits how long WaitSettled waits for the other nodes.
	Patience time.Duration
	// MaxSilence is how long the hub may leave pings unanswered. It is less than the hub's patience.
	MaxSilence time.Duration
	Logger     *slog.Logger
}

// Client is a node's end of the barrier. It is safe for concurrent use.
type Client struct {
	cfg                 ClientConfig
	settled, everywhere watch.Revision
	changed             chan struct{} // state has to be sent

	mu         sync.Mutex
	state      progress
	disconnect context.CancelFunc
}

// NewClient returns a client that has no hub until TalkTo is called.
func NewClient(cfg ClientConfig) *Client { return &Client{cfg: cfg, changed: make(chan struct{}, 1)} }

// Everywhere returns a revision that all nodes that are up have reached.
func (b *Client) Everywhere() uint64 {
	rev, _ := b.everywhere.Get()
	return rev
}

// WaitEverywhere waits until this node and all that are up have reached a revision.
func (b *Client) WaitEverywhere(ctx context.Context, rev uint64) error {
	if err := b.cfg.WaitLocally(ctx, rev); err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	b.updateProgress(progress{Want: rev})
	return b.everywhere.Wait(ctx, rev)
}

// WaitSettled is WaitEverywhere for the life of a pod. Only this node is waited for without limit: neither one slow
// node nor a missing leader may keep all pods from starting and stopping.
func (b *Client) WaitSettled(ctx context.Context, rev uint64) error {
	b.updateProgress(progress{Want: rev})
	if err := b.cfg.WaitLocally(ctx, rev); err != nil {
		return err
	}

	limited, cancel := context.WithTimeout(ctx, b.cfg.Patience)
	defer cancel()

	if b.settled.Wait(limited, rev) != nil && ctx.Err() == nil {
		b.cfg.Logger.Warn("no leader has confirmed that all nodes know of a pod's change; going on", "revision", rev)
	}

	return ctx.Err()
}

func (b *Client) updateProgress(r progress) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.Want > b.state.Want || r.Reached > b.state.Reached {
		b.state = progress{Want: max(r.Want, b.state.Want), Reached: max(r.Reached, b.state.Reached)}
		chans.Signal(b.changed)
	}
}

// Reconnect gives up the connection, which after a partition may be dead without knowing it.
func (b *Client) Reconnect() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.disconnect != nil {
		b.disconnect()
	}
}

// TalkTo uses the hub of a node until ctx ends, or the connection fails or falls silent. Calls must not overlap.
//
// A broken link ends no connection, and a node that misses a round does not know of it. So the node pings, and its next
// dial finds another way. The hub of an earlier release ignores pings, which only costs a new connection.
func (b *Client) TalkTo(ctx context.Context, hub string, addr netip.AddrPort) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	b.mu.Lock()
	b.disconnect = cancel
	b.mu.Unlock()

	g, ctx := errgroup.WithContext(ctx)
	c, err := b.cfg.Peers.Dial(ctx, hub, addr, Request, true)
	if err != nil {
		return err
	}
	defer c.Close()

	var asked watch.Revision
	g.Go(func() error {
		for {
			var news notice
			_ = c.SetReadDeadline(time.Now().Add(b.cfg.MaxSilence))
			if err := c.ReceiveLine(&news); err != nil {
				return err
			}
			asked.Set(news.Ask)
			b.settled.Set(news.Settled)
			b.everywhere.Set(news.Everywhere)
		}
	})

	g.Go(func() error {
		for rev := uint64(0); ; b.updateProgress(progress{Reached: rev}) {
			if err := asked.Wait(ctx, rev+1); err != nil {
				return err
			}
			rev, _ = asked.Get()
			if err := b.cfg.WaitLocally(ctx, rev); err != nil {
				return err
			}
		}
	})

	g.Go(func() error { return b.sendProgress(ctx, c) })
	return g.Wait()
}

func (b *Client) sendProgress(ctx context.Context, c *peer.Conn) error {
	pings := time.NewTicker(b.cfg.MaxSilence / 3)
	defer pings.Stop()

	for isPing := true; ; {
		b.mu.Lock()
		state := b.state
		b.mu.Unlock()

		state.Ping = isPing
		if err := c.SendLine(state); err != nil {
			return err
		}

		select {
		case <-b.changed:
			isPing = false
		case <-pings.C:
			isPing = true
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
