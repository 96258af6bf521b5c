package table

import (
	"context"
	"iter"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Cache is an in-memory copy of a table, updated by a watch. A Cache is safe for concurrent use. The values that a
// Cache returns are shared, and callers must not modify them.
//
// A cache may lag behind its node. To read a particular write, call WaitRevision first. Each revision is applied
// atomically, so the result of one call belongs to one revision. When the store stops, the cache retains its rows and
// reports the reason through Done and Err.
type Cache[T any] struct{ core cacheCore }

// OpenCache returns a cache once it has loaded the whole table. ctx limits only that wait; the cache runs until Close.
// Loading needs a majority of the voters, unless [Table.Local] is set.
func OpenCache[T any](ctx context.Context, t *Table[T]) (*Cache[T], error) {
	c := new(Cache[T])
	if err := c.core.open(ctx, &t.core); err != nil {
		return nil, err
	}
	return c, nil
}

// Get returns a row.
func (c *Cache[T]) Get(key string) (row Row[T], ok bool) {
	e, ok := c.core.get(key)
	if ok { // not through typedRow, which would copy the value once more
		row.Key, row.Revision = e.Key, e.Revision
		unpackValue(e.open(&row.Expires), &row.Value, nil)
	}
	return row, ok
}

// GetPacked is [Cache.Get] for a caller that keeps many rows: with Codec.DecodePacked, the function that returns the
// value takes no memory beyond the cache's, and with Codec.DecodeBorrowed a few words.
func GetPacked[T any](c *Cache[T], key string) (row Row[func() T], ok bool) {
	e, ok := c.core.get(key)
	if !ok {
		return row, false
	}

	value := e.open(&row.Expires)
	row.Value, ok = value.(func() T)
	if !ok {
		row.Value = func() (v T) {
			unpackValue(value, &v, nil)
			return v
		}
	}

	row.Key, row.Revision = e.Key, e.Revision
	return row, true
}

// Len returns the number of rows.
func (c *Cache[T]) Len() int { return c.core.len() }

// All returns all rows as they were at one moment, in the order of their keys.
func (c *Cache[T]) All() []Row[T] { return typedEntries[T](c.core.all("", 0)) }

// By returns the rows that have value in the named index, sorted by key. The cost depends only on the number of
// matches. An unknown index matches nothing.
func (c *Cache[T]) By(index, value string) []Row[T] {
	return typedEntries[T](c.core.by(index, value, "", 0))
}

// PageCache is [Page] for a cache. The cost depends on the rows returned, and hardly on the size of the cache.
func PageCache[T any](c *Cache[T], after string, limit int) []Row[T] {
	return typedEntries[T](c.core.all(after+"\x00", limit))
}

// PageBy is [PageCache] for the rows that have value in the named index. An unknown index matches nothing.
func PageBy[T any](c *Cache[T], index, value, after string, limit int) []Row[T] {
	return typedEntries[T](c.core.by(index, value, after+"\x00", limit))
}

// Revision returns the revision that the cache has reached. No row that was read before the call is newer.
func (c *Cache[T]) Revision() raftstore.Revision { return c.core.revision() }

// WaitRevision waits until the cache has reached r. WaitRevision fails with ctx's error or with the reason that the
// cache stopped.
func (c *Cache[T]) WaitRevision(ctx context.Context, r raftstore.Revision) error {
	return c.core.waitRevision(ctx, r)
}

// Watch watches the cache (see clusterparts.Watch). The watch never sends Reset and puts no load on the store.
//
//go:noinline
func (c *Cache[T]) Watch(ctx context.Context) iter.Seq2[clusterparts.Event[T], error] {
	return func(yield func(clusterparts.Event[T], error) bool) { c.core.watch(ctx, yield, nil) }
}

// WatchBorrowed is [Cache.Watch] for a caller that keeps no value: with Codec.DecodeBorrowed, each value is valid only
// until the next event.
func WatchBorrowed[T any](c *Cache[T]) clusterparts.Watch[T] {
	return func(ctx context.Context) iter.Seq2[clusterparts.Event[T], error] {
		return func(yield func(clusterparts.Event[T], error) bool) { c.core.watch(ctx, yield, new(any)) }
	}
}

// Scan yields the keys and values of a cache in no order, and allocates nothing for a row. With Codec.DecodeBorrowed,
// each value is valid only until the next one. The cache goes on changing during the loop, which may call its methods.
// So unlike [Cache.All], Scan does not show one revision: a row that is added or deleted meanwhile may be left out, and
// a row that is deleted and added again may come twice.
func Scan[T any](c *Cache[T]) iter.Seq2[string, T] {
	return func(yield func(string, T) bool) {
		var value T
		var scratch any
		c.core.scan(func(e version) bool {
			unpackValue(e.value(), &value, &scratch)
			return yield(e.Key, value)
		})
	}
}

// Done returns a channel that is closed after Close or when the store has stopped.
func (c *Cache[T]) Done() <-chan struct{} { return c.core.done }

// Err returns nil while the cache runs, clusterparts.ErrClosed after Close, and otherwise the store's error.
func (c *Cache[T]) Err() error { return c.core.stopReason() }

// Close stops the cache and ends its watches. The rows remain readable.
func (c *Cache[T]) Close() error { return c.core.close() }
