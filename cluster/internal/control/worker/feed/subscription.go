package feed

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Interest says what a worker has use for, besides its pods and what they name.
type Interest struct {
	Services bool `json:"services,omitempty"` // of its pods' namespaces, and of Namespaces
	Policies bool `json:"policies,omitempty"`
	// Namespaces has at most MaxNamespaces names, which may include AllNamespaces.
	Namespaces []string `json:"namespaces,omitempty"`
}

// For [Interest.Namespaces].
const (
	AllNamespaces = "*"
	MaxNamespaces = 1024
)

// Subscription is a worker as its server's index knows it. It outlives the worker's connection for as long as the
// worker's lease names this server, since changes still concern a worker that does not hear of them.
type Subscription struct {
	index   *Index
	worker  string
	reached watch.Revision // by its data planes; closed when the subscription has ended

	// The index's mu guards the rest.
	feed        *Feed // nil without a connection
	roots       set[*topic]
	touchedAt   uint64    // the revision of the last change of its share,
	policyAt    uint64    // and of the last that came with a change of policies
	isUnknown   bool      // it was this server's before the index began, so any change may concern it
	behindFrom  uint64    // it lacks no change before this revision
	behindSince time.Time // when it last made progress; zero unless it has something to confirm
}

// Feed is the updates of a subscription for one connection. It is safe for concurrent use, with one caller of Next at a
// time.
type Feed struct {
	*Subscription
	known *Digest // nil after the first update
	news  chan struct{}

	// The index's mu guards the rest.
	dirty        set[string] // keys: a slow worker gets fewer, later states
	wanted, sent uint64
}

var errReplaced = errors.New("cluster: the worker has connected again")

// Subscribe begins the feed of a worker that has the share with that digest. It ends the worker's earlier one.
func (x *Index) Subscribe(worker string, interest Interest, known Digest) *Feed {
	x.mu.Lock()
	defer x.mu.Unlock()

	s := x.ensureSubscription(worker)
	if s.feed != nil {
		chans.Signal(s.feed.news)
	}

	s.releaseRoots()
	s.feed = &Feed{Subscription: s, known: &known, news: make(chan struct{}, 1), dirty: set[string]{}}
	s.holdRoot(ownRows, worker)
	if x.cfg.Mode == state.Namespaces {
		s.holdRoot(allNodes, "")
	}
	if interest.Policies && x.cfg.Mode == state.Loopback {
		s.holdRoot(allPolicies, "")
	}

	if interest.Policies {
		s.holdRoot(ownPolicies, worker)
	}
	if interest.Services {
		s.holdRoot(ownServices, worker)
	}

	for _, namespace := range interest.Namespaces {
		s.holdRoot(servicesIn, namespace)
	}

	x.wakeTouched(false)
	s.behindFrom = 0
	return s.feed
}

func (x *Index) ensureSubscription(worker string) *Subscription {
	if x.subscriptions[worker] == nil {
		x.subscriptions[worker] = &Subscription{index: x, worker: worker, roots: set[*topic]{}}
	}
	return x.subscriptions[worker]
}

func (s *Subscription) holdRoot(kind topicKind, name string) {
	t := s.index.ensureTopic(topicID{kind, name})
	if _, isRoot := s.roots[t]; !isRoot {
		s.roots[t] = struct{}{}
		s.index.holdTopic(s, t)
	}
}

func (s *Subscription) releaseRoots() {
	for t := range s.roots {
		s.index.releaseTopic(s, t)
	}
	clear(s.roots)
}

func (s *Subscription) touchKey(key string) {
	s.index.touched[s] = struct{}{}
	if s.feed != nil {
		s.feed.dirty[key] = struct{}{}
	}
}

func (x *Index) wakeTouched(byPolicy bool) {
	before, _ := x.reached.Get() // the changes may be of any revision since
	for s := range x.touched {
		s.touchedAt = x.revision
		if s.behindSince.IsZero() {
			s.behindSince, s.behindFrom = time.Now(), before+1
		}
		if byPolicy {
			s.policyAt, x.behindOnPolicy[s] = x.revision, struct{}{}
		}
		if s.feed != nil {
			chans.Signal(s.feed.news)
		}
	}

	x.touched = set[*Subscription]{}
}

func (x *Index) wakeIfWanted(s *Subscription) {
	if s.feed == nil || s.feed.wanted <= x.revision {
		delete(x.wanting, s)
	}
	if s.feed != nil && s.feed.sent < s.feed.wanted {
		chans.Signal(s.feed.news)
	}
}

// setServerOf notes which server a worker's lease names, or "".
func (x *Index) setServerOf(worker, server string) {
	x.workersOf.setMember(x.serverOf[worker], worker, false)
	delete(x.serverOf, worker)
	if server != "" {
		x.serverOf[worker] = server
		x.workersOf.setMember(server, worker, true)
	}

	if s := x.subscriptions[worker]; s != nil {
		x.dropIfGone(s)
	} else if server == x.cfg.Server {
		s = x.ensureSubscription(worker)
		s.isUnknown, s.behindSince, x.behindOnPolicy[s] = true, time.Now(), struct{}{}
	}
}

func (x *Index) dropIfGone(s *Subscription) {
	if s.feed == nil && x.serverOf[s.worker] != x.cfg.Server {
		s.releaseRoots()
		s.reached.Close(errGone)
		delete(x.subscriptions, s.worker)
		delete(x.behindOnPolicy, s)
		delete(x.touched, s)
	}
}

// Close is called when the connection has ended.
func (f *Feed) Close() {
	f.index.mu.Lock()
	defer f.index.mu.Unlock()
	if f.feed == f {
		f.feed = nil
		f.index.dropIfGone(f.Subscription)
	}
}

// Next waits for an update. The first has what the worker lacks. After an error the worker has to subscribe again.
func (f *Feed) Next(ctx context.Context) (Update, error) {
	for {
		u, err := f.readUpdate(ctx)
		if !isCompacted(err) {
			return u, err
		}

		// The history has passed the index's revision, so the same rows are read at a later one.
		if err := f.index.WaitRevision(ctx, f.index.cfg.Store.Revision()); err != nil {
			return Update{}, err
		}
		f.restoreDirty(u.Rows)
	}
}

func (f *Feed) restoreDirty(rows []Row) {
	f.index.mu.Lock()
	defer f.index.mu.Unlock()
	for _, row := range rows {
		f.dirty[row.Key] = struct{}{}
	}
	chans.Signal(f.news)
}

// readUpdate waits for an update. With an error in reading a row, the update has the keys of all its rows.
func (f *Feed) readUpdate(ctx context.Context) (u Update, err error) {
	var stored []string
	for u.Revision == 0 && err == nil {
		select {
		case <-f.news:
			u, stored, err = f.takeDirtyRows()
		case <-f.index.ended:
			err = ErrEnded
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}

	for _, key := range stored {
		row := Row{Key: key}
		if err == nil {
			row, err = f.index.readStored(ctx, key, u.Revision)
		}
		u.Rows = append(u.Rows, Row{key, row.Value, row.Mod})
	}
	if err != nil {
		return u, err
	}

	if f.known != nil {
		u.omitKnown(f.known)
		f.known = nil
	}

	return u, err
}

// takeDirtyRows returns the zero value if no update is due. stored are the keys whose rows the update still lacks.
func (f *Feed) takeDirtyRows() (u Update, stored []string, err error) {
	x := f.index
	x.mu.Lock()
	defer x.mu.Unlock()

	if f.feed != f {
		return u, nil, errReplaced
	} else if len(f.dirty) == 0 && (f.wanted <= f.sent || f.wanted > x.revision) {
		return u, nil, nil
	}

	for key := range f.dirty {
		if isStored, cutDown := x.findRow(f.Subscription, key); isStored {
			stored = append(stored, key)
		} else {
			u.Rows = append(u.Rows, Row{Key: key, Value: cutDown})
		}
	}

	f.dirty, f.sent, u.Revision = set[string]{}, x.revision, x.revision
	return u, stored, nil
}

// Promise sees to an update for a revision that the server's store has reached, even if that does not change the share.
func (f *Feed) Promise(rev uint64) {
	x := f.index
	x.mu.Lock()
	defer x.mu.Unlock()

	f.wanted = max(f.wanted, rev)
	if f.wanted > x.revision {
		x.wanting[f.Subscription] = struct{}{}
		chans.Signal(x.progress)
	} else {
		x.wakeIfWanted(f.Subscription)
	}
}

// AddNamespace adds one to [Interest.Namespaces] if it has any services. Errors: raftstore.ErrDenied beyond a limit.
func (f *Feed) AddNamespace(name string) (hasServices bool, err error) {
	x := f.index
	x.mu.Lock()
	defer x.mu.Unlock()

	if f.feed != f {
		return false, errReplaced
	} else if len(x.services[name]) == 0 {
		return false, nil
	} else if len(f.roots) >= 2*MaxNamespaces {
		return false, fmt.Errorf("%w: the worker has asked for too many namespaces", raftstore.ErrDenied)
	}

	f.holdRoot(servicesIn, name)
	x.wakeTouched(false)
	return true, nil
}

// Unsent returns the number of rows that the next update has to look at.
func (f *Feed) Unsent() int {
	f.index.mu.Lock()
	defer f.index.mu.Unlock()
	return len(f.dirty)
}

// Holds reports whether the share has the key as the store has it.
func (f *Feed) Holds(key string) bool {
	f.index.mu.Lock()
	defer f.index.mu.Unlock()
	isStored, _ := f.index.findRow(f.Subscription, key)
	return isStored
}
