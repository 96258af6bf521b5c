package storage

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Event is a change of an object. Old is nil if it was added, and New if it was deleted.
type Event struct {
	Version  kube.Version
	Old, New *kube.Entry
}

// Batch has events in the order of their versions. Its receiver must not modify them.
type Batch struct {
	Events  []Event
	Through kube.Version
	More    bool // follows at once
}

const progressInterval = time.Minute

// Watch yields the changes after a version. Whenever it has caught up, and each minute, it yields an empty Batch. It
// ends with an error: see kube.IsCompacted.
func (s *Store) Watch(ctx context.Context, v *kube.View, after kube.Version) iter.Seq2[Batch, error] {
	return func(yield func(Batch, error) bool) {
		if err := s.sendBatches(ctx, v, after, yield); err != nil {
			yield(Batch{}, err)
		}
	}
}

// sendBatches is the loop of a watch. It returns nil when yield must not be called again.
func (s *Store) sendBatches(
	ctx context.Context, v *kube.View, after kube.Version, yield func(Batch, error) bool,
) error {
	progress := time.NewTicker(progressInterval)
	defer progress.Stop()

	if err := s.followed.Wait(ctx, 0); err != nil {
		return err
	}

	// The last revision of which the client has all events.
	rev := max((after+1).Revision(), 1) - 1
	for {
		next, err := s.stepsAfter(ctx, v, rev)
		if err != nil {
			return err
		}

		for i, step := range next.steps {
			next.steps[i] = nil // a slow watch must not keep the steps that it has sent alive
			events, err := s.eventsOf(ctx, next.feed, step)
			batch := Batch{Events: eventsAfter(events, after), Through: kube.ListVersion(step.rev), More: true}
			if !yield(batch, err) || err != nil {
				return nil
			}
		}

		rev = next.through
		if hasCaughtUp := next.changed != nil; hasCaughtUp {
			if !yield(Batch{Through: max(after, kube.ListVersion(rev))}, nil) {
				return nil
			}

			select {
			case <-next.changed:
			case <-progress.C:
			case <-ctx.Done():
			}
		}

		if err := ctx.Err(); err != nil {
			return err
		}
	}
}

// eventsAfter repeats those with that very version if there are several, since the client may have got only some of
// them.
func eventsAfter(events []Event, after kube.Version) []Event {
	events = events[sort.Search(len(events), func(i int) bool { return events[i].Version >= after }):]
	if len(events) > 0 && events[0].Version == after && (len(events) == 1 || events[1].Version != after) {
		return events[1:]
	}
	return events
}

func (s *Store) eventsOf(ctx context.Context, f *feed, step *step) ([]Event, error) {
	step.mu.Lock()
	defer step.mu.Unlock()

	if step.events != nil {
		return step.events, nil
	}

	before := s.readerAt(ctx, step.rev-1)
	after := s.readerAt(ctx, step.rev)
	known := f.recent.takeBefore(step)

	events := []Event{} // not nil, which would mean that they are yet to be made
	bytes := 0
	for name := range namesOf(f.view, step.keys, before, after) {
		old, isKnown := known[name]
		now, err := after.readEntry(f.view, name)
		if err == nil && !isKnown {
			old, err = before.readEntry(f.view, name)
		}
		if err != nil {
			return nil, err
		}

		events = appendEvents(events, kube.VersionOf(step.rev, name), old, now)
		if cmp.Or(now, old) != nil {
			bytes += 2 * cmp.Or(now, old).Size()
		}

		known[name] = now
		if now == nil || now.Size() > maxRecentBytes {
			delete(known, name)
		}
	}

	if err := cmp.Or(before.err, after.err); err != nil {
		return nil, err
	}

	f.recent.keepAfter(step, known)
	slices.SortFunc(events, func(a, b Event) int { return cmp.Compare(a.Version, b.Version) })
	s.mu.Lock()
	defer s.mu.Unlock()

	step.events = events
	if step.bytes > 0 { // the feed has it
		f.countBytes(step, bytes)
	}

	return events, nil
}

func namesOf(v *kube.View, keys []string, readers ...*reader) map[kube.Name]bool {
	names := make(map[kube.Name]bool, len(keys))
	for _, key := range keys {
		for _, r := range readers {
			for _, name := range v.Names(r, key) {
				names[name] = true
			}
		}
	}
	return names
}

// appendEvents takes an object with another UID for another one, as which a pod that has moved appears.
func appendEvents(events []Event, v kube.Version, old, now *kube.Entry) []Event {
	if old != nil && (now == nil || now.Meta.UID != old.Meta.UID) {
		events = append(events, Event{Version: v - 1, Old: old.At(v - 1)})
		old = nil
	}
	if now != nil && (old == nil || old.Version != now.Version) {
		events = append(events, Event{v, old, now.At(v)})
	}
	return events
}

// recentEntries saves reading again, as the old state of an object, what an earlier step has read as its new one.
type recentEntries struct {
	mu      sync.Mutex
	rev     raftstore.Revision
	entries map[kube.Name]*kube.Entry
}

const (
	maxRecent      = 4096
	maxRecentBytes = 16 << 10
)

func (r *recentEntries) takeBefore(next *step) (entries map[kube.Name]*kube.Entry) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.rev != next.after || r.entries == nil || len(r.entries) > maxRecent {
		return map[kube.Name]*kube.Entry{}
	}
	entries, r.entries = r.entries, nil
	return entries
}

func (r *recentEntries) keepAfter(last *step, entries map[kube.Name]*kube.Entry) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if last.rev > r.rev {
		r.rev, r.entries = last.rev, entries
	}
}

// Each calls f for all objects as if they were added, and then for each change, until ctx ends or something fails.
func (s *Store) Each(ctx context.Context, v *kube.View, f func(Event)) error {
	rev := s.kv.Revision()
	for e, err := range s.Scan(ctx, v, rev, "", "") {
		if err != nil {
			return err
		}
		f(Event{Version: e.Version, New: e})
	}

	for batch, err := range s.Watch(ctx, v, kube.ListVersion(rev)) {
		if err != nil {
			return err
		}
		for _, ev := range batch.Events {
			f(ev)
		}
	}

	return clusterparts.ErrWatchEnded
}
