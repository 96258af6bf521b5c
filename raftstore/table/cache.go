package table

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sort"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Cache is an in-memory copy of a table, updated by a watch. It is safe for concurrent use. The values that it returns are
// shared, and callers must not modify them.
//
// A cache may lag behind its node. To read a particular write, call WaitRevision first. Each revision is applied atomically,
// so the result of one call belongs to one revision. When the store stops, the cache retains its rows and reports the reason
// through Done and Err.
type Cache[T any] struct {
	table    *Table[T]
	cancel   context.CancelFunc
	wg       sync.WaitGroup
	feed     watch.Set[*T] // points into rows, so a value is stored once and all T share one compiled Set
	reached  watch.Revision
	progress chan struct{} // requests progress for WaitRevision
	done     chan struct{}

	mu      sync.RWMutex
	rows    map[string]*entry[T]                  // all of one revision
	indexes map[string]map[string]map[string]bool // index's name, value, key
	err     error
}

// entry is immutable once it is applied.
type entry[T any] struct {
	Row[T]
	indexValues [][]string // the row's values in each index
	deleted     bool       // as a change: the row was deleted
}

// OpenCache returns a cache once it has loaded the whole table. ctx limits only that wait; the cache runs until Close.
func OpenCache[T any](ctx context.Context, t *Table[T]) (*Cache[T], error) {
	if t.err != nil {
		return nil, t.err
	}
	run, cancel := context.WithCancel(context.WithoutCancel(ctx))
	c := &Cache[T]{
		table: t, cancel: cancel, progress: make(chan struct{}, 1), done: make(chan struct{}),
		rows: map[string]*entry[T]{}, indexes: map[string]map[string]map[string]bool{},
	}
	for _, ix := range t.indexes {
		c.indexes[ix.Name] = map[string]map[string]bool{}
	}
	c.wg.Go(func() { c.stopFollowing(c.followTable(run)) })
	if err := c.reached.Wait(ctx, 0); err != nil {
		return nil, errors.Join(fmt.Errorf("table: opening cache of %s: %w", t.prefix, err), c.Close())
	}
	return c, nil
}

// followTable applies the table's changes, one revision at a time, until its watch ends.
func (c *Cache[T]) followTable(ctx context.Context) error {
	var changes []*entry[T]
	inSnapshot := true
	for ev, err := range c.table.watchRows(ctx, raftstore.ProgressOn(c.progress)) {
		if err != nil {
			return err
		}
		e := &entry[T]{Row: Row[T]{Key: ev.Key, Value: ev.Value, Revision: ev.Revision}}
		switch ev.Op {
		case clusterparts.Put:
			for _, ix := range c.table.indexes {
				e.indexValues = append(e.indexValues, c.table.indexValuesOf(ix, e.Row)) // the user's code, so without the lock
			}
			changes = append(changes, e)
		case clusterparts.Delete:
			e.deleted = true
			changes = append(changes, e)
		case clusterparts.Reset:
			inSnapshot, changes = true, nil
		case clusterparts.Synced:
			c.applyRevision(c.appendVanished(changes, ev.Revision), ev.Revision)
			inSnapshot, changes = false, nil
		case clusterparts.Progress:
			if !inSnapshot {
				c.applyRevision(changes, ev.Revision)
				changes = changes[:0]
			}
		}
	}
	return clusterparts.ErrWatchEnded
}

// appendVanished adds the deletion of each cached row that a snapshot lacks.
func (c *Cache[T]) appendVanished(snapshot []*entry[T], rev raftstore.Revision) []*entry[T] {
	cached := c.cachedKeys()
	if len(cached) == 0 {
		return snapshot
	}
	seen := make(map[string]bool, len(snapshot))
	for _, e := range snapshot {
		seen[e.Key] = true
	}
	for _, key := range cached {
		if !seen[key] {
			snapshot = append(snapshot, &entry[T]{Row: Row[T]{Key: key, Revision: rev}, deleted: true})
		}
	}
	return snapshot
}

// applyRevision atomically applies the changes up to rev.
func (c *Cache[T]) applyRevision(changes []*entry[T], rev raftstore.Revision) {
	c.mu.Lock()
	if len(c.rows) == 0 {
		c.rows = make(map[string]*entry[T], len(changes))
	}
	for _, e := range changes {
		if old := c.rows[e.Key]; old != nil {
			c.removeFromIndexes(old)
		}
		if e.deleted {
			delete(c.rows, e.Key)
			continue
		}
		c.rows[e.Key] = e
		for i, ix := range c.table.indexes {
			by := c.indexes[ix.Name]
			for _, v := range e.indexValues[i] {
				if by[v] == nil {
					by[v] = map[string]bool{}
				}
				by[v][e.Key] = true
			}
		}
	}
	c.mu.Unlock()
	for _, e := range changes {
		if e.deleted {
			c.feed.Delete(e.Key, e.Revision)
		} else {
			c.feed.Put(e.Key, &e.Value, e.Revision)
		}
	}
	clear(changes) // drop the references to the values
	c.feed.Sync(rev)
	c.reached.Set(rev)
}

// removeFromIndexes removes an entry from the indexes. mu is held.
func (c *Cache[T]) removeFromIndexes(e *entry[T]) {
	for i, values := range e.indexValues {
		by := c.indexes[c.table.indexes[i].Name]
		for _, v := range values {
			if delete(by[v], e.Key); len(by[v]) == 0 {
				delete(by, v)
			}
		}
	}
}

func (c *Cache[T]) cachedKeys() []string {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return slices.Collect(maps.Keys(c.rows))
}

// stopFollowing stops the cache and records the first reason.
func (c *Cache[T]) stopFollowing(err error) {
	c.mu.Lock()
	if c.err == nil {
		c.err = err
		close(c.done)
	}
	err = c.err
	c.mu.Unlock()
	c.feed.Close(err)
	c.reached.Close(err)
}

// Get returns a row.
func (c *Cache[T]) Get(key string) (Row[T], bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	if e := c.rows[key]; e != nil {
		return e.Row, true
	}
	return Row[T]{}, false
}

// Len returns the number of rows.
func (c *Cache[T]) Len() int {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return len(c.rows)
}

// All returns all rows as they were at one moment, in the order of their keys.
func (c *Cache[T]) All() []Row[T] {
	c.mu.RLock()
	rows := make([]Row[T], 0, len(c.rows))
	for _, e := range c.rows {
		rows = append(rows, e.Row)
	}
	c.mu.RUnlock() // before sorting, which would hold up the cache's changes
	return sortRowsByKey(rows)
}

// By returns the rows that have value in the named index, sorted by key. Its cost depends only on the number of matches. An
// unknown index matches nothing.
func (c *Cache[T]) By(index, value string) []Row[T] {
	c.mu.RLock()
	defer c.mu.RUnlock()
	var rows []Row[T]
	for key := range c.indexes[index][value] {
		rows = append(rows, c.rows[key].Row)
	}
	return sortRowsByKey(rows)
}

func sortRowsByKey[T any](rows []Row[T]) []Row[T] {
	sort.Slice(rows, func(i, j int) bool { return rows[i].Key < rows[j].Key }) // slices.SortFunc would be compiled again for each T
	return rows
}

// Revision returns the revision that the cache has reached.
func (c *Cache[T]) Revision() raftstore.Revision {
	rev, _ := c.reached.Get()
	return rev
}

// WaitRevision waits until the cache has reached r. It fails with ctx's error or with the reason that the cache stopped.
func (c *Cache[T]) WaitRevision(ctx context.Context, r raftstore.Revision) error {
	if c.Revision() < r {
		// If r changed only other tables, the store would report it only at its next periodic progress.
		select {
		case c.progress <- struct{}{}:
		default:
		}
	}
	return c.reached.Wait(ctx, r)
}

// Watch watches the cache (see clusterparts.Watch). It never sends Reset and puts no load on the store.
func (c *Cache[T]) Watch(ctx context.Context) iter.Seq2[clusterparts.Event[T], error] {
	return func(yield func(clusterparts.Event[T], error) bool) { c.yieldEvents(ctx, yield) }
}

func (c *Cache[T]) yieldEvents(ctx context.Context, yield func(clusterparts.Event[T], error) bool) {
	for ev, err := range c.feed.Watch(ctx) {
		out := clusterparts.Event[T]{Op: ev.Op, Key: ev.Key, Revision: ev.Revision}
		if ev.Value != nil {
			out.Value = *ev.Value
		}
		if !yield(out, err) {
			return
		}
	}
}

// Done returns a channel that is closed after Close or when the store has stopped.
func (c *Cache[T]) Done() <-chan struct{} { return c.done }

// Err returns nil while the cache runs, clusterparts.ErrClosed after Close, and otherwise the store's error.
func (c *Cache[T]) Err() error {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.err
}

// Close stops the cache and ends its watches. Its rows remain readable.
func (c *Cache[T]) Close() error {
	c.stopFollowing(fmt.Errorf("table: cache: %w", clusterparts.ErrClosed))
	c.cancel()
	c.wg.Wait()
	return nil
}
