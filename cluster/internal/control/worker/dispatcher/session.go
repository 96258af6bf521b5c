package dispatcher

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/internal/control/heartbeat"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/link"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
)

// session is one connection of a worker.
type session struct {
	*Dispatcher
	*account
	worker  string
	from    netip.AddrPort
	process workerapi.Process // as of the Hello
	row     heartbeat.Row
	link    *link.Link
	began   time.Time
	feed    chans.Latest[*feed.Feed]

	promised                watch.Revision // by the results of calls
	subscribed, hasCaughtUp atomic.Bool
	servedFor               atomic.Int64  // from began until the server was last found Up and able to feed it
	goodKeyRow              atomic.Uint64 // its revision, so that a renewal need not decode it
	isSupported             atomic.Bool   // the node's session is of a supported release
	guests                  atomic.Int32

	life      context.Context // ends with the connection
	signing   sync.WaitGroup
	isSigning atomic.Bool
}

const (
	maxCalls       = 512
	maxStreams     = 64
	updateInterval = 5 * time.Millisecond
)

func (d *Dispatcher) readKey(ctx context.Context, worker, keyID string) error {
	get := func(key string) (raftstore.KV, error) { return d.cfg.Store.Get(ctx, key, raftstore.Local()) }
	_, err := trust.ReadWorkerGrant(get, schema.WorkerKeys+worker, keyID)
	return d.hideOwnEnd(err)
}

// hideOwnEnd keeps a worker from taking for its own the reason why this server's store has stopped, such as
// raftstore.ErrRemoved.
func (d *Dispatcher) hideOwnEnd(err error) error {
	if err != nil {
		if _, stopped := d.cfg.Store.Get(context.Background(), schema.Settings, raftstore.Local()); stopped != nil {
			return workerapi.ErrUnavailable
		}
	}
	return err
}

// checkKey ends the session unless the worker's key is still good.
func (s *session) checkKey(ctx context.Context) error {
	_, noRevocation := s.cfg.Store.Get(ctx, schema.Grants+s.row.Credential, raftstore.Local())
	kv, err := s.cfg.Store.Get(ctx, schema.WorkerKeys+s.worker, raftstore.Local())
	if err == nil && kv.Mod == s.goodKeyRow.Load() && errors.Is(noRevocation, raftstore.ErrNotFound) {
		return nil
	}

	if err := s.readKey(ctx, s.worker, s.row.Credential); err != nil {
		s.link.End(err)
		return err
	}

	s.goodKeyRow.Store(kv.Mod)
	return nil
}

// newSession ends the worker's earlier one.
func (d *Dispatcher) newSession(c net.Conn, from netip.AddrPort, hello workerapi.Hello, keyID string) *session {
	cfg := &d.cfg
	s := &session{Dispatcher: d, worker: hello.Name, began: time.Now(), row: heartbeat.Row{
		Store: cfg.Store, Nodes: cfg.Tables.Nodes, Node: hello.Name, Credential: keyID, Server: cfg.Server,
		Timings: timing.For(hello.Failover), Settings: cfg.Settings, Pods: cfg.Network.Pods,
	}}
	s.from, s.process = from, hello.Process
	s.link = link.New(c, link.Config{
		Idle:       s.row.Timings.Restart,
		Answer:     s.answerCall,
		MaxCalls:   maxCalls,
		Accept:     s.serveStream,
		MaxStreams: maxStreams,
		Pings:      s.newPings(),
	})

	d.mu.Lock()
	earlier := d.sessions[s.worker]
	s.account = cmp.Or(d.accounts[s.worker], newAccount(cfg.Timings))
	d.sessions[s.worker], d.accounts[s.worker] = s, s.account
	s.link.Notify(d.encodeNotice())
	d.mu.Unlock()

	if earlier != nil {
		earlier.link.End(errors.New("the worker has connected again"))
	}

	return s
}

func (d *Dispatcher) removeSession(s *session) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.sessions[s.worker] == s {
		delete(d.sessions, s.worker)
	}
}

func (s *session) serveStream(ctx context.Context, name string, c net.Conn) {
	switch addon, isAddon := strings.CutPrefix(name, workerapi.Addon); {
	case name == workerapi.Feed && !s.subscribed.Swap(true):
		s.link.End(s.serveFeed(ctx, c))
	case name == workerapi.Store:
		s.serveGuest(ctx, c)
	case isAddon:
		serve, err := s.cfg.FindAddon(addon), s.budget.takeTokens(ctx, 1)
		if serve == nil {
			err = fmt.Errorf("%w: %s has no addon %.40q that serves workers", raftstore.ErrDenied, s.cfg.Server, addon)
		}
		if workerapi.Send(c, workerapi.Describe(err)) == nil && err == nil {
			serve(ctx, s.worker, c)
		}
	}
}

func (s *session) serveFeed(ctx context.Context, c net.Conn) error {
	f, err := s.subscribeWorker(ctx, c)
	if err != nil {
		return err
	}
	defer f.Close()

	s.feed.Set(f)
	promised, _ := s.promised.Get()
	f.Promise(promised)
	var confirming sync.WaitGroup
	defer confirming.Wait()
	defer c.Close()

	confirming.Go(func() { s.link.End(s.receiveProgress(ctx, c, f)) })
	for {
		u, err := f.Next(ctx)
		if err == nil {
			_, err = c.Write(u.Encode())
		}
		if err != nil {
			return err
		}
		retry.Sleep(ctx, updateInterval)
	}
}

func (s *session) subscribeWorker(ctx context.Context, c net.Conn) (*feed.Feed, error) {
	var q workerapi.Subscription
	receiveErr := workerapi.Receive(c, &q)
	limitErr := s.budget.takeTokens(ctx, costOfShare) // a malformed request counts against the budget too
	if err := cmp.Or(receiveErr, limitErr); err != nil {
		return nil, err
	}

	if len(q.Namespaces) > feed.MaxNamespaces {
		return nil, errors.New("the worker asks for too many namespaces")
	}

	x, err := s.awaitIndex(ctx, max(q.Revision, s.cfg.Store.Revision()))
	if err != nil {
		return nil, err
	}

	f := x.Subscribe(s.worker, q.Interest, q.Digest)
	_ = s.budget.takeTokens(ctx, f.Unsent()/100) // its next calls pay for a large share
	return f, nil
}

func (d *Dispatcher) awaitIndex(ctx context.Context, rev uint64) (*feed.Index, error) {
	x, err := d.index.Await(ctx)
	if err != nil {
		return nil, err
	}
	return x, x.WaitRevision(ctx, rev)
}

func (s *session) receiveProgress(ctx context.Context, c net.Conn, f *feed.Feed) error {
	for number := make([]byte, 8); ; {
		if _, err := io.ReadFull(c, number); err != nil {
			return err
		}

		f.Confirm(binary.BigEndian.Uint64(number))
		if !s.hasCaughtUp.Swap(true) {
			s.signLeaseSoon()
		}

		if err := s.upkeep.takeTokens(ctx, 1); err != nil {
			return err
		}
	}
}

// signLeaseSoon does not wait for the write: a renewal that did would be late on slow disks, and the worker would move.
func (s *session) signLeaseSoon() {
	if s.isSigning.Swap(true) {
		return
	}

	s.signing.Go(func() {
		defer s.isSigning.Store(false)
		_, _ = s.signLease(s.life, false) // each renewal tries again
	})
}

// signLease makes the worker's lease name this server, if it has one and is not Away. Until then the server that it had
// before answers for it in barriers. With always there is a write in any case.
func (s *session) signLease(ctx context.Context, always bool) (raftstore.Revision, error) {
	return s.cfg.Store.Update(ctx, func(tx *raftstore.Tx) error {
		kv, _ := tx.Get(schema.Leases + s.worker)
		if len(kv.Value) > 0 && (always || string(kv.Value) != s.cfg.Server) {
			tx.Put(kv.Key, []byte(s.cfg.Server), raftstore.OnLease(kv.Lease))
		}
		return nil
	})
}
