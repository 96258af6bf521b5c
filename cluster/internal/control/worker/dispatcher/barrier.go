package dispatcher

import (
	"context"
	"encoding/json"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/link"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// settleChange is the barrier for a worker. The start of a pod that no policy names waits for nobody, once all have the
// policies.
func (s *session) settleChange(ctx context.Context, c feed.Change) (none workerapi.None, _ error) {
	// So the revision exists: the servers' rounds would wait for any other for ever.
	x, err := s.awaitIndex(ctx, c.Revision)
	if err != nil {
		return none, err
	}

	switch p := x.Pod(c.Pod); {
	case c.Pod == "":
		if err = s.budget.takeTokens(ctx, costOfRound); err == nil {
			err = s.cfg.Barrier.WaitEverywhere(ctx, c.Revision)
		}
	case p == nil || p.Status.Node != s.worker || s.concernsNobody(x, c):
		return none, nil
	default:
		err = s.cfg.Barrier.WaitSettled(ctx, c.Revision)
	}

	if err != nil {
		return none, err
	}

	return none, s.WaitWorkers(ctx, c)
}

func (d *Dispatcher) concernsNobody(x *feed.Index, c feed.Change) bool {
	isNamed, policiesChanged := x.DescribePolicies(c.Pod)
	settled, _ := d.policiesSettled.Get()
	return c.Pod != "" && !c.Stops && !isNamed && policiesChanged <= settled
}

// HasWorkers reports whether the cluster has ever had one, as far as this server's replica knows.
func (d *Dispatcher) HasWorkers() bool {
	if !d.hasWorkers.Load() && d.cfg.Store.Stats().Synced {
		if _, err := d.cfg.Store.Get(context.Background(), schema.HasWorkers, raftstore.Local()); err == nil {
			d.hasWorkers.Store(true)
		}
	}
	return d.hasWorkers.Load()
}

// WaitWorkers waits until the workers that a change concerns know of it, whichever server they have. The caller has
// waited for the servers themselves. The error is ctx's.
func (d *Dispatcher) WaitWorkers(ctx context.Context, c feed.Change) error {
	for d.HasWorkers() {
		x, err := d.awaitIndex(ctx, c.Revision)
		if err == nil && !d.concernsNobody(x, c) {
			var g errgroup.Group
			for _, server := range x.Servers() {
				g.Go(func() error { return d.waitWorkersOf(ctx, x, server, c) })
			}
			if err = g.Wait(); err == nil && !c.Stops {
				d.policiesSettled.Set(c.Revision)
			}
		}

		if err == nil {
			return nil
		} else if !retry.Sleep(ctx, d.cfg.Timings.Heartbeat/4) {
			return context.Cause(ctx)
		}
	}

	return nil
}

// waitWorkersOf does without the answer of a server that has no workers any more: each has caught up with another, or
// lost its lease.
func (d *Dispatcher) waitWorkersOf(ctx context.Context, x *feed.Index, server string, c feed.Change) error {
	if server == d.cfg.Server {
		return x.WaitConfirmed(ctx, c)
	}

	asking, cancel := context.WithCancel(ctx)
	var checking sync.WaitGroup
	defer checking.Wait()
	defer cancel()

	checking.Go(func() {
		for retry.Sleep(asking, d.cfg.Timings.Heartbeat) {
			if !x.HasWorkers(server) {
				cancel()
			}
		}
	})

	if err := d.otherServers.askServer(asking, server, x.Node(server).Status.Addr, c); x.HasWorkers(server) {
		return err
	}

	return context.Cause(ctx)
}

// BarrierRequest is the name under which a server serves [Dispatcher.AcceptBarrier].
const BarrierRequest = "workers"

// AcceptBarrier is a peer.Handler. On its connection another server asks for the progress of this one's workers.
func (d *Dispatcher) AcceptBarrier(string, json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
	handlers := workerapi.Handlers[*Dispatcher]{}
	workerapi.Handle(handlers, workerapi.Settle,
		func(d *Dispatcher, ctx context.Context, c feed.Change) (none workerapi.None, _ error) {
			x, err := d.index.Await(ctx)
			if err != nil {
				return none, err
			}
			return none, x.WaitConfirmed(ctx, c)
		})

	answer := func(ctx context.Context, request []byte) []byte { return handlers.Answer(ctx, d, request) }
	return func(ctx context.Context, c *peer.Conn) error {
		return link.New(c, link.Config{Idle: 2 * d.otherServers.idle, Answer: answer, MaxCalls: 1 << 16}).Run(ctx)
	}, nil
}

// serverLinks has a link to each server that has been asked lately.
type serverLinks struct {
	life    context.Context
	peers   *peer.Endpoint
	idle    time.Duration
	timeout time.Duration // of a call
	dialing chans.Locks   // by server
	running sync.WaitGroup

	mu    sync.Mutex
	links map[string]*link.Link
}

func (s *serverLinks) askServer(ctx context.Context, server string, addr netip.AddrPort, c feed.Change) error {
	var l *link.Link
	err := s.dialing.With(ctx, server, func() (err error) { l, err = s.findLink(ctx, server, addr); return err })
	if err != nil {
		return err
	}

	// Across a broken link no reply ever comes, and the next dial finds another way.
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()

	if _, err = workerapi.Settle.Call(ctx, l.Call, c); ctx.Err() != nil {
		// It may be dead without knowing it; the other calls are repeated.
		l.End(ctx.Err())
	}

	return err
}

func (s *serverLinks) findLink(ctx context.Context, server string, addr netip.AddrPort) (*link.Link, error) {
	s.mu.Lock()
	l := s.links[server]
	s.mu.Unlock()

	if l != nil && !chans.IsClosed(l.Done()) {
		return l, nil
	}

	c, err := s.peers.DialWithin(ctx, s.life, server, addr, BarrierRequest, true)
	if err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	if s.life.Err() != nil { // which closes c
		return nil, s.life.Err()
	}

	l = link.New(c, link.Config{Dialer: true, Idle: s.idle})
	s.links[server] = l
	s.running.Go(func() { _ = l.Run(s.life) }) // its calls have the error
	return l, nil
}

func (s *serverLinks) awaitEnd() {
	<-s.life.Done()
	s.mu.Lock()
	clear(s.links)
	s.mu.Unlock()
	s.running.Wait()
}
