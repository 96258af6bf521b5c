// Package uplink is a worker's side of its server: the one connection, which moves to another server when it fails, the
// share that comes through it, and the calls that go. ../feed/DESIGN.md has the reasons.
package uplink

import (
	"cmp"
	"context"
	cryptorand "crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/link"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/credentials"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Config is what the uplink needs of its node.
type Config struct {
	Hello       workerapi.Hello
	Join        []string
	Network     clusterparts.Network
	Credentials *credentials.Worker
	// Share gets its updates through Journal.
	Share    *feed.Share
	Journal  *feed.Journal
	Interest feed.Interest
	// WaitLocally waits until the node's data planes have reached a revision.
	WaitLocally func(ctx context.Context, rev uint64) error
	// CutOff is called after each failure to find a server. It may change the share, which the next server puts right.
	// It may be nil.
	CutOff func()
	// Welcomed gets each Welcome that has settings. Its error takes the place of the Welcome's Failure. It may be nil.
	Welcomed func(workerapi.Welcome) error
	// FoundTwin gets the reason whenever the worker refuses a server of another cluster, and "" when that server is
	// gone. It must not block. It may be nil.
	FoundTwin func(reason string)
	// SetSuspects gets the nodes to steer traffic away from, whenever they change. It must not block.
	SetSuspects func(nodes []string)
	// ServeRequest gets each stream that a server opens.
	ServeRequest func(context.Context, net.Conn)
	Logger       *slog.Logger
}

// Uplink is safe for concurrent use. Its calls wait for a server, and are repeated on the next, until their context
// ends or Run does.
type Uplink struct {
	cfg      Config
	timings  timing.Timings
	current  chans.Latest[*connection]
	slots    chan struct{} // for the calls that the lease does not depend on
	life     context.Context
	end      context.CancelCauseFunc
	fed      watch.Revision // by a server, and not from the disk
	promised watch.Revision // the share is sure to reach it
	scope    scope
	shunned  map[string]bool // the addresses that have failed lately; one goroutine of Run uses it at a time
	twin     twinNotice
	suspects suspects
	process  atomic.Pointer[workerapi.Process]

	writing            chans.Locks // by pod, or "" for the node: an earlier state must not overtake a later one
	isLeaving          atomic.Bool
	lastFailure        atomic.Pointer[error]
	connects, received atomic.Uint64
}

type connection struct {
	*link.Link
	workerapi.Welcome
	addr       string // as dialed
	fedAt      atomic.Pointer[time.Time]
	pingsOften atomic.Bool
	lastWait   atomic.Int64         // a time.Duration, of the last call that had a patience
	overdue    chan context.Context // of a call that has waited too long; it ends with that call
}

// ErrRestored ends a worker whose revisions mean nothing to its servers. Its journal has to go.
var ErrRestored = fmt.Errorf("cluster: the servers have been restored from a backup; open the worker again: %w",
	raftstore.ErrCluster)

// New returns an uplink that does nothing until Run is called.
func New(cfg Config) *Uplink {
	u := &Uplink{
		cfg:     cfg,
		timings: timing.For(cfg.Hello.Failover),
		slots:   make(chan struct{}, 256),
		shunned: map[string]bool{},
	}

	u.cfg.Hello.Version = workerapi.Version
	u.twin.report = cfg.FoundTwin
	u.suspects.detector = u.newDetector()
	u.process.Store(&workerapi.Process{ID: cryptorand.Text()})
	u.life, u.end = context.WithCancelCause(context.Background())
	u.scope.fetching = map[string]chan struct{}{}
	return u
}

// Run keeps a connection until ctx ends. An error is one with which the node cannot go on. It is called once.
func (u *Uplink) Run(ctx context.Context) (fault error) {
	defer func() { u.end(cmp.Or(fault, context.Cause(ctx), errLeft)); u.scope.awaitFetches() }()
	if u.cfg.Credentials.Cluster() == "" {
		fault = u.presentToken(ctx)
	}

	var next attempt // made while the last connection was still in use
	for pause := (retry.Backoff{First: u.timings.Heartbeat / 2}); fault == nil; {
		began := time.Now()
		if next.c == nil {
			next.c, next.err = u.connectToServer(ctx)
		}

		c, err := next.c, next.err
		next = attempt{}
		if err == nil {
			err = u.useConnection(ctx, c, &next)
		} else if u.cfg.CutOff != nil {
			u.cfg.CutOff()
		}

		fault = u.judgeFailure(ctx, c, err)
		if c.Link != nil && time.Since(began) > u.timings.Lease {
			pause.Reset()
		}

		// Without the slack, the longest pause is within the lease that a new leader gives. With it, the pause is still
		// below the Failover for which that leader waits for the next worker to return.
		pause.Max = min(u.timings.Lease, 10*time.Second) + min(u.suspects.slack(), u.timings.WorkerLease())
		if fault == nil && next.c == nil && !retry.Sleep(ctx, rand.N(pause.Next())) {
			// So the workers of a dead server do not come all at once.
			break
		}
	}

	if ctx.Err() != nil || u.isLeaving.Load() && errors.Is(fault, trust.ErrRevoked) {
		return nil
	}

	return fault
}

var errLeft = fmt.Errorf("cluster: the worker has left: %w", clusterparts.ErrClosed)

func (u *Uplink) presentToken(ctx context.Context) error {
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		return peer.Dial(ctx, u.cfg.Network, peer.Credentials, addr)
	}
	return u.cfg.Credentials.Join(ctx, dial, u.listServers, u.noteFailure)
}

// judgeFailure returns nil if it is worth trying again.
func (u *Uplink) judgeFailure(ctx context.Context, c *connection, err error) error {
	switch {
	case ctx.Err() != nil:
		return nil
	case errors.Is(err, trust.ErrUnknown) && c.Cluster != u.cfg.Credentials.Cluster(): // it has joined after the backup
		if err := u.presentToken(ctx); err != nil {
			return fmt.Errorf("%w; the backup lacks this worker, so it needs a new token for its name: %w",
				ErrRestored, err)
		}
		return nil
	case errors.Is(err, trust.ErrUnknown), errors.Is(err, trust.ErrRevoked):
		return fmt.Errorf("%w: the key of %s: %w", trust.ErrRevoked, u.cfg.Hello.Name, raftstore.ErrRemoved)
	case errors.Is(err, ErrRestored), errors.Is(err, trust.ErrCloned):
		return err
	case u.connects.Load() > 0: // another server has taken it as it is
	case errors.Is(err, raftstore.ErrVersion), errors.As(err, new(*clusterparts.FieldError)):
		return err
	}

	u.noteFailure(err)
	return nil
}

func (u *Uplink) noteFailure(err error) {
	if u.lastFailure.Swap(&err) == nil {
		u.cfg.Logger.Warn("the worker has no server; it keeps trying", "error", err)
	}
}

// useConnection sets next if it has tried to replace the connection.
func (u *Uplink) useConnection(ctx context.Context, c *connection, next *attempt) error {
	if u.Cluster() != c.Cluster {
		if u.cfg.Share.Revision() > 0 {
			c.End(ErrRestored)
			return ErrRestored
		}
		u.cfg.Journal.ChangeHeader(func(h *feed.JournalHeader) { h.Cluster = c.Cluster })
	}

	u.cfg.Logger.Info("the worker has a server", "server", c.Server)
	u.lastFailure.Store(nil)
	u.connects.Add(1)
	ctx, cancel := context.WithCancel(ctx)
	var applied watch.Revision
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()

	stream := c.Open(workerapi.Feed)
	wg.Go(func() { c.End(u.followFeed(c, stream, &applied)) })
	wg.Go(func() { c.End(u.confirmProgress(ctx, stream, &applied)) })
	wg.Go(func() { *next = u.replaceIfSilent(ctx, c) })
	u.current.Set(c)
	defer u.current.Set(nil)
	defer u.suspects.keepFor(c, u.timings.Failover) // by then the leases of dead nodes have ended

	return fmt.Errorf("%s: %w", c.Server, c.Run(ctx))
}

func (u *Uplink) followFeed(c *connection, stream net.Conn, applied *watch.Revision) error {
	q := workerapi.Subscription{Interest: u.cfg.Interest, Digest: u.cfg.Share.Digest(), Revision: u.Revision()}
	q.Namespaces = slices.Concat(q.Namespaces, u.cfg.Journal.Header().Namespaces)
	if err := workerapi.Send(stream, q); err != nil {
		return err
	}

	for isFirst := true; ; isFirst = false {
		update, size, err := feed.ReadUpdate(stream)
		if err != nil {
			return err
		}

		c.fedAt.Store(new(time.Now()))
		u.received.Add(uint64(size))
		u.cfg.Journal.Apply(update)
		if isFirst || slices.ContainsFunc(update.Rows, func(r feed.Row) bool { return r.Key == feed.ServersKey }) {
			if err := u.cfg.Credentials.Remember(knownServers(u.cfg.Share).Authority, u.Cluster()); err != nil {
				u.cfg.Logger.Warn("the worker has not saved what it knows of its servers", "error", err)
			}
		}

		u.fed.Set(update.Revision)
		applied.Set(update.Revision)
	}
}

func (u *Uplink) confirmProgress(ctx context.Context, stream net.Conn, applied *watch.Revision) (err error) {
	for rev := uint64(0); err == nil; {
		if err = applied.Wait(ctx, rev+1); err == nil {
			rev, _ = applied.Get()
			err = u.cfg.WaitLocally(ctx, rev)
		}
		if err == nil {
			_, err = stream.Write(binary.BigEndian.AppendUint64(nil, rev))
		} else if retry.Sleep(ctx, u.timings.Lease) { // a data plane has stopped, which another server would not mend
			err = nil
		}
	}

	return err
}

// Cluster returns the ID of the servers' store, or "" if the worker has never had a server.
func (u *Uplink) Cluster() string { return u.cfg.Journal.Header().Cluster }

// Process returns what tells this worker from a copy of it.
func (u *Uplink) Process() workerapi.Process { return *u.process.Load() }

// WaitServer waits until the worker has one. The error says why it has none.
func (u *Uplink) WaitServer(ctx context.Context) error {
	if _, err := u.awaitConnection(ctx); err != nil {
		return fmt.Errorf("%s: %w", u.DescribeWait(), err)
	}
	return nil
}

// WaitReady waits for the first update from a server.
func (u *Uplink) WaitReady(ctx context.Context) error { return u.fed.Wait(ctx, 0) }

// Revision returns the latest that the worker knows of. It includes the writes of its calls.
func (u *Uplink) Revision() raftstore.Revision {
	promised, _ := u.promised.Get()
	return max(promised, u.cfg.Share.Revision())
}

// WaitRevision waits until the share has reached a revision. A feed is silent about those that do not concern it,
// unless it is asked.
func (u *Uplink) WaitRevision(ctx context.Context, rev raftstore.Revision) error {
	if rev > u.Revision() {
		if _, err := u.notePromise(Call(ctx, u, workerapi.Sync, rev)); err != nil {
			return err
		}
	}
	return u.cfg.Share.WaitRevision(ctx, rev)
}

func (u *Uplink) notePromise(rev raftstore.Revision, err error) (raftstore.Revision, error) {
	u.promised.Set(rev)
	return rev, err
}

// DescribeWait says why the worker has no server, or returns "".
func (u *Uplink) DescribeWait() string {
	if u.current.Get() != nil {
		return ""
	} else if err := u.lastFailure.Load(); err != nil {
		return "it has no server: " + (*err).Error()
	}
	return "it is looking for a server"
}

// Stats is cluster.WorkerStats.
type Stats struct {
	Server        string
	Rows          int
	Connects      uint64
	ReceivedBytes uint64
}

// Stats returns a snapshot.
func (u *Uplink) Stats() Stats {
	return Stats{cmp.Or(u.current.Get(), &connection{}).Server, u.cfg.Share.Len(), u.connects.Load(), u.received.Load()}
}
