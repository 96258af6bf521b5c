package wal

import "time"

// encodeMark encodes the record that follows the last batch. It need not be synced: if it is readable, the batch was
// durable, so an unreadable batch before it is corruption and not a torn write.
func (l *Log) encodeMark() []byte {
	return appendRawRecord(nil, l.end, l.activeSegment().seed, &rawRecord{kind: kindMark, prev: l.sum})
}

// markAfter is how long the log must be idle before the mark is written. Between consecutive batches a mark is
// redundant, and slows a small batch by a tenth because the next sync finds the page dirty again.
const markAfter = 10 * time.Millisecond

// runMarkLoop writes the mark whenever the log becomes idle.
func (l *Log) runMarkLoop() {
	timer := time.NewTimer(0)
	defer timer.Stop()

	<-timer.C
	for {
		select {
		case <-l.wrote:
		case <-l.closing:
			return
		}

		for idle := false; !idle; {
			timer.Reset(markAfter)
			select {
			case <-timer.C:
			case <-l.closing:
				return
			}

			select {
			case <-l.wrote: // meanwhile
			default:
				idle = true
			}
		}

		select {
		case <-l.writer:
		case <-l.closing:
			return
		}

		_ = l.writeMark() // the next write returns the error
		l.releaseWriter()
	}
}

// writeMark writes the mark, if it is not there. The writer's token is held.
func (l *Log) writeMark() error {
	if l.marked == l.end || l.Err() != nil {
		return l.Err()
	}
	if _, err := l.activeSegment().file.WriteAt(l.encodeMark(), l.end); err != nil {
		return l.failPermanently("write mark", err)
	}
	l.marked = l.end
	return nil
}

// encodeClosingMarks encodes what Close writes: the mark, and a second one on another page that records where the last
// batch ends. The loss of one sector then cannot look like a torn write.
func (l *Log) encodeClosingMarks() []byte {
	b := l.encodeMark()
	far := (l.end + recordHeaderSize + pageSize - 1) / pageSize * pageSize
	if far+recordHeaderSize > l.activeSegment().size {
		return b
	}

	b = append(b, make([]byte, far-l.end-int64(len(b)))...)
	return appendRawRecord(b, l.end, l.activeSegment().seed, &rawRecord{
		kind:  kindMark,
		prev:  l.sum,
		index: uint64(l.end),
	})
}

// pageSize is the most that a disk is assumed to lose at once.
const pageSize = 4096
