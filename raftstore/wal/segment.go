package wal

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/platform"
)

// segment is a file of the log. Its fields do not change once it is in the log.
type segment struct {
	seq     uint64
	id      uint64
	seed    uint32
	name    string
	file    File
	size    int64
	readers sync.WaitGroup // Gets that read from it; added to only while it is in Log.segs
}

// activeSegment returns the segment being written. Only the writer changes segs, so it can read them without mu.
func (l *Log) activeSegment() *segment { return l.segs[len(l.segs)-1] }

// segmentBySeq finds a segment by its number; mu is held.
func (s *state) segmentBySeq(seq uint64) *segment { return s.segs[seq-s.segs[0].seq] }

// batchBuffers has the memory in which batches are encoded. A busy log reuses it, and an idle one keeps none.
var batchBuffers = sync.Pool{New: func() any { return new([]byte) }}

// commitBatch durably writes one batch and then calls done, with mu held, to update the state. size is the most that
// fill adds. The caller holds the writer's token.
func (l *Log) commitBatch(doing string, size int64, fill func(*batch), done func()) error {
	if !l.fitsActiveSegment(size) {
		if err := l.rotateSegment(size); err != nil {
			return l.failPermanently(doing, err)
		}
	}

	buf := batchBuffers.Get().(*[]byte)
	defer batchBuffers.Put(buf)
	*buf = slices.Grow((*buf)[:0], int(size)+3*recordHeaderSize)

	g := l.activeSegment()
	b := batch{buf: *buf, base: l.end, seed: g.seed, sum: l.sum}

	// Identical to a mark that is already there, so a torn write cannot damage it.
	b.addRecord(rawRecord{kind: kindMark})
	b.begin()
	fill(&b)
	b.addCommitRecord()

	if err := g.file.WriteSync(b.buf, l.end); err != nil {
		return l.failPermanently(doing, err)
	}

	l.noteBatchSize(int64(len(b.buf)))
	l.end += int64(len(b.buf))
	l.sum = b.sum
	l.mu.Lock()
	l.stats.Batches++
	l.stats.Bytes += uint64(len(b.buf))
	done()
	l.mu.Unlock()

	chans.Signal(l.wrote)
	if l.spareReady == nil && l.end > g.size/2 {
		l.prepareSpare()
	}

	return nil
}

// fitsActiveSegment allows for a mark before the batch, a commit record after it, and a mark or seal at the end.
func (l *Log) fitsActiveSegment(size int64) bool {
	return l.end+size+3*recordHeaderSize+16 <= l.activeSegment().size
}

// segmentSizeFor returns the size of the next segment, if it is to take a batch of size bytes.
func (l *Log) segmentSizeFor(size int64) int64 {
	for k, v := range l.stable {
		size += recordHeaderSize + 8 + int64(len(k)+len(v))
	}
	return max(l.nextSegmentSize, int64(alignTo8(int(size)))+segmentHeaderSize+8*recordHeaderSize)
}

// rotateSegment starts a new segment with room for size bytes. If another program keeps the spare open, it makes
// another one.
func (l *Log) rotateSegment(size int64) error {
	const maxSpares = 5

	for spares := 1; ; spares++ {
		err := l.startSegment(size)
		if !platform.IsFileInUse(err) || spares == maxSpares {
			return err
		}

		l.abandonSpare()
		l.nextSegmentSize = min(firstSegmentSize, l.cfg.SegmentBytes) // the write is waiting
	}
}

// startSegment makes the spare the active segment. The order makes a crash harmless at any point: first the contents
// become durable, then the name, and only then the seal in the old segment.
func (l *Log) startSegment(size int64) error {
	h := segmentHeader{log: l.id, seq: 1, id: l.cfg.ids()}
	if len(l.segs) > 0 {
		prev := l.activeSegment()
		h.seq = prev.seq + 1
		h.prevID = prev.id
		h.prevEnd = uint32(l.end / 8)
		h.prevSum = l.sum
	}

	var err error
	h.size, h.recycled, err = l.claimSpare(size)
	if err != nil {
		return fmt.Errorf("allocating segment %d: %w", h.seq, err)
	}

	g := &segment{
		seq:  h.seq,
		id:   h.id,
		seed: checksumSeed(h.id),
		name: filepath.Join(l.cfg.Dir, segmentName(h.seq)),
		size: h.size,
	}

	// The first batch repeats the log's bounds and named values, so that older segments can be removed.
	enc := h.encode()
	b := batch{base: segmentHeaderSize, seed: g.seed, sum: le.Uint32(enc[60:])}
	b.begin()
	b.addRecord(rawRecord{kind: kindHead, index: l.first, term: l.last, a: le.AppendUint64(nil, l.next)})
	for _, k := range slices.Sorted(maps.Keys(l.stable)) {
		b.addRecord(rawRecord{kind: kindStable, a: []byte(k), b: l.stable[k]})
	}
	b.addCommitRecord()

	g.file, err = l.installSpare(g.name, append(enc, b.buf...))
	if err != nil {
		return fmt.Errorf("creating segment %d: %w", g.seq, err)
	}

	if len(l.segs) > 0 {
		old := l.activeSegment()
		seal := appendRawRecord(nil, l.end, old.seed, &rawRecord{kind: kindSeal, prev: l.sum, index: g.seq, term: g.id})
		if err := old.file.WriteSync(seal, l.end); err != nil {
			return fmt.Errorf("sealing segment %d: %w", old.seq, errors.Join(err, g.file.Close()))
		}
	}

	l.mu.Lock()
	l.segs = append(l.segs, g)
	if h.recycled {
		l.stats.Recycled++
	}
	l.mu.Unlock()

	l.end = segmentHeaderSize + int64(len(b.buf))
	l.sum = b.sum
	l.marked = l.end // the first batch cannot be torn, so it needs no mark
	l.nextSegmentSize = min(max(2*l.nextSegmentSize, 16*size), l.cfg.SegmentBytes)
	return nil
}

// claimSpare makes sure that the spare file has room for a batch of batchSize bytes. It returns the size of the file,
// and whether the file is an old segment that is used again.
func (l *Log) claimSpare(batchSize int64) (size int64, recycled bool, err error) {
	l.needsSpare.Store(true)
	defer l.needsSpare.Store(false)

	size = l.segmentSizeFor(batchSize)
	recycled = l.recycled
	if have := l.waitForSpare(); have >= size {
		l.recycled = false
		return have, recycled, nil
	}

	err = l.makeSpare(size)
	if platform.IsDiskFull(err) && l.nextSegmentSize > firstSegmentSize {
		// A small segment may still fit.
		l.nextSegmentSize = firstSegmentSize
		size = l.segmentSizeFor(batchSize)
		err = l.makeSpare(size)
	}
	if err != nil {
		return 0, false, err
	}

	l.recycled = false
	return size, false, nil
}

// installSpare durably writes the first bytes of a segment to the spare file, gives the file its name, and opens it.
func (l *Log) installSpare(name string, contents []byte) (File, error) {
	f, err := l.fs.Open(l.sparePath)
	if err != nil {
		return nil, err
	}

	writeErr := f.WriteSync(contents, 0)
	if err := errors.Join(writeErr, f.Close()); err != nil {
		return nil, err
	}

	if err := l.fs.Rename(l.sparePath, name); err != nil {
		return nil, err
	}
	if err := l.fs.SyncDir(l.cfg.Dir); err != nil {
		return nil, err
	}

	return l.fs.Open(name)
}

// takeObsoleteSegments detaches and returns the segments before the first live record. mu is held.
func (l *Log) takeObsoleteSegments() (dead []*segment) {
	keep := l.activeSegment().seq
	if len(l.locs) > 0 {
		keep = min(keep, l.locs[0].seq)
	}
	n := int(keep - l.segs[0].seq)
	dead = l.segs[:n:n]
	l.segs = slices.Clone(l.segs[n:])
	return dead
}

// removeSegments removes segments, the oldest first; the last of them that is large enough becomes the spare. The
// remover's token is held.
func (l *Log) removeSegments(dead []*segment) error {
	if len(dead) == 0 {
		return nil
	}

	var errs []error
	for _, g := range dead {
		g.readers.Wait()
		errs = append(errs, g.file.Close())
	}

	if err := errors.Join(errs...); err != nil {
		return l.failPermanently("close segments", err)
	}

	recycled, ready, err := l.pickRecycledSegment(dead)
	if err != nil {
		return err
	}

	l.retryRemovals()
	for _, g := range dead {
		if g == recycled {
			err = l.recycleSegment(g)
		} else {
			err = l.removeOrPutOff(g.name)
		}
		if err != nil {
			break
		}
	}

	if err == nil {
		err = l.fs.SyncDir(l.cfg.Dir)
	}
	if err != nil {
		err = l.failPermanently("remove segments", err)
	}

	if recycled != nil { // only after SyncDir: a crash must not restore the old name on new contents
		if err != nil {
			recycled.size = 0
		}
		ready <- recycled.size
	}

	return err
}

// removeOrPutOff removes an obsolete file, or notes it for later if another program has it open. Such a segment does no
// harm at the next Open: it either continues into the live ones, or stands before a gap.
func (l *Log) removeOrPutOff(path string) error {
	err := l.fs.Remove(path)
	if !platform.IsFileInUse(err) {
		return err
	}

	l.cfg.Logger.Info("another program has an obsolete file open, so it is removed later", "error", err)
	l.putOffRemoval(path)
	return nil
}

func (l *Log) putOffRemoval(path string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unremoved = append(l.unremoved, path)
}

// retryRemovals tries again the removals that were put off. A failure only costs space.
func (l *Log) retryRemovals() {
	l.mu.Lock()
	paths := l.unremoved
	l.unremoved = nil
	l.mu.Unlock()

	for _, path := range paths {
		if err := l.fs.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			l.putOffRemoval(path)
		}
	}
}

func randomFileID() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return le.Uint64(b[:])
}

// corruptAt returns a CorruptError for an offset in g.
func (g *segment) corruptAt(off int64, format string, args ...any) error {
	return &CorruptError{File: g.name, Offset: off, Reason: fmt.Sprintf(format, args...)}
}
