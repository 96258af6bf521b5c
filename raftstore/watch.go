package raftstore

import (
	"context"
	"errors"
	"iter"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/watch"
)

// WatchOption configures [Store.Watch] or [Store.History]. Watch also accepts a [ReadOption], which selects its initial
// snapshot.
type WatchOption interface{ applyToWatch(*watchOptions) }

type watchOptions struct {
	read             []ReadOption
	progressRequests <-chan struct{}
	filter           watch.HistoryFilter
	bookmark         *watch.Bookmark
}

type watchOption func(*watchOptions)

func (f watchOption) applyToWatch(o *watchOptions) { f(o) }

// ProgressOn requests progress notifications. For each value received from ask, Watch sends Progress and History sends
// an empty Batch, as soon as everything that this node had at that time is delivered. The watch receives from ask only
// while it is idle, so give the channel a buffer of one and send without blocking.
func ProgressOn(ask <-chan struct{}) WatchOption {
	return watchOption(func(o *watchOptions) { o.progressRequests = ask })
}

// Prev makes History include the previous key and value in each change.
func Prev() WatchOption { return watchOption(func(o *watchOptions) { o.filter.Prev = true }) }

// NoPuts makes History leave out puts.
func NoPuts() WatchOption { return watchOption(func(o *watchOptions) { o.filter.NoPuts = true }) }

// NoDeletes makes History leave out deletions.
func NoDeletes() WatchOption { return watchOption(func(o *watchOptions) { o.filter.NoDeletes = true }) }

// InOpOrder makes History report the changes of a transaction in the order of its operations, as etcd does, and the
// changes of one operation by key.
func InOpOrder() WatchOption { return watchOption(func(o *watchOptions) { o.filter.OpOrder = true }) }

// stored: v0.2.0. Despite InOpOrder, revisions that reached this node in a snapshot or backup of that release or an
// earlier one stay sorted by key.

// Bookmark is an option of [Store.History] for a consumer that leaves the loop while it is busy, so as to hold no
// changes meanwhile. The store goes on treating the consumer as a slow one. The next call with the same Bookmark, range
// and options can therefore begin at the last Batch, or after it, even if writes of other keys have had that compacted.
//
// The zero value is ready for use, by one call at a time. A client ignores a Bookmark.
type Bookmark struct{ mark watch.Bookmark }

func (b *Bookmark) applyToWatch(o *watchOptions) {
	if b != nil {
		o.bookmark = &b.mark
	}
}

// Close releases what the store keeps for the Bookmark. No call may be using the Bookmark.
func (b *Bookmark) Close() { b.mark.Close() }

// collectWatchOptions validates the arguments that Watch and History share.
func collectWatchOptions(call string, r Range, opts []WatchOption) (watchOptions, error) {
	var o watchOptions
	err := r.validateForCall(call)
	for _, f := range opts {
		if f == nil {
			err = errors.Join(err, argumentError(call, "WatchOption", "is nil"))
			continue
		}
		f.applyToWatch(&o)
	}

	if r.Limit != 0 || r.Reverse {
		err = errors.Join(err, argumentError(call, "Range", "a watch has no Limit and no Reverse"))
	}

	return o, err
}

func checkWatchArguments(r Range, opts []WatchOption) (watchOptions, error) {
	o, err := collectWatchOptions("Watch", r, opts)
	if o.filter != (watch.HistoryFilter{}) || o.bookmark != nil {
		err = errors.Join(err, argumentError("Watch", "WatchOption",
			"a Bookmark, InOpOrder, Prev, NoPuts and NoDeletes are for History"))
	}
	return o, err
}

func checkHistoryArguments(r Range, from Revision, opts []WatchOption) (watchOptions, error) {
	o, err := collectWatchOptions("History", r, opts)
	if len(o.read) > 0 {
		err = errors.Join(err, argumentError("History", "WatchOption", "a ReadOption is for Watch"))
	}
	if from == 0 {
		err = errors.Join(err, argumentError("History", "from", "is 0; revisions begin at 1"))
	}
	return o, err
}

func (s *Store) newSubscription(r Range, o watchOptions) watch.Subscription {
	return watch.Subscription{
		Hub:              s.node.fsm.Hub,
		View:             s.node.fsm.View,
		Span:             r.toKeySpan(),
		KeysOnly:         r.KeysOnly,
		Bookmark:         o.bookmark,
		ProgressRequests: o.progressRequests,
		Err:              s.life.errIfStopping,
	}
}

// Watch follows a range. The watch sends a Put for each existing key, Synced, and then every change in order. Progress
// follows the last change of a revision, and also covers revisions that did not touch the range; one Progress may stand
// for several revisions. An idle watch gets Progress at most about ten times a second, and less often on a node with
// more than 2,000 watchers; [ProgressOn] requests Progress at any time. KeysOnly omits the values. Limit, Reverse and
// the options of [Store.History] are refused.
//
// The initial snapshot is linearizable, so the snapshot needs a leader. With [Local] or [MinRevision] the snapshot
// comes from the local replica, and with [AtRevision] from that revision. After that the watch follows the local
// replica, with or without a leader.
//
// Watchers are cursors in a shared history, so a slow watcher delays no other, and a change wakes only the watchers of
// its key. The snapshot may take any time, and writes outside the range do not overtake a watcher: see
// [Config.HistoryBytes]. If changes are compacted all the same, or during the snapshot, the watch sends only the last
// state of each key that has changed, and then Progress. A Delete among those events has the revision of that Progress.
// The watch sends Reset, a new snapshot and Synced only if it has missed a deletion after the snapshot, because the
// consumer was too slow for the range or the leader has sent a snapshot. [Stats.Relists] counts that.
//
// The last pair is an error: ctx's error, the reason why the store stopped, or an error of [Store.Range].
func (s *Store) Watch(ctx context.Context, r Range, opts ...WatchOption) iter.Seq2[clusterparts.Event[KV], error] {
	return func(yield func(clusterparts.Event[KV], error) bool) {
		stopped := false
		o, err := checkWatchArguments(r, opts)
		if err == nil {
			err = watch.StreamEvents(ctx, s.newSubscription(r, o),
				func() (*mvcc.View, Revision, error) {
					return s.viewOfKeys(ctx, o.read, keySelection{keys: &r, isWatched: true})
				},
				func(kv *KV, key string, ver mvcc.Version) int {
					kv.copyFrom(key, ver, r.KeysOnly)
					return len(kv.Value)
				},
				func(ev clusterparts.Event[KV]) bool { stopped = !yield(ev, nil); return !stopped })
		}

		if !stopped {
			yield(clusterparts.Event[KV]{}, err)
		}
	}
}

// Batch holds all changes of one revision within a range, sorted by key unless [InOpOrder] is given. A Batch without
// changes reports progress: everything up to Revision has been delivered.
type Batch struct {
	Revision Revision
	Changes  []Change
}

// Change is one change of a key.
type Change struct {
	Op   clusterparts.Op // Put or Delete
	KV   KV              // for a Delete, only Key and Mod are set
	Prev *KV             // with [Prev]: the previous state; nil if the key did not exist
}

// History yields a [Batch] for each revision that changed the range, in order and without gaps, starting at from. If
// from is in the future, History waits. While the range is idle, an empty Batch arrives occasionally, like Progress in
// [Store.Watch]. [ProgressOn] requests an empty Batch, which has the local revision even if that revision is below
// from. KeysOnly omits values, and [NoPuts] and [NoDeletes] filter changes. [Prev] adds previous values, except for
// changes in the oldest readable revision.
//
// History follows the local replica and needs no leader. To resume after an error, or on another node, start at the
// revision after the last Batch.
//
// The last pair is an error: ctx's error, the reason why the store stopped, *clusterparts.FieldError, or
// [CompactedError]. A CompactedError comes immediately if from was compacted. It comes later if the consumer falls
// behind the changes of its own range by more than [Config.HistoryBytes] allows, or behind the history in a snapshot
// from the leader.
func (s *Store) History(ctx context.Context, r Range, from Revision, opts ...WatchOption) iter.Seq2[Batch, error] {
	return func(yield func(Batch, error) bool) {
		o, err := checkHistoryArguments(r, from, opts)
		if err == nil {
			err = streamHistory(ctx, s.newSubscription(r, o), from, o.filter,
				func(ver, prev mvcc.Version) (Change, int) { return copyChange(ver, prev, r.KeysOnly) },
				func(rev Revision, cs []Change) bool { return yield(Batch{rev, cs}, nil) })
		}

		if errors.As(err, new(*CompactedError)) {
			s.node.fsm.Hub.Relists.Add(1)
		}
		if err != nil {
			yield(Batch{}, err)
		}
	}
}

// streamHistory is watch.StreamHistory with this package's errors. It returns nil once yield has returned false.
func streamHistory[T any](
	ctx context.Context, sub watch.Subscription, from Revision, filter watch.HistoryFilter,
	change func(ver, prev mvcc.Version) (T, int), yield func(Revision, []T) bool,
) error {
	stopped := false
	err := watch.StreamHistory(ctx, sub, from, filter, change,
		func(rev Revision, changes []T) bool { stopped = !yield(rev, changes); return !stopped })
	if stopped {
		return nil
	}

	if e, ok := errors.AsType[*watch.CompactedError](err); ok {
		return &CompactedError{e.Oldest}
	}
	return err
}

// copyChange copies a change out of the store's memory, and returns the size of the values.
func copyChange(ver, prev mvcc.Version, keysOnly bool) (Change, int) {
	key := ver.Key()
	ch := Change{Op: clusterparts.Delete, KV: KV{Key: key, Mod: ver.Mod()}}
	if ver.Exists() {
		ch.Op = clusterparts.Put
		ch.KV.copyFrom(key, ver, keysOnly)
	}

	size := len(ch.KV.Value)
	if prev.Exists() {
		ch.Prev = new(KV)
		ch.Prev.copyFrom(key, prev, keysOnly)
		size += len(ch.Prev.Value)
	}

	return ch, size
}
