package wal

import (
	"bytes"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/clusterparts/clusterparts"
)

// Record is one entry of the log. Append retains Data and Extensions and Get returns the same slices, so callers must
// not modify them.
type Record struct {
	Index      uint64 // 1 to 1<<64 - 2, without gaps
	Term       uint64
	Type       uint8
	Data       []byte
	Extensions []byte
}

func (r *Record) encodedSize() int64 {
	return int64(len(r.Data) + len(r.Extensions) + recordHeaderSize)
}

// Report describes what Open found.
type Report struct {
	Segments int // files that were read
	Records  int // records in the log afterwards
	Cut      []Cut
}

// Cut is a torn write that Open discarded: a crash interrupted it, and it was never acknowledged.
type Cut struct {
	File   string
	Offset int64
	Bytes  int64 // length of the partial data, as far as it can be determined
}

// Stats is a copy of a log's counters.
type Stats struct {
	First, Last   uint64 // indexes; 0, 0: no records
	Segments      int
	SegmentBytes  int64 // of all segments, used or not
	CachedRecords int
	CachedBytes   int64
	Batches       uint64 // writes that were synced, since Open
	Records       uint64 // appended, since Open
	Bytes         uint64 // written in batches, since Open
	CacheHits     uint64 // Get answered from memory
	DiskReads     uint64 // Get answered from a file
	Recycled      uint64 // segments that reused an old file
	SpareFailures uint64 // failed attempts to preallocate a segment
}

// Log is an open log. A Log is safe for concurrent use. Writes are serialized; reads never wait for a write.
type Log struct {
	cfg    Config
	fs     FS
	lock   Lock
	id     uint64
	report Report

	// writer is a lock: receiving its token acquires it. It guards the fields below and is held across I/O, so readers
	// never take it.
	writer          chan struct{}
	end             int64        // of the last batch in the active segment
	sum             uint32       // of its last record
	marked          int64        // value of end when the last mark was written
	usualBatchSize  atomic.Int64 // a moving average, in bytes; the maker of a spare reads it without the token
	needsSpare      atomic.Bool  // the writer waits for the spare; its maker reads this without the token too
	nextSegmentSize int64        // the size of the next segment
	// Delivers the spare segment's size when it is ready, or 0 on failure; nil if none is being prepared.
	spareReady chan int64
	recycled   bool // the spare is an old segment, not zeros
	// The path of the spare. While spareReady is pending, it belongs to the goroutine that prepares the spare.
	sparePath string

	remover chan struct{} // a lock like writer, for removing segments; acquired before writer
	wrote   chan struct{} // a batch was written
	closing chan struct{} // closed when Close begins
	done    chan struct{}
	wg      sync.WaitGroup

	hits, diskReads atomic.Uint64

	mu     sync.RWMutex
	state           // as on disk
	cache  []Record // the newest records
	cached int64    // their bytes
	fault  error
	stats  Stats
	// The paths of obsolete files that other programs had open. Each removal of segments tries them again.
	unremoved []string
}

// Open opens or creates the log in cfg.Dir. Errors: ErrLocked if the directory is in use, a *CorruptError if it is
// damaged, ErrVersion if its format is unknown, and joined *clusterparts.FieldErrors for an invalid Config. On error
// nothing stays open.
func Open(cfg Config) (*Log, error) {
	if err := cfg.setDefaults(); err != nil {
		return nil, err
	}

	l := &Log{
		cfg: cfg, fs: cfg.FS,
		writer: make(chan struct{}, 1), remover: make(chan struct{}, 1),
		wrote: make(chan struct{}, 1), closing: make(chan struct{}), done: make(chan struct{}),
		state:     state{stable: map[string][]byte{}},
		sparePath: filepath.Join(cfg.Dir, spareName),
	}

	l.writer <- struct{}{}
	l.remover <- struct{}{}
	if err := l.openDirectory(); err != nil {
		_ = l.closeFiles()
		return nil, fmt.Errorf("wal: opening %s: %w", cfg.Dir, err)
	}

	l.wg.Go(l.runMarkLoop)
	for _, c := range l.report.Cut {
		cfg.Logger.Warn("discarded a torn write left by a crash", "file", c.File, "offset", c.Offset, "bytes", c.Bytes)
	}

	return l, nil
}

// Report returns what Open found and discarded.
func (l *Log) Report() Report { return l.report }

// First returns the index of the oldest record, or 0 if the log is empty.
func (l *Log) First() uint64 {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.first
}

// Last returns the index of the newest record, or 0 if the log is empty.
func (l *Log) Last() uint64 {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.last
}

// Stable returns a named value.
func (l *Log) Stable(key string) (value []byte, ok bool) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	v, ok := l.stable[key]
	return bytes.Clone(v), ok
}

// Stats returns a copy of the log's counters.
func (l *Log) Stats() Stats {
	l.mu.RLock()
	defer l.mu.RUnlock()

	s := l.stats
	s.First, s.Last, s.Segments = l.first, l.last, len(l.segs)
	for _, g := range l.segs {
		s.SegmentBytes += g.size
	}

	s.CacheHits, s.DiskReads = l.hits.Load(), l.diskReads.Load()
	s.CachedRecords, s.CachedBytes = len(l.cache), l.cached
	return s
}

// Get returns the record at index, from the cache or from disk. Disk reads are verified. Errors: ErrNotFound, or a
// *CorruptError if the record is damaged.
func (l *Log) Get(index uint64) (Record, error) {
	g, at, r, err := l.locateRecord(index)
	if g == nil {
		return r, err
	}
	defer g.readers.Done()

	b := make([]byte, at.size)
	if _, err := g.file.ReadAt(b, at.off); err != nil {
		return Record{}, fmt.Errorf("wal: reading record %d: %w", index, err)
	}
	d, _, ok := decodeRawRecord(b, at.off, g.seed)
	if !ok || d.kind != kindEntry || d.index != index {
		return r, fmt.Errorf("wal: reading record %d: %w", index, g.corruptAt(at.off, "the record fails verification"))
	}
	return d.toRecord(), nil
}

// RecordType returns the Type of the record at index without reading the disk. ok is false if there is no such record.
func (l *Log) RecordType(index uint64) (typ uint8, ok bool) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if l.last == 0 || index < l.first || index > l.last {
		return 0, false
	}
	return l.locs[index-l.first].typ, true
}

// locateRecord returns the cached record, or else its segment and location. In that case the caller must call
// readers.Done on the segment.
func (l *Log) locateRecord(index uint64) (*segment, location, Record, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()

	if l.fault != nil {
		return nil, location{}, Record{}, l.fault
	}
	if l.last == 0 || index < l.first || index > l.last {
		return nil, location{}, Record{}, fmt.Errorf("%w: index %d, the log holds %d to %d",
			ErrNotFound, index, l.first, l.last)
	}

	if back := l.last - index; back < uint64(len(l.cache)) {
		l.hits.Add(1)
		return nil, location{}, l.cache[len(l.cache)-1-int(back)], nil
	}

	l.diskReads.Add(1)
	at := l.locs[index-l.first]
	g := l.segmentBySeq(at.seq)
	g.readers.Add(1)
	return g, at, Record{}, nil
}

// Append adds consecutive records after Last. An empty log accepts any first index, unless Reset has set one. When
// Append returns nil, the records are durable. After ErrStorage the next Open finds either all or none of them; after
// any other error nothing was written.
func (l *Log) Append(records []Record) error {
	if len(records) == 0 {
		return nil
	}

	size := int64(0)
	for i := range records {
		if records[i].Index != records[0].Index+uint64(i) || badIndex(records[i].Index) {
			return fmt.Errorf("wal: append: index %d at position %d of a batch that begins with %d",
				records[i].Index, i, records[0].Index)
		}
		size += records[i].encodedSize() + 8
	}

	if size > maxBatch {
		return fmt.Errorf("%w: %d bytes", ErrTooLarge, size)
	}

	if err := l.acquireWriter(); err != nil {
		return err
	}
	defer l.releaseWriter()

	if want := l.expectedIndex(); want != 0 && records[0].Index != want { // only the writer changes this
		return fmt.Errorf("wal: append: index %d, expected %d", records[0].Index, want)
	}

	locs := make([]location, len(records))
	return l.commitBatch("append", size, func(b *batch) {
		for i := range records {
			r := &records[i]
			off := b.base + int64(len(b.buf))
			b.addRecord(rawRecord{
				kind:  kindEntry,
				typ:   r.Type,
				index: r.Index,
				term:  r.Term,
				a:     r.Data,
				b:     r.Extensions,
			})

			locs[i] = location{
				seq:  l.activeSegment().seq,
				off:  off,
				size: uint32(b.base + int64(len(b.buf)) - off),
				typ:  r.Type,
			}
		}
	}, func() {
		l.appendLocations(records[0].Index, locs...)
		l.cacheRecords(records)
		l.stats.Records += uint64(len(records))
	})
}

// SetStable durably sets a small named value, such as a term or a vote. Key and value together may have at most 64 KiB.
func (l *Log) SetStable(key string, value []byte) error {
	if len(key)+len(value) > 64<<10 {
		return fmt.Errorf("%w: stable value %q has %d bytes, at most 65536 with its key", ErrTooLarge, key, len(value))
	}

	if err := l.acquireWriter(); err != nil {
		return err
	}
	defer l.releaseWriter()

	value = bytes.Clone(value)
	return l.commitBatch("set stable", recordHeaderSize+int64(len(key)+len(value)), func(b *batch) {
		b.addRecord(rawRecord{kind: kindStable, a: []byte(key), b: value})
	}, func() { l.stable[key] = value })
}

// TruncateFront removes the records before first. The disk space of whole segments is freed or used again.
func (l *Log) TruncateFront(first uint64) error {
	return l.writeTruncation("truncate front", rawRecord{kind: kindFront, index: first}, func() bool {
		return l.last != 0 && first > l.first
	})
}

// TruncateBack removes the records after last.
func (l *Log) TruncateBack(last uint64) error {
	return l.writeTruncation("truncate back", rawRecord{kind: kindBack, index: last}, func() bool {
		return l.last != 0 && last < l.last
	})
}

// Reset removes all records. The next record appended must have index next, or may have any index if next is 0: after a
// snapshot was installed the log has a hole.
func (l *Log) Reset(next uint64) error {
	return l.writeTruncation("reset", rawRecord{kind: kindReset, index: next}, func() bool {
		return l.last != 0 || l.next != next
	})
}

func (l *Log) writeTruncation(doing string, r rawRecord, changes func() bool) error {
	<-l.remover
	defer func() { l.remover <- struct{}{} }()

	dead, err := func() ([]*segment, error) {
		if err := l.acquireWriter(); err != nil {
			return nil, err
		}
		defer l.releaseWriter()

		if !changes() {
			return nil, nil
		}

		var dead []*segment
		err := l.commitBatch(doing, recordHeaderSize, func(b *batch) { b.addRecord(r) }, func() {
			l.applyTruncation(&r)
			l.trimCache()
			dead = l.takeObsoleteSegments()
		})

		return dead, err
	}()

	if err != nil {
		return err
	}

	return l.removeSegments(dead) // appends go on meanwhile
}

// expectedIndex returns the index that the next record must have, or 0 if any is allowed.
func (s *state) expectedIndex() uint64 {
	if s.last != 0 {
		return s.last + 1
	}
	return s.next
}

// cacheRecords adds records to the cache and evicts the oldest. mu is held.
func (l *Log) cacheRecords(records []Record) {
	for i := range records {
		l.cached += records[i].encodedSize()
	}

	l.cache = append(l.cache, records...)

	// An idle leader reads its last record several times a second, however large that is.
	evictable := len(l.cache)
	if l.cfg.CacheBytes > 0 {
		evictable--
	}

	drop := 0
	for ; drop < evictable && l.cached > l.cfg.CacheBytes; drop++ {
		l.cached -= l.cache[drop].encodedSize()
		l.cache[drop] = Record{}
	}

	l.cache = l.cache[drop:]
}

// trimCache drops truncated records from the cache. mu is held.
func (l *Log) trimCache() {
	keep := l.cache[:0:0]
	l.cached = 0
	for _, r := range l.cache {
		if l.last != 0 && r.Index >= l.first && r.Index <= l.last {
			keep = append(keep, r)
			l.cached += r.encodedSize()
		}
	}
	l.cache = keep
}

// acquireWriter takes the writer's token, unless the log has failed or is closed.
func (l *Log) acquireWriter() error {
	<-l.writer
	if err := l.Err(); err != nil {
		l.writer <- struct{}{}
		return err
	}
	return nil
}

func (l *Log) releaseWriter() { l.writer <- struct{}{} }

// Done is closed after Close, and when the first write fails.
func (l *Log) Done() <-chan struct{} { return l.done }

// Err returns nil while the log works, clusterparts.ErrClosed after Close, and otherwise the first failure, which wraps
// ErrStorage.
func (l *Log) Err() error {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.fault
}

// failPermanently records the first failure and returns the error that all later calls get.
func (l *Log) failPermanently(doing string, err error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.fault == nil {
		l.fault = fmt.Errorf("%w: %s: %w", ErrStorage, doing, err)
		close(l.done)
	}
	return l.fault
}

// Close waits for a write in progress and closes all files. Acknowledged writes are durable without Close. Closing
// again does nothing.
func (l *Log) Close() error {
	<-l.remover
	defer func() { l.remover <- struct{}{} }()

	<-l.writer
	defer l.releaseWriter()

	select {
	case <-l.closing:
		return nil
	default:
	}

	close(l.closing)
	l.wg.Wait()

	var err error
	if l.Err() == nil {
		// Durable marks distinguish corruption of the last batch from a torn write, even after a power loss.
		err = l.activeSegment().file.WriteSync(l.encodeClosingMarks(), l.end)
	}

	l.mu.Lock()
	if l.fault == nil {
		l.fault = fmt.Errorf("wal: %w", clusterparts.ErrClosed)
		close(l.done)
	} else {
		l.fault = fmt.Errorf("wal: %w after: %w", clusterparts.ErrClosed, l.fault)
	}

	segs := l.segs
	l.mu.Unlock()
	for _, g := range segs {
		g.readers.Wait()
	}

	return errors.Join(err, l.closeFiles())
}

// Check returns an error if the log's directory was deleted, moved or replaced since Open.
func (l *Log) Check() error { return l.lock.Check() }

func (l *Log) closeFiles() error {
	var errs []error
	for _, g := range l.segs {
		errs = append(errs, g.file.Close())
	}
	if l.lock != nil {
		errs = append(errs, l.lock.Close())
	}
	return errors.Join(errs...)
}
