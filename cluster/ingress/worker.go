package ingress

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/control/duty"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
)

// worker is the addon on a worker. Its gateway serves the snapshots that its server sends.
type worker struct {
	node  *cluster.Node
	log   *slog.Logger
	ttl   time.Duration // of leases
	plane *dataPlane

	feeding duty.Duty
	latest  atomic.Pointer[snapshot]  // nil until a server has answered
	cutOff  atomic.Pointer[time.Time] // since when no server feeds the gateway; nil while one does

	reached   watch.Revision // by the gateway
	confirmed watch.Revision // the worker also has routes to the endpoints of this revision
	awaited   watch.Revision // by the barrier
	isLeaving atomic.Bool
	withdrawn watch.Revision // set when the server has answered isLeaving

	// Each holds one signal.
	applied      chan struct{} // there is a revision to confirm
	stateChanged chan struct{} // there is something to tell the server
}

func openWorker(cfg Config, n *cluster.Node) (cluster.Attachment, error) {
	if err := cfg.complete(n); err != nil {
		return cluster.Attachment{}, err
	}

	plane := newDataPlane(cfg, n)
	if cfg.Workers == nil {
		plane.log.Info("a worker runs no gateway without ingress.Config.Workers; those of the servers reach its pods")
		if err := plane.remove(); err != nil {
			plane.log.Warn("the files of an earlier gateway stay", "error", err)
		}
		return cluster.Attachment{Stats: func() any { return Stats{} }}, nil
	}

	if n.Endpoints == nil {
		return cluster.Attachment{}, fmt.Errorf("ingress: it needs the node's endpoints: %w", cluster.ErrNoStore)
	}
	if err := cfg.tryOut(); err != nil {
		return cluster.Attachment{}, err
	}

	w := &worker{
		node:         n,
		log:          plane.log,
		ttl:          plane.ttl,
		plane:        plane,
		applied:      make(chan struct{}, 1),
		stateChanged: make(chan struct{}, 1),
	}

	w.cutOff.Store(new(time.Now()))
	plane.stopFeeding = w.stopFeeding

	return cluster.Attachment{
		Run:              w.run,
		WaitRevision:     w.waitRevision,
		Shutdown:         w.shutdown,
		DrainConnections: plane.drain,
		Stats:            func() any { return plane.stats() },
		Close:            plane.close,
		Remove:           plane.remove,
	}, nil
}

func (w *worker) run(ctx context.Context) error {
	var wg sync.WaitGroup
	wg.Go(func() { w.plane.run(ctx, w.latest.Load) })
	w.feeding.Run(ctx, w.ttl, w.log, "feeding the gateway", w.feed)

	wg.Wait()
	<-ctx.Done()
	return nil
}

// feed costs the servers one short stream for a worker that is not selected, and another only when the answer may have
// changed.
func (w *worker) feed(ctx context.Context) error {
	pause := retry.Backoff{First: w.ttl / 100, Max: w.ttl / 4}
	for ctx.Err() == nil {
		standing, began := w.describeStanding(ctx), time.Now()
		err := w.followServer(ctx)

		switch {
		case errors.Is(err, raftstore.ErrVersion):
			return err
		case errors.Is(err, raftstore.ErrDenied):
			w.log.Info("this worker runs no gateway", "reason", err)
			w.latest.Store(noGateway)
			w.plane.stopServing(ctx)

			for retry.Sleep(ctx, w.ttl/3) && w.describeStanding(ctx) == standing {
			}
		default: // the node itself reports a lost server
			w.log.Debug("the gateway has lost its server", "error", err)
			if time.Since(began) > w.ttl {
				pause.Reset()
			}
			pause.Wait(ctx)
		}
	}

	return nil
}

// describeStanding changes with all that a server's answer depends on: the worker's labels, and the server's settings,
// which change only with a new connection.
func (w *worker) describeStanding(ctx context.Context) string {
	row, err := w.node.Share.Nodes.Get(ctx, w.node.Name())
	return fmt.Sprint(err == nil, row.Value.Labels, w.node.Stats().Worker.Connects)
}

var errNotSelected = fmt.Errorf("its server does not select it: %w", raftstore.ErrDenied)

// followServer returns when the stream has ended. raftstore.ErrDenied also comes from a server without the addon.
func (w *worker) followServer(ctx context.Context) error {
	c, err := w.node.DialAddon(ctx, "", addonName)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { <-ctx.Done(); c.Close() })
	defer wg.Wait()
	defer cancel()
	defer func() { w.cutOff.CompareAndSwap(nil, new(time.Now())) }()

	updates := json.NewDecoder(c)
	for isFirst := true; ; isFirst = false {
		var u update
		if err := updates.Decode(&u); err != nil {
			return fmt.Errorf("reading the routes from the server: %w", err)
		}
		if err := w.applyUpdate(u, isFirst); err != nil {
			return err
		}

		if isFirst {
			wg.Go(func() { w.confirmRevisions(ctx) })
			wg.Go(func() { w.sendStates(ctx, c) })
		}
	}
}

func (w *worker) applyUpdate(u update, isFirst bool) error {
	if u.Version != protocolVersion {
		return fmt.Errorf("the server sends routes in version %d; this program reads version %d: %w",
			u.Version, protocolVersion, raftstore.ErrVersion)
	}
	if u.IsRefused {
		return errNotSelected
	}

	if isFirst || len(u.Changed) > 0 || len(u.Deleted) > 0 {
		next := &snapshot{rows: rows{}}
		if !isFirst {
			next.rows = maps.Clone(w.latest.Load().rows)
		}

		maps.Copy(next.rows, u.Changed)
		for _, key := range u.Deleted {
			delete(next.rows, key)
		}

		if err := w.plane.serve(next, false); err != nil {
			return err
		}
		w.latest.Store(next)
	}

	w.cutOff.Store(nil)
	w.reached.Set(u.Revision)
	if u.IsWithdrawn {
		w.withdrawn.Set(0)
	}

	chans.Signal(w.applied)
	return nil
}

// confirmRevisions first fetches the namespaces of the backends, since a worker has routes only to the nodes of the
// pods in its share. A fetch waits for the worker's barrier, and so must not hold up the updates. The ticks repeat a
// fetch that has failed.
func (w *worker) confirmRevisions(ctx context.Context) {
	tick := time.NewTicker(w.ttl)
	defer tick.Stop()

	var fetched *snapshot
	for {
		rev, _ := w.reached.Get()
		if current := w.latest.Load(); current != fetched {
			w.fetchNamespaces(ctx, current)
			fetched = current
		}

		w.confirmed.Set(rev)
		chans.Signal(w.stateChanged)

		select {
		case <-w.applied:
		case <-tick.C:
			fetched = nil
		case <-ctx.Done():
			return
		}
	}
}

func (w *worker) fetchNamespaces(ctx context.Context, s *snapshot) {
	isFetched := map[string]bool{}
	for _, service := range s.rows.listServices() {
		if namespace, _, _ := strings.Cut(service, "/"); !isFetched[namespace] {
			isFetched[namespace] = true
			_ = w.node.Internals().FetchNamespace(ctx, namespace) // it fails only with ctx
		}
	}
}

// sendStates leaves the errors of the stream to its reader. The ticks notice a port that has become free.
func (w *worker) sendStates(ctx context.Context, c net.Conn) {
	tick := time.NewTicker(w.ttl / 3)
	defer tick.Stop()

	var sent *workerState
	for {
		state := workerState{IsServing: w.plane.isServing(), Addr: w.plane.boundAddr(), IsLeaving: w.isLeaving.Load()}
		state.Reached, _ = w.confirmed.Get()
		state.Awaited, _ = w.awaited.Get()

		if sent == nil || *sent != state {
			if json.NewEncoder(c).Encode(state) != nil {
				return
			}
			sent = &state
		}

		select {
		case <-w.stateChanged:
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// waitRevision covers the time between two servers, when neither waits for this gateway. It gives up after half a
// lease without a server, since the worker's pods must start without one too.
func (w *worker) waitRevision(ctx context.Context, rev uint64) error {
	if reached, _ := w.reached.Get(); reached >= rev || w.plane.gateway.Load() == nil {
		return nil
	}

	w.awaited.Set(rev)
	chans.Signal(w.stateChanged)

	since := time.Now()
	if cutOff := w.cutOff.Load(); cutOff != nil {
		since = *cutOff
	}

	limited, cancel := context.WithDeadline(ctx, since.Add(w.ttl/2))
	defer cancel()

	_ = w.reached.Wait(limited, rev)
	return ctx.Err()
}

// shutdown has the server take the gateway out of the statuses and of its service.
func (w *worker) shutdown(ctx context.Context) error {
	w.isLeaving.Store(true)
	chans.Signal(w.stateChanged)
	if w.plane.gateway.Load() == nil {
		return nil
	}

	limited, cancel := context.WithTimeout(ctx, w.plane.graceWithin(ctx))
	defer cancel()

	if absent := w.withdrawn.Wait(limited, 0); absent != nil {
		w.log.Warn("the gateway stops before all nodes know of it", "error", absent)
	}

	return w.plane.beginShutdown(ctx)
}

func (w *worker) stopFeeding(ctx context.Context) error {
	err := w.feeding.End(ctx)
	w.reached.Close(errDraining)
	return err
}
