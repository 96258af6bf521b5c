package clusterparts

import (
	"context"
	"iter"
	"slices"
)

// Op is the kind of an [Event]. Consumers must ignore values that they do not know.
type Op uint8

// The operations.
const (
	Put      Op = 1 + iota // Value is the complete new value of Key
	Delete                 // Key was deleted
	Synced                 // the snapshot is complete: keys that it did not contain no longer exist
	Reset                  // a new snapshot begins: keep the current state until Synced
	Progress               // everything up to Revision has been sent
)

// String returns the name of the operation.
func (o Op) String() string {
	switch o {
	case Put:
		return "Put"
	case Delete:
		return "Delete"
	case Synced:
		return "Synced"
	case Reset:
		return "Reset"
	case Progress:
		return "Progress"
	default:
		return "unknown Op"
	}
}

// Event is one change to a keyed set of values.
//
// Revision is a revision of the store that the values came from, or 0 if there is no store. On Put and Delete, Revision
// is the revision of the write; other keys of the same or an earlier write may still follow. Only Synced and Progress
// guarantee that the watch has sent everything up to their revision. A store therefore sends Progress after the last
// event of a write, and also for writes that do not affect the watch. One Progress may cover several writes.
type Event[T any] struct {
	Op       Op
	Key      string // name or namespace/name; set for Put and Delete
	Value    T      // set for Put
	Revision uint64

	// Prefix, on a Put from a table, is the table's prefix: the value came from the store's key Prefix+Key. A consumer
	// can make a write depend on that key. [Map] and [Merge] keep Prefix.
	Prefix string
}

// Watch is the signature of the method by which every part publishes changes. Parts are connected by passing the method
// value.
//
// Calling the method does no work. Ranging over the sequence starts a watch: a Put for every existing key, one Synced,
// then every change in order. A slow consumer delays neither the producer nor other consumers, but may see only the
// last of several changes to a key. Breaking out of the loop or ending ctx releases the watch. Ranging again starts a
// new one.
//
// A watch recovers from transient failures (a lost leader, compaction, falling behind) by sending Reset, a new snapshot
// and Synced. Reset clears nothing: keep the current state until Synced, then drop the keys that the new snapshot
// lacks. A Delete before Synced cancels a Put of the same snapshot.
//
// A part that follows other parts delays Synced until it has a complete snapshot of its inputs. Until then, consumers
// must not remove any state that existed before.
//
// A watch never ends silently. Unless the consumer breaks out of the loop, the last pair carries an error: ctx's error,
// [ErrClosed], or the failure that ended the watch.
type Watch[T any] = func(context.Context) iter.Seq2[Event[T], error]

// Keyed is a value that has a key: name, or namespace/name.
type Keyed interface{ Key() string }

// Of returns a watch of fixed values. The watch sends a Put for each value and then Synced, and waits for ctx to end.
// Of copies the list but not the maps and slices within the values, which must not change afterwards.
func Of[T any](key func(T) string, values ...T) Watch[T] {
	values = slices.Clone(values)
	return func(ctx context.Context) iter.Seq2[Event[T], error] {
		return func(yield func(Event[T], error) bool) {
			for _, v := range values {
				if ctx.Err() != nil {
					break
				}
				if !yield(Event[T]{Op: Put, Key: key(v), Value: v}, nil) {
					return
				}
			}

			if ctx.Err() == nil && !yield(Event[T]{Op: Synced}, nil) {
				return
			}

			<-ctx.Done()
			yield(Event[T]{}, ctx.Err())
		}
	}
}

// Collect waits for the first complete snapshot of a watch and returns it by key.
func Collect[T any](ctx context.Context, w Watch[T]) (map[string]T, error) {
	m := map[string]T{}
	for ev, err := range w(ctx) {
		if err != nil {
			return nil, err
		}

		switch ev.Op {
		case Put:
			m[ev.Key] = ev.Value
		case Delete:
			delete(m, ev.Key)
		case Reset:
			clear(m)
		case Synced:
			return m, nil
		}
	}

	return nil, ErrWatchEnded
}
