package workload

import (
	"context"
	"encoding/json"
	"maps"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// stock is a stockIndex with the watches that feed it. It ends when a watch fails, as each does when its store is
// closed, or when nobody has used it for stockIdleTime.
type stock struct {
	*stockIndex
	store      table.Store
	key, owner string // of the set's row
	decode     func([]byte) (*Pod, error)
	source     atomic.Pointer[sourceSet] // the version that was last decoded

	statusFeed, nodeFeed, podFeed stockFeed

	widenPodWatch context.CancelFunc // for a set that has adopted pods with other names
	done          chan struct{}
	err           error // valid once done is closed

	// Guarded by the mutex of openStocks.
	users  int
	usedAt time.Time
}

const stockIdleTime = time.Minute

// stockFeed is the progress of one watch.
type stockFeed struct {
	reached watch.Revision
	ask     chan struct{}
}

// openStocks lets all tables of one store share a set's stock. Tables are cheap and have no Close, so a program may
// make one for each call.
var openStocks struct {
	sync.Mutex
	byKey map[stockKey]*stock
}

type stockKey struct {
	store any
	owner string
}

// acquireStock returns the stock of a set, or nil if none is open or may be opened. The caller must call release.
func acquireStock(rows *ownedRows, key string, mayOpen bool) *stock {
	id := stockKey{rows.store, rows.prefix + key}
	if !reflect.ValueOf(rows.store).Comparable() {
		id.store = rows
	}

	openStocks.Lock()
	defer openStocks.Unlock()

	if openStocks.byKey == nil {
		openStocks.byKey = map[stockKey]*stock{}
	}

	s := openStocks.byKey[id]
	if s == nil && !mayOpen {
		return nil
	}
	if s == nil {
		s = &stock{
			stockIndex: newStockIndex(), store: rows.store, key: key, owner: id.owner, decode: NewPodDecoder(),
			done: make(chan struct{}),
		}
		for _, feed := range s.listFeeds() {
			feed.ask = make(chan struct{}, 1)
		}

		openStocks.byKey[id] = s
		go s.runWatches(id)
	}

	s.users++
	return s
}

func (s *stock) release() {
	openStocks.Lock()
	defer openStocks.Unlock()
	s.users--
	s.usedAt = time.Now()
}

func (s *stock) listFeeds() [3]*stockFeed {
	return [...]*stockFeed{&s.statusFeed, &s.nodeFeed, &s.podFeed}
}

func (s *stock) runWatches(id stockKey) {
	ctx, stop := context.WithCancelCause(context.Background())
	narrow, widen := context.WithCancel(ctx)
	s.widenPodWatch = widen

	statusKey := statusPrefix + s.owner
	status := raftstore.Range{From: statusKey, To: statusKey + "\x00"}
	nodes := raftstore.Range{Prefix: schema.Nodes}

	var wg sync.WaitGroup
	wg.Go(func() { stop(s.followRange(ctx, status, &s.statusFeed, s.observeStatus, func() {})) })
	wg.Go(func() { stop(s.followRange(ctx, nodes, &s.nodeFeed, s.observeNode, s.forgetNodes)) })
	wg.Go(func() { stop(s.followPods(ctx, narrow)) })

	for isOpen := true; isOpen; {
		hasFailed := !retry.Sleep(ctx, stockIdleTime)

		openStocks.Lock()
		if hasFailed || s.users == 0 && time.Since(s.usedAt) >= stockIdleTime {
			delete(openStocks.byKey, id)
			isOpen = false
		}
		openStocks.Unlock()
	}

	stop(nil)
	wg.Wait()

	s.err = context.Cause(ctx)
	close(s.done)
	for _, feed := range s.listFeeds() {
		feed.reached.Close(s.err)
	}
}

// followPods watches the pods that are named after the set until narrow ends, and then all pods of the namespace.
func (s *stock) followPods(ctx, narrow context.Context) error {
	if err := s.statusFeed.reached.Wait(ctx, 0); err != nil {
		return err
	}

	if narrow.Err() == nil {
		err := s.followRange(narrow, podRangeOf(s.key, false), &s.podFeed, s.observePod, s.forgetPods)
		if narrow.Err() == nil {
			return err
		}
	}

	s.forgetPods()
	return s.followRange(ctx, podRangeOf(s.key, true), &s.podFeed, s.observePod, s.forgetPods)
}

// followRange passes each change to observe, a deletion with a nil value.
func (s *stock) followRange(
	ctx context.Context, r raftstore.Range, feed *stockFeed, observe func(raftstore.KV), reset func(),
) error {
	for ev, err := range s.store.Watch(ctx, r, raftstore.ProgressOn(feed.ask)) {
		switch {
		case err != nil:
			return err
		case ev.Op == clusterparts.Put:
			observe(ev.Value)
		case ev.Op == clusterparts.Delete:
			observe(raftstore.KV{Key: ev.Key})
		case ev.Op == clusterparts.Reset:
			reset()
		default:
			feed.reached.Set(ev.Revision)
		}
	}

	return clusterparts.ErrWatchEnded
}

func (s *stock) observeStatus(row raftstore.KV) {
	var status Status
	_ = json.Unmarshal(row.Value, &status) // without a status, no template is preferred
	if status.Memory.OtherNames {
		s.widenPodWatch()
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	before := s.status
	s.status = status
	if n := len(status.Templates); n > 0 && !hasNewestTemplate(before, status.Templates[n-1].Hash) {
		for _, node := range s.nodes {
			s.changeNode(node, func() {})
		}
	}

	if status.Observed != before.Observed { // the row has changed or is gone
		s.wakeRequests(func(*TakeOptions) bool { return true })
	}
}

func (n nodeRow) isDraining() bool { return n.Draining || n.Status.Draining }

// rankClosing returns stockNode.closing.
func (n nodeRow) rankClosing() int {
	switch {
	case n.isDraining() || n.Status.State != "Up":
		return 2
	case n.Cordoned || n.Status.Cordoned:
		return 1
	}
	return 0
}

func (s *stock) observeNode(row raftstore.KV) {
	name := row.Key[len(schema.Nodes):]

	var info nodeRow
	var labels clusterparts.Labels
	if json.Unmarshal(row.Value, &info) == nil {
		labels = clusterparts.Labels{}
		maps.Copy(labels, info.Status.Labels)
		maps.Copy(labels, info.Labels)
		labels[clusterparts.LabelHostname] = name
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	n := s.nodeNamed(name)
	if !maps.Equal(n.labels, labels) {
		s.wakeRequests(func(o *TakeOptions) bool { return len(o.NodeSelector) > 0 })
	}
	if n.isDraining && !info.isDraining() {
		s.wakeRequests(func(o *TakeOptions) bool { return !o.Protected })
	}

	n.isDraining = info.isDraining()
	s.changeNode(n, func() { n.labels, n.closing = labels, info.rankClosing() })
}

func (s *stock) forgetNodes() {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, n := range s.nodes {
		s.changeNode(n, func() { n.labels = nil })
	}
}

func (s *stock) observePod(row raftstore.KV) {
	key := row.Key[len(podPrefix):]

	var p *Pod
	if status := decodeTakenStatus(row.Value); status != nil {
		p = &Pod{Status: *status}
	}
	if row.Value != nil && (p == nil || !p.isActive() && mayHaveMember(row.Value, "keepFiles")) {
		p, _ = s.decode(row.Value) // a damaged row counts as a missing one
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	switch {
	case p != nil && p.isOnOffer(s.owner):
		s.listReadyPod(key, p, row)
	case p != nil && p.countsForPool(s.owner):
		s.listTakenPod(key, &p.Status)
	default:
		s.unlistPod(key)
	}
}

func (s *stock) forgetPods() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key := range s.pods {
		s.unlistPod(key)
	}
}

func (s *stock) awaitLoaded(ctx context.Context) error { return s.catchUp(ctx, 0) }

// catchUp waits until the index has the pods and the nodes of a revision.
func (s *stock) catchUp(ctx context.Context, rev raftstore.Revision) error {
	feeds := [...]*stockFeed{&s.podFeed, &s.nodeFeed}
	for _, feed := range feeds {
		if reached, _ := feed.reached.Get(); reached < rev {
			chans.Signal(feed.ask)
		}
	}

	for _, feed := range feeds {
		if err := feed.reached.Wait(ctx, rev); err != nil {
			return err
		}
	}

	return nil
}

// awaitPod returns when a request is worth another try, or after the given time.
func (s *stock) awaitPod(ctx context.Context, r *podRequest, most time.Duration) error {
	if s.enqueueRequest(r) {
		return ctx.Err()
	}

	select {
	case <-r.wake:
	case <-time.After(most):
	case <-ctx.Done():
	case <-s.done:
		return s.err
	}

	return ctx.Err()
}
