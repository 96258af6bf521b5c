package wal

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/internal/platform"
)

const firstSegmentSize = 1 << 20

// Reserve allocates the disk space for one Append of the given number of records, whose Data and Extensions have the
// given number of bytes in all. Unlike a failed Append, a failed Reserve leaves the log usable, so a caller can wait
// out a full disk. A copy-on-write file system may refuse the Append all the same. Errors: ErrTooLarge, the error of
// [Log.Err], and the errors of the file system.
func (l *Log) Reserve(records int, bytes int64) error {
	size := min(max(bytes, 0), maxBatch+1) + int64(min(max(records, 0), maxBatch))*(recordHeaderSize+8)
	if size > maxBatch {
		return fmt.Errorf("%w: %d records of %d bytes", ErrTooLarge, records, bytes)
	}

	if err := l.acquireWriter(); err != nil {
		return err
	}
	defer l.releaseWriter()

	if l.fitsActiveSegment(size) {
		return nil
	}

	err := l.ensureSpare(l.segmentSizeFor(size))
	if err != nil && l.nextSegmentSize > firstSegmentSize { // a small segment may still fit
		l.nextSegmentSize = firstSegmentSize
		err = l.ensureSpare(l.segmentSizeFor(size))
	}

	return err
}

// ensureSpare leaves a spare of at least size bytes ready, or none. The caller holds the writer's token.
func (l *Log) ensureSpare(size int64) error {
	l.needsSpare.Store(true)
	defer l.needsSpare.Store(false)

	have := l.waitForSpare()
	if have < size {
		l.recycled = false
		if err := l.makeSpare(size); err != nil {
			_ = l.fs.Remove(l.sparePath) // it would only take the disk's last space from others
			return fmt.Errorf("wal: reserving %d bytes: %w", size, err)
		}
		have = size
	}

	l.spareReady = make(chan int64, 1)
	l.spareReady <- have
	return nil
}

// waitForSpare waits for the spare segment, if one is being made, and returns its size; 0: there is none.
func (l *Log) waitForSpare() (size int64) {
	if l.spareReady != nil {
		size = <-l.spareReady
		l.spareReady = nil
	}
	return size
}

// prepareSpare preallocates the next segment in the background, so that the writer need not wait for it and a full disk
// is noticed early.
func (l *Log) prepareSpare() {
	size := l.nextSegmentSize
	pending := make(chan int64, 1)
	l.spareReady = pending
	l.wg.Go(func() {
		if err := l.makeSpare(size); err != nil {
			size = 0 // rotateSegment retries, and fails the log if that fails too
			if !errors.Is(err, errClosing) {
				l.mu.Lock()
				l.stats.SpareFailures++
				l.mu.Unlock()
				l.cfg.Logger.Warn("preallocating the next segment failed", "error", err)
			}
		}

		pending <- size
	})
}

// largeBatch is the size in bytes from which writing zeros ahead of a batch costs more than it saves.
const largeBatch = 32 << 10

// noteBatchSize updates the moving average. One huge batch among small ones counts for little.
func (l *Log) noteBatchSize(size int64) {
	usual := l.usualBatchSize.Load()
	l.usualBatchSize.Store(usual + (min(size, 4*largeBatch)-usual)/16)
}

// tryReserve extends f to size with space that is only reserved, and reports whether the file system could do that.
func tryReserve(f File, size int64) bool {
	r, canReserve := f.(interface{ reserveSpace(size int64) error })
	return canReserve && r.reserveSpace(size) == nil
}

var errClosing = errors.New("wal: closing")

// sparePiece is how much of a spare is synced at once.
const sparePiece = 512 << 10

// zeros is never written to, and so takes no memory. Its length divides sparePiece.
var zeros [256 << 10]byte

// makeSpare creates a file of zeros. Writes into it change no metadata, which makes a sync 20 to 50 % faster; the first
// write into space that is only reserved would. Each piece is synced separately, so that the log's writes never wait
// for the whole file. As soon as batches are large, the rest is only reserved. Where that is impossible, or if the
// writer is waiting already, the rest shares one sync: the pieces would limit the log to 256 KiB for each sync.
func (l *Log) makeSpare(size int64) error {
	f, err := l.fs.Create(l.sparePath)
	if platform.IsFileInUse(err) {
		l.abandonSpare()
		f, err = l.fs.Create(l.sparePath)
	}
	if err != nil {
		return err
	}

	zero := zeros[:min(size, int64(len(zeros)))]
	pause := time.NewTimer(0)
	defer pause.Stop()

	<-pause.C
	for off := int64(0); off < size && err == nil; off += int64(len(zero)) {
		hasLargeBatches := l.usualBatchSize.Load() >= largeBatch
		if hasLargeBatches && tryReserve(f, size) {
			break
		}

		select {
		case <-l.closing:
			err = errClosing
		default:
			_, err = f.WriteAt(zero[:min(int64(len(zero)), size-off)], off)
		}

		isHurried := hasLargeBatches || l.needsSpare.Load()
		if err == nil && !isHurried && (off+int64(len(zero)))%sparePiece == 0 {
			began := time.Now()
			err = f.Sync()
			pause.Reset(time.Since(began))
			select {
			case <-pause.C:
			case <-l.closing:
			}
		}
	}

	if err == nil {
		err = f.Sync()
	}

	return errors.Join(err, f.Close())
}

// abandonSpare leaves the spare to the program that has it open, and gives later spares another name.
func (l *Log) abandonSpare() {
	l.putOffRemoval(l.sparePath)
	l.sparePath = filepath.Join(l.cfg.Dir, fmt.Sprintf("%s.%016x", spareName, randomFileID()))
}

// recycleSegment makes an obsolete segment the spare. If another program is in the way, it sets the segment's size to
// 0, which stands for no spare.
func (l *Log) recycleSegment(g *segment) error {
	err := l.fs.Rename(g.name, l.sparePath)
	if !platform.IsFileInUse(err) {
		return err
	}

	g.size = 0
	return l.removeOrPutOff(g.name)
}

// pickRecycledSegment chooses a segment to become the spare, if none is being prepared. With large batches it also
// replaces a spare that is only reserved, whose first write costs the kernel more. rotateSegment then waits until the
// caller sends on ready.
func (l *Log) pickRecycledSegment(dead []*segment) (recycled *segment, ready chan<- int64, err error) {
	if err := l.acquireWriter(); err != nil {
		return nil, nil, err
	}
	defer l.releaseWriter()

	isOnlyReserved := len(l.spareReady) > 0 && !l.recycled && l.usualBatchSize.Load() >= largeBatch
	if l.spareReady != nil && !isOnlyReserved {
		return nil, nil, nil
	}

	for _, g := range slices.Backward(dead) {
		// A segment from a larger SegmentBytes would otherwise be reused for ever.
		if l.nextSegmentSize <= g.size && g.size <= l.cfg.SegmentBytes {
			c := make(chan int64, 1)
			l.spareReady, l.recycled = c, true
			return g, c, nil
		}
	}

	return nil, nil, nil
}
