package table

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
)

// cacheCore does the work of a [Cache] of any T. Each value of type any is one for unpackValue.
type cacheCore struct {
	table    *tableCore
	cancel   context.CancelFunc
	wg       sync.WaitGroup
	feed     watch.Feed[any] // shares the values of rows
	reached  watch.Revision
	progress chan struct{} // requests progress for WaitRevision
	done     chan struct{}

	// These belong to followTable.
	scratch any          // for unpackValue
	values  []indexValue // of the pending changes
	resets  uint64

	// applying is held from a revision's first row until reached has it, so that no row is newer than revision says.
	applying sync.Mutex

	mu      sync.RWMutex
	rows    map[string]*entry    // all of one revision
	sorted  sortedEntries        // the same rows
	indexes []map[string]*bucket // as in the table, and by value
	err     error
}

// entry is a row of the cache, guarded by the cache's mu. A new version overwrites the old one, so that the entry keeps
// its places in the sorted lists without a search. Readers therefore take a copy of the version.
type entry struct {
	version

	buckets []*bucket // in the order of compareIndexValues
	sum     uint64    // of the stored value
	seen    uint64    // the cache's resets when a snapshot last had the key
}

// version is a row as one revision has written it.
type version struct {
	Key      string
	Revision raftstore.Revision
	content  any // the value, or an *expiringValue, so that rows without a TTL pay nothing for it
}

type expiringValue struct {
	value   any
	expires time.Time
}

// open returns the row's value, and sets *expires if the row has a TTL.
//
//go:noinline
func (e *version) open(expires *time.Time) any {
	if v, ok := e.content.(*expiringValue); ok {
		*expires = v.expires
		return v.value
	}
	return e.content
}

func (e *version) value() any { return e.open(new(time.Time)) }

var sumSeed = maphash.MakeSeed()

// bucket has the rows with one value in an index.
type bucket struct {
	indexValue
	entries sortedEntries
}

type indexValue struct {
	index int
	value string
}

func compareIndexValues(a, b indexValue) int {
	if a.index != b.index {
		return cmp.Compare(a.index, b.index)
	}
	return strings.Compare(a.value, b.value)
}

// change is a row that waits for the end of its revision. One without content was deleted.
type change struct {
	version
	sum         uint64
	indexValues []indexValue // sorted, and each once
}

// open starts the cache and waits until it has loaded the table.
func (c *cacheCore) open(ctx context.Context, t *tableCore) error {
	if t.err != nil {
		return t.err
	}

	run, cancel := context.WithCancel(context.WithoutCancel(ctx))
	c.table, c.cancel, c.feed = t, cancel, new(watch.Set[any])
	c.progress, c.done = make(chan struct{}, 1), make(chan struct{})
	for range t.indexes {
		c.indexes = append(c.indexes, map[string]*bucket{})
	}

	c.wg.Go(func() { c.stopFollowing(c.followTable(run)) })
	if err := c.reached.Wait(ctx, 0); err != nil {
		return errors.Join(fmt.Errorf("table: opening cache of %s: %w", t.prefix, err), c.close())
	}

	return nil
}

// followTable applies the table's changes, one revision at a time, until its watch ends.
func (c *cacheCore) followTable(ctx context.Context) error {
	var changes []change
	inSnapshot := true
	for ev, err := range c.table.watchStore(ctx, raftstore.ProgressOn(c.progress)) {
		if err != nil {
			return err
		}

		ev.Op = c.table.rowOp(&ev)
		switch key := strings.TrimPrefix(ev.Key, c.table.prefix); ev.Op {
		case clusterparts.Put:
			sum := maphash.Bytes(sumSeed, ev.Value.Value)
			if inSnapshot && c.markSeen(key, &ev.Value, sum) {
				continue
			}
			if row, err := c.table.decodeOrStandIn(valueType.decodeForCache, ev.Value); err == nil {
				changes = append(changes, c.indexRow(row, sum))
			}
		case clusterparts.Delete:
			if inSnapshot {
				c.markSeen(key, &raftstore.KV{}, 0)
			}
			c.table.recordDecodeResult(ev.Key, ev.Revision, nil)
			changes = append(changes, deletionOf(key, ev.Revision))
		case clusterparts.Reset:
			inSnapshot, changes = true, nil
			c.resets++
			c.table.countRelist()
		case clusterparts.Synced:
			c.applyRevision(c.appendVanished(changes, ev.Revision), ev.Revision)
			inSnapshot, changes, c.values = false, nil, nil
		case clusterparts.Progress:
			if !inSnapshot {
				c.applyRevision(changes, ev.Revision)
				changes, c.values = changes[:0], slices.Delete(c.values, 0, len(c.values))
			}
		}
	}

	return clusterparts.ErrWatchEnded
}

// markSeen keeps a cached row at the end of a snapshot, also if its new value does not decode. Revisions alone do not
// tell whether it is unchanged: a restored backup may have another value at the same one.
func (c *cacheCore) markSeen(key string, kv *raftstore.KV, sum uint64) (unchanged bool) {
	e := c.rows[key]                    // no other goroutine writes them
	if e == nil || e.seen == c.resets { // a change of it may be pending
		return false
	}
	e.seen = c.resets

	var expires time.Time
	e.open(&expires)
	return e.Revision == kv.Mod && e.sum == sum && expires.Equal(kv.Expires)
}

// indexRow runs the user's code, so mu is not held.
func (c *cacheCore) indexRow(row Row[any], sum uint64) change {
	if len(c.values) >= 1024 { // a new piece: the changes would keep alive each array that append has outgrown
		c.values = make([]indexValue, 0, 1024+len(c.indexes))
	}

	first := len(c.values)
	for i, ix := range c.table.indexes {
		for _, v := range c.table.indexValuesOf(ix, row, &c.scratch) {
			c.values = append(c.values, indexValue{i, v})
		}
	}

	values := c.values[first:]
	slices.SortFunc(values, compareIndexValues)

	v := version{Key: row.Key, Revision: row.Revision, content: row.Value}
	if !row.Expires.IsZero() {
		v.content = &expiringValue{row.Value, row.Expires}
	}
	return change{v, sum, slices.Compact(values)}
}

func deletionOf(key string, rev raftstore.Revision) change {
	return change{version: version{Key: key, Revision: rev}}
}

// appendVanished adds the deletion of each cached row that a snapshot lacks.
func (c *cacheCore) appendVanished(snapshot []change, rev raftstore.Revision) []change {
	for key, e := range c.rows { // no other goroutine writes them
		if e.seen != c.resets {
			snapshot = append(snapshot, deletionOf(key, rev))
		}
	}
	return snapshot
}

// applyRevision atomically applies the changes up to rev.
func (c *cacheCore) applyRevision(changes []change, rev raftstore.Revision) {
	c.applying.Lock()
	defer c.applying.Unlock()

	c.mu.Lock()
	if len(c.rows) == 0 {
		c.rows = make(map[string]*entry, len(changes))
	}

	for i := range changes {
		c.applyChange(&changes[i])
	}
	c.mu.Unlock()

	for _, e := range changes {
		if e.content == nil {
			c.feed.Delete(e.Key, e.Revision)
		} else {
			c.feed.Put(e.Key, e.value(), e.Revision)
		}
	}

	clear(changes) // drop the references to the values
	c.feed.Sync(rev)
	c.reached.Set(rev)
}

// applyChange changes one row. mu is held.
func (c *cacheCore) applyChange(ch *change) {
	e := c.rows[ch.Key]
	if e != nil {
		ch.Key = e.Key // the feed and its watchers have that copy
	}

	if ch.content == nil {
		if e != nil {
			delete(c.rows, e.Key)
			c.sorted.remove(e)
			c.updateIndexes(e, nil)
		}
		return
	}

	if e == nil {
		e = &entry{version: ch.version}
		c.rows[e.Key] = e
		c.sorted.add(e)
	}
	e.version, e.sum = ch.version, ch.sum
	c.updateIndexes(e, ch.indexValues)
}

// updateIndexes lists a row under exactly these values, and touches only the buckets that it joins or leaves.
func (c *cacheCore) updateIndexes(e *entry, values []indexValue) {
	if slices.EqualFunc(e.buckets, values, func(b *bucket, v indexValue) bool { return b.indexValue == v }) {
		return
	}

	old := e.buckets
	e.buckets = make([]*bucket, len(values))
	for i, v := range values {
		for len(old) > 0 && compareIndexValues(old[0].indexValue, v) < 0 {
			c.leaveBucket(e, old[0])
			old = old[1:]
		}

		if len(old) > 0 && old[0].indexValue == v {
			e.buckets[i], old = old[0], old[1:]
		} else {
			e.buckets[i] = c.joinBucket(e, v)
		}
	}

	for _, b := range old {
		c.leaveBucket(e, b)
	}
}

func (c *cacheCore) joinBucket(e *entry, v indexValue) *bucket {
	b := c.indexes[v.index][v.value]
	if b == nil {
		b = &bucket{indexValue: v}
		c.indexes[v.index][v.value] = b
	}

	b.entries.add(e)
	return b
}

func (c *cacheCore) leaveBucket(e *entry, b *bucket) {
	b.entries.remove(e)
	if len(b.entries.chunks) == 0 {
		delete(c.indexes[b.index], b.value)
	}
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

func (c *cacheCore) get(key string) (version, bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()

	e := c.rows[key]
	if e == nil {
		return version{}, false
	}
	return e.version, true
}

func (c *cacheCore) len() int {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return len(c.rows)
}

// all returns up to limit rows whose keys are not below from.
func (c *cacheCore) all(from string, limit int) []version {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.sorted.copyFrom(from, limit)
}

// scan calls visit without the lock, so that a long pass does not hold up the cache's changes. A range over a map may
// go on after the map has changed.
func (c *cacheCore) scan(visit func(version) bool) {
	c.mu.RLock()
	for _, e := range c.rows {
		v := e.version
		c.mu.RUnlock()
		if !visit(v) {
			return
		}
		c.mu.RLock()
	}
	c.mu.RUnlock()
}

// by returns up to limit rows with value in the named index, whose keys are not below from.
func (c *cacheCore) by(index, value, from string, limit int) []version {
	c.mu.RLock()
	defer c.mu.RUnlock()

	for i, ix := range c.table.indexes {
		if b := c.indexes[i][value]; b != nil && ix.name == index {
			return b.entries.copyFrom(from, limit)
		}
	}
	return nil
}

func (c *cacheCore) revision() raftstore.Revision {
	c.applying.Lock()
	defer c.applying.Unlock()

	rev, _ := c.reached.Get()
	return rev
}

func (c *cacheCore) waitRevision(ctx context.Context, r raftstore.Revision) error {
	if reached, _ := c.reached.Get(); reached < r {
		// If r changed only other tables, the store would report it only at its next periodic progress.
		chans.Signal(c.progress)
	}
	return c.reached.Wait(ctx, r)
}

// watch ranges over [Cache.Watch]. yield is a func(Event[T], error) bool.
//
//go:noinline
func (c *cacheCore) watch(ctx context.Context, yield any, scratch *any) {
	for ev, err := range c.feed.Watch(ctx) {
		if !c.table.values.yieldEvent(yield, scratch, ev, err) {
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
