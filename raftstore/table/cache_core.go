package table

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
)

// cacheCore does the work of a [Cache] of any T. Each value of type any is a *T.
type cacheCore struct {
	table    *tableCore
	cancel   context.CancelFunc
	wg       sync.WaitGroup
	feed     watch.Feed[any] // shares the values of rows
	reached  watch.Revision
	progress chan struct{} // requests progress for WaitRevision
	done     chan struct{}

	mu      sync.RWMutex
	rows    map[string]*entry                     // all of one revision
	indexes map[string]map[string]map[string]bool // index's name, value, key
	err     error
}

// entry is immutable once it is applied.
type entry struct {
	Row[any]
	indexValues [][]string // the row's values in each index
	deleted     bool       // as a change: the row was deleted
}

// open starts the cache and waits until it has loaded the table.
func (c *cacheCore) open(ctx context.Context, t *tableCore) error {
	if t.err != nil {
		return t.err
	}
	run, cancel := context.WithCancel(context.WithoutCancel(ctx))
	c.table, c.cancel, c.feed = t, cancel, new(watch.Set[any])
	c.progress, c.done = make(chan struct{}, 1), make(chan struct{})
	c.indexes = map[string]map[string]map[string]bool{}
	for _, ix := range t.indexes {
		c.indexes[ix.name] = map[string]map[string]bool{}
	}
	c.wg.Go(func() { c.stopFollowing(c.followTable(run)) })
	if err := c.reached.Wait(ctx, 0); err != nil {
		return errors.Join(fmt.Errorf("table: opening cache of %s: %w", t.prefix, err), c.close())
	}
	return nil
}

// followTable applies the table's changes, one revision at a time, until its watch ends.
func (c *cacheCore) followTable(ctx context.Context) error {
	var changes []*entry
	inSnapshot := true
	for ev, err := range c.table.events(ctx, raftstore.ProgressOn(c.progress)) {
		if err != nil {
			return err
		}
		e := &entry{Row: Row[any]{Key: ev.Key, Value: ev.Value, Revision: ev.Revision}}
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
func (c *cacheCore) appendVanished(snapshot []*entry, rev raftstore.Revision) []*entry {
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
			snapshot = append(snapshot, &entry{Row: Row[any]{Key: key, Revision: rev}, deleted: true})
		}
	}
	return snapshot
}

// applyRevision atomically applies the changes up to rev.
func (c *cacheCore) applyRevision(changes []*entry, rev raftstore.Revision) {
	c.mu.Lock()
	if len(c.rows) == 0 {
		c.rows = make(map[string]*entry, len(changes))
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
			by := c.indexes[ix.name]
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
			c.feed.Put(e.Key, e.Value, e.Revision)
		}
	}
	clear(changes) // drop the references to the values
	c.feed.Sync(rev)
	c.reached.Set(rev)
}

// removeFromIndexes removes an entry from the indexes. mu is held.
func (c *cacheCore) removeFromIndexes(e *entry) {
	for i, values := range e.indexValues {
		by := c.indexes[c.table.indexes[i].name]
		for _, v := range values {
			if delete(by[v], e.Key); len(by[v]) == 0 {
				delete(by, v)
			}
		}
	}
}

func (c *cacheCore) cachedKeys() []string {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return slices.Collect(maps.Keys(c.rows))
}

// stopFollowing stops the cache and records the first reason.
func (c *cacheCore) stopFollowing(err error) {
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

func (c *cacheCore) get(key string) *entry {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.rows[key]
}

func (c *cacheCore) len() int {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return len(c.rows)
}

func (c *cacheCore) all() []*entry {
	c.mu.RLock()
	entries := make([]*entry, 0, len(c.rows))
	for _, e := range c.rows {
		entries = append(entries, e)
	}
	c.mu.RUnlock() // before sorting, which would hold up the cache's changes
	return sortByKey(entries)
}

func (c *cacheCore) by(index, value string) []*entry {
	c.mu.RLock()
	keys := c.indexes[index][value]
	entries := slices.Grow([]*entry(nil), len(keys))
	for key := range keys {
		entries = append(entries, c.rows[key])
	}
	c.mu.RUnlock()
	return sortByKey(entries)
}

//go:noinline
func sortByKey(entries []*entry) []*entry {
	slices.SortFunc(entries, func(a, b *entry) int { return strings.Compare(a.Key, b.Key) })
	return entries
}

func (c *cacheCore) revision() raftstore.Revision {
	rev, _ := c.reached.Get()
	return rev
}

func (c *cacheCore) waitRevision(ctx context.Context, r raftstore.Revision) error {
	if c.revision() < r {
		// If r changed only other tables, the store would report it only at its next periodic progress.
		chans.Signal(c.progress)
	}
	return c.reached.Wait(ctx, r)
}

// watch ranges over [Cache.Watch]. yield is a func(Event[T], error) bool.
//
//go:noinline
func (c *cacheCore) watch(ctx context.Context, yield any) {
	for ev, err := range c.feed.Watch(ctx) {
		if !c.table.values.yieldEvent(yield, ev, err) {
			return
		}
	}
}

func (c *cacheCore) stopReason() error {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.err
}

func (c *cacheCore) close() error {
	c.stopFollowing(fmt.Errorf("table: cache: %w", clusterparts.ErrClosed))
	c.cancel()
	c.wg.Wait()
	return nil
}
