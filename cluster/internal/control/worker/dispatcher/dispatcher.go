// Package dispatcher is a server's side of its workers. Whatever a worker sends is input: each call is checked against
// the name that its key has in the store, and is limited in size and rate. ../feed/DESIGN.md has the reasons.
package dispatcher

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/link"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/barrier"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Config is what the dispatcher needs of its server.
type Config struct {
	Server   string
	Store    *raftstore.Store
	Tables   *state.Tables
	Timings  timing.Timings
	Settings schema.Agreed
	Network  state.PodNetwork
	Peers    *peer.Endpoint
	Events   *podevents.Outbox
	Barrier  *barrier.Client // of the servers
	// Secure makes the handshake, and returns the ID of the worker's key.
	Secure func(net.Conn) (net.Conn, string, error)
	// IsUp reports whether the server has its own lease. Otherwise it takes no worker, since the others do not ask it
	// for its workers' progress.
	IsUp func() bool
	// WorkerSettings returns what the server tells its workers.
	WorkerSettings func() workerapi.Settings
	// JudgeClock answers workerapi.JudgeClock.
	JudgeClock func(worker string, shown time.Time) string
	// FindAddon returns what serves workers under that name, or nil.
	FindAddon func(name string) func(ctx context.Context, worker string, c net.Conn)
	// CheckWorker is called when a [Dispatcher.Doubt] may have begun. It must not block.
	CheckWorker func(worker string)

	// These are as in cluster.WorkerRules.
	Permissions     func(state.NodeInfo) (read, write []string)
	ProtectedLabels []string
	ConnectRate     int

	Logger *slog.Logger
}

// Dispatcher is safe for concurrent use.
type Dispatcher struct {
	cfg             Config
	opened          time.Time
	handlers        workerapi.Handlers[*session]
	handshakes      pacer
	entrance        turnstile
	index           chans.Latest[*feed.Index]
	policiesSettled watch.Revision // all nodes have the policies of that revision
	hasWorkers      atomic.Bool
	otherServers    serverLinks
	lastTurnedAway  atomic.Pointer[time.Time] // a worker
	lastArrival     atomic.Pointer[time.Time] // of a worker that was taken, or told to come back
	pingsOften      atomic.Bool
	slack           atomic.Int64 // a time.Duration

	mu       sync.Mutex
	sessions map[string]*session
	accounts map[string]*account
	suspects []string
}

// New returns a dispatcher that serves until ctx ends.
func New(ctx context.Context, cfg Config) *Dispatcher {
	awaitRound := func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, cfg.Timings.Heartbeat)
		defer cancel()
		_, _ = cfg.Store.Get(ctx, schema.Settings) // only its duration counts
	}

	d := &Dispatcher{
		cfg:      cfg,
		opened:   time.Now(),
		handlers: newHandlers(),
		sessions: map[string]*session{},
		accounts: map[string]*account{},
		handshakes: pacer{
			interval: time.Second / time.Duration(cfg.ConnectRate),
			burst:    time.Second / 10,
			patience: cfg.Timings.Lease / 4,
		},
		entrance: turnstile{awaitRound: awaitRound, turn: make(chan struct{}, 1)},
		otherServers: serverLinks{
			life:    ctx,
			peers:   cfg.Peers,
			idle:    2 * cfg.Timings.Failover,
			timeout: cfg.Timings.Lease,
			links:   map[string]*link.Link{},
		},
	}

	d.lastArrival.Store(new(time.Time))
	return d
}

// Serve takes workers. It returns when the listener is closed and ctx has ended.
func (d *Dispatcher) Serve(ctx context.Context, l net.Listener) {
	var wg sync.WaitGroup
	defer d.otherServers.awaitEnd()
	defer wg.Wait()

	for {
		c, err := l.Accept()
		if err != nil {
			return
		}

		wg.Go(func() {
			defer c.Close()
			if err := retry.CatchPanic(func() error { return d.serveWorker(ctx, c) }); ctx.Err() == nil {
				d.cfg.Logger.Debug("the connection of a worker has ended", "from", c.RemoteAddr(), "error", err)
			}
		})
	}
}

// awaitFirstWorker waits until the cluster has had a worker, so that one without pays nothing.
func (d *Dispatcher) awaitFirstWorker(ctx context.Context) error {
	for ev, err := range d.cfg.Store.Watch(ctx, raftstore.Range{Prefix: schema.HasWorkers}, raftstore.Local()) {
		if err != nil || ev.Op == clusterparts.Put {
			return err
		}
	}
	return clusterparts.ErrWatchEnded
}

// FollowStore keeps the index.
func (d *Dispatcher) FollowStore(ctx context.Context, pods *table.Cache[*workload.Pod]) error {
	if err := d.awaitFirstWorker(ctx); err != nil {
		return err
	}

	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return d.followKeys(ctx) })
	g.Go(func() error {
		defer d.index.Set(nil)
		cfg := feed.Config{
			Server:  d.cfg.Server,
			Mode:    d.cfg.Network.Mode,
			Store:   d.cfg.Store,
			Pods:    pods,
			Secrets: d.cfg.Tables.Secrets,
		}

		// A dead worker has lost its lease by then, even across an election.
		cfg.Patience = d.cfg.Timings.WorkerLease() + d.cfg.Timings.Lease
		return retry.CatchPanic(func() error { return feed.Follow(ctx, cfg, d.index.Set) })
	})

	return g.Wait()
}

// followKeys ends the connection of a worker that has lost its key.
func (d *Dispatcher) followKeys(ctx context.Context) error {
	for ev, err := range d.cfg.Store.Watch(ctx, raftstore.Range{Prefix: schema.WorkerKeys, KeysOnly: true},
		raftstore.Local()) {
		if err != nil {
			return err
		}

		name := strings.TrimPrefix(ev.Key, schema.WorkerKeys)
		d.mu.Lock()
		s := d.sessions[name]
		if ev.Op == clusterparts.Delete {
			delete(d.accounts, name)
		}
		d.mu.Unlock()

		if s != nil {
			_ = s.checkKey(ctx) // it ends the session
		}
	}

	return nil
}

// WaitShares waits until the server can feed workers at a revision that its store has reached.
func (d *Dispatcher) WaitShares(ctx context.Context, rev uint64) error {
	if !d.HasWorkers() {
		return nil
	}
	_, err := d.awaitIndex(ctx, rev)
	return err
}

// KeepsWorkersWaiting reports whether the server has lately turned a worker away, or is behind with the shares. It
// waits for at most a heartbeat of the store.
func (d *Dispatcher) KeepsWorkersWaiting(ctx context.Context) bool {
	if !d.HasWorkers() {
		return false
	}
	if at := d.lastTurnedAway.Load(); at != nil && time.Since(*at) < d.cfg.Timings.Lease {
		return true
	}

	ctx, cancel := context.WithTimeout(ctx, d.cfg.Timings.Heartbeat)
	defer cancel()

	_, err := d.awaitIndex(ctx, d.cfg.Store.Revision())
	return err != nil
}

// Counts returns how many workers are connected, and how many are too far behind to be waited for.
func (d *Dispatcher) Counts() (connected, lagging int) {
	if x := d.index.Get(); x != nil {
		lagging = x.Lagging()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.sessions), lagging
}
