package ingress

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"math"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
)

// subscriber is a server's end of the stream to a worker's gateway.
type subscriber struct {
	worker string
	end    context.CancelFunc
	wake   chan struct{} // there may be something to send; holds one signal

	state   atomic.Pointer[workerState] // nil before the worker's first
	reached watch.Revision
	missed  atomic.Uint64 // the barrier does not wait for the worker until it has reached this revision

	isGoing     atomic.Bool    // its offer is to be deleted for good
	absentAt    watch.Revision // set once that has happened
	isWithdrawn atomic.Bool    // all nodes know of that
}

// subscribers are those of one server. It is safe for concurrent use.
type subscribers struct {
	changed chan struct{} // an offer may have to change; holds one signal

	mu       sync.Mutex
	byWorker map[string]*subscriber
}

func newSubscribers() *subscribers {
	return &subscribers{changed: make(chan struct{}, 1), byWorker: map[string]*subscriber{}}
}

// add ends the worker's earlier stream, so that a worker cannot pile them up.
func (all *subscribers) add(s *subscriber) {
	all.mu.Lock()
	defer all.mu.Unlock()

	if earlier := all.byWorker[s.worker]; earlier != nil {
		earlier.end()
	}
	all.byWorker[s.worker] = s
}

func (all *subscribers) remove(s *subscriber) {
	all.mu.Lock()
	defer all.mu.Unlock()

	if all.byWorker[s.worker] == s {
		delete(all.byWorker, s.worker)
	}
}

func (all *subscribers) list() []*subscriber {
	all.mu.Lock()
	defer all.mu.Unlock()
	return slices.Collect(maps.Values(all.byWorker))
}

func (all *subscribers) wakeAll() {
	for _, s := range all.list() {
		chans.Signal(s.wake)
	}
}

func (a *addon) selects(ctx context.Context, worker string, opts ...raftstore.ReadOption) (bool, error) {
	if a.Workers == nil {
		return false, nil
	}

	row, err := a.node.Nodes.Get(ctx, worker, opts...)
	if errors.Is(err, raftstore.ErrNotFound) {
		return false, nil
	}
	if err != nil {
		return false, err
	}

	return a.selectsNode(row.Value), nil
}

// selectsNode does not go by the labels that a worker gives itself.
func (a *addon) selectsNode(n cluster.NodeInfo) bool {
	n.Status.Labels = nil
	return a.Workers.Matches(n.AllLabels())
}

// serveWorker feeds the gateway of a selected worker. After any error the worker dials again.
func (a *addon) serveWorker(ctx context.Context, worker string, c net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(ctx, func() { c.Close() })()

	// Most workers are refused, and must not cost a round of the store.
	isSelected, err := a.selects(ctx, worker, raftstore.Local())
	if isSelected {
		isSelected, err = a.selects(ctx, worker)
	}
	if err != nil {
		return
	}

	if !isSelected {
		refuseWorker(c)
		return
	}

	// After that read, this revision is at least what another server has sent to the worker.
	if a.waitOwnGateway(ctx, a.node.Store.Revision()) != nil {
		return
	}

	s := &subscriber{worker: worker, end: cancel, wake: make(chan struct{}, 1)}
	a.subscribers.add(s)
	defer a.subscribers.remove(s)

	var wg sync.WaitGroup
	wg.Go(func() {
		defer cancel()
		a.receiveStates(ctx, s, c, &wg)
	})

	a.sendUpdates(ctx, s, c)
	cancel()
	s.reached.Close(context.Canceled)
	wg.Wait()
}

func refuseWorker(c net.Conn) {
	_ = json.NewEncoder(c).Encode(update{Version: protocolVersion, IsRefused: true}) // otherwise it asks again
}

// sendUpdates checks before each update that the worker is still selected.
func (a *addon) sendUpdates(ctx context.Context, s *subscriber, c net.Conn) {
	tick := time.NewTicker(a.ttl / 3)
	defer tick.Stop()

	sent, last := &snapshot{}, update{}
	for {
		current, rev := a.feeder.Load().export()
		isSelected, err := a.selects(ctx, s.worker, raftstore.Local())
		if err != nil || current == nil {
			return
		}

		if !isSelected {
			s.missed.Store(math.MaxUint64)
			a.withdrawWorker(ctx, s)
			refuseWorker(c)
			return
		}

		next := update{Version: protocolVersion, Revision: rev, IsWithdrawn: s.isWithdrawn.Load()}
		if current != sent || next.Revision != last.Revision || next.IsWithdrawn != last.IsWithdrawn {
			last = next
			if current != sent {
				next.Changed, next.Deleted = current.rows.changesSince(sent.rows)
			}

			if json.NewEncoder(c).Encode(next) != nil {
				return
			}
			sent = current
		}

		select {
		case <-s.wake:
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

func (a *addon) receiveStates(ctx context.Context, s *subscriber, c net.Conn, wg *sync.WaitGroup) {
	lines := bufio.NewScanner(c)
	lines.Buffer(nil, maxWorkerState)

	var last workerState
	for hasLeft := false; lines.Scan(); {
		state := new(workerState)
		if json.Unmarshal(lines.Bytes(), state) != nil {
			return
		}

		s.state.Store(state)
		s.reached.Set(state.Reached)
		if state.Awaited > state.Reached {
			a.feeder.Load().askForProgress()
		}
		if state.IsServing != last.IsServing || state.Addr != last.Addr {
			chans.Signal(a.subscribers.changed)
		}

		if state.IsLeaving && !hasLeft {
			hasLeft = true
			wg.Go(func() { a.withdrawWorker(ctx, s) })
		}
		last = *state
	}
}

// withdrawWorker returns when no node sends to the worker's gateway any more, or after a lease.
func (a *addon) withdrawWorker(ctx context.Context, s *subscriber) {
	ctx, cancel := context.WithTimeout(ctx, a.ttl)
	defer cancel()

	s.isGoing.Store(true)
	chans.Signal(a.subscribers.changed)

	if s.absentAt.Wait(ctx, 0) == nil && a.Service != "" {
		rev, _ := s.absentAt.Get()
		_ = a.node.WaitRevision(ctx, rev) // the gateway goes all the same
	}

	s.isWithdrawn.Store(true)
	chans.Signal(s.wake)
}

// waitSubscribers gives up on a worker after half a lease, since a worker is not trusted with stopping the cluster.
func (a *addon) waitSubscribers(ctx context.Context, rev uint64) error {
	all := a.subscribers.list()
	if len(all) == 0 {
		return nil
	}

	limited, cancel := context.WithTimeout(ctx, a.ttl/2)
	defer cancel()

	for _, s := range all {
		missed := s.missed.Load()
		if reached, _ := s.reached.Get(); reached < missed {
			continue
		}

		err := s.reached.Wait(limited, rev)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if errors.Is(err, context.DeadlineExceeded) && s.missed.CompareAndSwap(missed, max(rev, 1)) {
			a.log.Warn("a worker's gateway lags, and is not waited for until it has caught up", "worker", s.worker)
		}
	}

	return nil
}
