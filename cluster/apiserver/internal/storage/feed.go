package storage

import (
	"context"
	"slices"
	"sort"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// feed has the latest changes of a view's keys, and what has been worked out of them.
type feed struct {
	view   *kube.View
	index  index
	recent recentEntries

	// The store's mu guards the rest.
	since   raftstore.Revision // steps has all after it
	steps   []*step
	bytes   int
	changed chan struct{} // closed at the next step; nil while nobody waits
	used    time.Time
}

// step is a revision that has changed keys of a view.
type step struct {
	after, rev raftstore.Revision // no step lies between them
	keys       []string
	bytes      int // that its feed counts for it, under the store's mu

	mu     sync.Mutex // held while the events are made, for which the other watches wait
	events []Event    // nil until a watch needs them
}

const (
	maxFeedBytes = 16 << 20
	bytesPerKey  = 512
	maxSteps     = 256 // that a watch holds at a time
	// maxIdle is longer than progressInterval, so a watch keeps its feed.
	maxIdle = 5 * time.Minute
)

// Follow feeds the lists and watches until ctx ends or it fails. It may be called again then.
func (s *Store) Follow(ctx context.Context) error {
	rev := s.kv.Revision()
	s.mu.Lock()
	s.revision = rev
	s.dropFeeds(0)
	s.mu.Unlock()

	s.followed.Set(rev)
	for batch, err := range s.kv.History(ctx, raftstore.Range{KeysOnly: true}, rev+1) {
		if err != nil {
			return err
		}

		s.mu.Lock()
		s.revision = max(s.revision, batch.Revision)
		for _, f := range s.feeds {
			if next := newStep(f.view, f.lastChange(), batch); next != nil {
				f.steps = append(f.steps, next)
				f.countBytes(next, len(next.keys)*bytesPerKey)
				f.wakeWatches()
			}
		}
		s.mu.Unlock()

		s.followed.Set(batch.Revision)
	}

	return clusterparts.ErrWatchEnded
}

// DropIdle frees the memory of the views that nobody asks for, until ctx ends.
func (s *Store) DropIdle(ctx context.Context) error {
	for retry.Sleep(ctx, maxIdle) {
		s.mu.Lock()
		s.dropFeeds(maxIdle)
		s.mu.Unlock()
	}
	return ctx.Err()
}

// dropFeeds needs mu.
func (s *Store) dropFeeds(idle time.Duration) {
	for name, f := range s.feeds {
		if time.Since(f.used) >= idle {
			delete(s.feeds, name)
			f.wakeWatches()
		}
	}
}

// feedOf needs mu.
func (s *Store) feedOf(v *kube.View) *feed {
	f := s.feeds[v.Name]
	if f == nil {
		f = &feed{view: v, since: s.revision}
		s.feeds[v.Name] = f
	}
	f.used = time.Now()
	return f
}

func newStep(v *kube.View, after raftstore.Revision, batch raftstore.Batch) *step {
	var keys []string
	for i := range batch.Changes {
		key := batch.Changes[i].KV.Key
		if slices.ContainsFunc(v.Prefixes, func(prefix string) bool { return strings.HasPrefix(key, prefix) }) {
			keys = append(keys, key)
		}
	}

	if keys == nil {
		return nil
	}

	return &step{after: after, rev: batch.Revision, keys: keys}
}

func (f *feed) lastChange() raftstore.Revision {
	if len(f.steps) == 0 {
		return f.since
	}
	return f.steps[len(f.steps)-1].rev
}

// countBytes adds to the size of a step, and drops the oldest steps while the feed is too large.
func (f *feed) countBytes(of *step, n int) {
	of.bytes += n
	f.bytes += n

	for f.bytes > maxFeedBytes {
		first := f.steps[0]
		f.since = first.rev
		f.bytes -= first.bytes
		first.bytes = 0

		f.steps[0] = nil // the array must not keep the step alive
		f.steps = f.steps[1:]
	}
}

func (f *feed) wakeWatches() {
	if f.changed != nil {
		close(f.changed)
		f.changed = nil
	}
}

// stretch is a view's steps from some revision through another.
type stretch struct {
	feed    *feed
	steps   []*step
	through raftstore.Revision
	changed <-chan struct{} // nil if there is more already
}

// stepsAfter reads what the feed no longer has from the store's history, at the cost of the caller.
func (s *Store) stepsAfter(ctx context.Context, v *kube.View, rev raftstore.Revision) (stretch, error) {
	s.mu.Lock()
	f := s.feedOf(v)
	if since := f.since; rev < since {
		s.mu.Unlock()
		return s.replaySteps(ctx, f, rev, since)
	}
	defer s.mu.Unlock()

	steps := f.steps[sort.Search(len(f.steps), func(i int) bool { return f.steps[i].rev > rev }):]
	if len(steps) > maxSteps {
		return stretch{f, slices.Clone(steps[:maxSteps]), steps[maxSteps-1].rev, nil}, nil
	}
	if f.changed == nil {
		f.changed = make(chan struct{})
	}

	return stretch{f, slices.Clone(steps), max(rev, s.revision), f.changed}, nil
}

func (s *Store) replaySteps(ctx context.Context, f *feed, after, until raftstore.Revision) (stretch, error) {
	found := stretch{feed: f}
	for batch, err := range s.kv.History(ctx, raftstore.Range{KeysOnly: true}, after+1) {
		if err != nil {
			return found, err
		}

		if next := newStep(f.view, after, batch); next != nil {
			found.steps = append(found.steps, next)
			after = next.rev
		}

		found.through = batch.Revision
		if found.through >= until || len(found.steps) == maxSteps {
			break
		}
	}

	return found, nil
}

// LastChange returns a revision from which on the views have not changed in the replica. It grows whenever one does.
func (s *Store) LastChange(ctx context.Context, views ...*kube.View) (last raftstore.Revision, _ error) {
	if err := s.followed.Wait(ctx, s.kv.Revision()); err != nil {
		return 0, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, v := range views {
		last = max(last, s.feedOf(v).lastChange())
	}
	return last, nil
}

// Memoize returns build, made to run only if one of the views has changed. So its result is never behind the replica,
// and needs no goroutine. Calls of build do not overlap.
func Memoize[T any](
	s *Store, build func(context.Context) (T, error), views ...*kube.View,
) func(context.Context) (T, error) {
	var value T
	var staleAt raftstore.Revision
	turn := make(chan struct{}, 1) // not a mutex, since build may wait for the store
	return func(ctx context.Context) (none T, _ error) {
		last, err := s.LastChange(ctx, views...)
		if err != nil {
			return none, err
		}

		turn <- struct{}{}
		defer func() { <-turn }()

		if last >= staleAt {
			built, err := build(ctx)
			if err != nil {
				return none, err
			}
			value, staleAt = built, last+1
		}

		return value, nil
	}
}
