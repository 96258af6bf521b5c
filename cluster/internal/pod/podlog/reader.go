package podlog

import (
	"bytes"
	"io"
	"math"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/crilog"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

const sendBytes = 64 << 10 // of text, after which it is sent

// reader answers one Query. It merges the log's stream of bytes and its records by their times. A container has both if
// an earlier version has logged a part of its life, or if its runner writes to Running.Log.
type reader struct {
	log   *podLog
	query Query
	// send gets the text. While there is none it is called without, often enough to show that the node is alive.
	send func([]byte) error

	begun    bool
	previous endedRun // if the query asks for that
	printer  printer
	unsent   int // bytes that were read since the last call of send

	buffer   []byte
	offset   int64 // in the stream of bytes
	skipping bool  // the beginning of the line at offset is not kept
	mark     mark  // of the last bytes that needed a time

	records *crilog.Reader
	joiner  joiner
}

func (l *podLog) newReader(q Query, send func([]byte) error) *reader {
	r := &reader{
		log:     l,
		query:   q,
		send:    send,
		printer: printer{timestamps: q.Timestamps, since: q.Since},
		buffer:  make([]byte, 64<<10),
		records: &crilog.Reader{Dir: l.recordsPath(), IsValid: l.isPlacementHere},
	}

	if q.Previous {
		r.previous = l.lastRun()
		r.records.Wants = func(run int) bool { return run == r.previous.number }
	}

	return r
}

func (r *reader) close() { r.records.Close() }

// CopyLog writes all of the log of a pod's main container to w.
func (r *Logs) CopyLog(w io.Writer, p *workload.Pod) error {
	log := r.openLog(logRef{p.Key(), p.Status.Placement, ""}, false)
	defer log.Close()

	return log.readOnce(Query{}, func(data []byte) error {
		_, err := w.Write(data)
		return err
	})
}

func (l *podLog) readOnce(q Query, send func([]byte) error) error {
	r := l.newReader(q, send)
	defer r.close()
	return r.sendNews(true)
}

// sendNews sends what was written since the last call. Unless it is the last, an unfinished line waits for the next.
func (r *reader) sendNews(last bool) error {
	start, end, err := r.log.bounds()
	if err != nil {
		return err
	}
	if err := r.records.Refresh(); err != nil {
		return err
	}

	if r.query.Previous {
		start, end = max(start, r.previous.start), min(end, r.previous.end)
		r.offset = min(r.previous.start, end)
	}

	if !r.begun && r.query.Tail > 0 {
		if err := r.seekTail(start, end); err != nil {
			return err
		}
	}

	r.begun = true
	if err := r.printUpTo(end); err != nil {
		return err
	}

	if last {
		r.joiner.releaseAll(&r.printer)
	} else {
		r.joiner.releaseStale(&r.printer)
	}

	return r.flush()
}

func (r *reader) flush() error {
	err := r.send(r.printer.out)
	r.printer.out, r.unsent = r.printer.out[:0], 0
	return err
}

// flushAfter takes the number of bytes that were read, of which the printer may have left out all.
func (r *reader) flushAfter(read int) error {
	r.unsent += read
	if len(r.printer.out) < sendBytes && r.unsent < 16*sendBytes {
		return nil
	}
	return r.flush()
}

// seekTail goes far enough back for the last lines to be whole, and has the printer skip those before them.
func (r *reader) seekTail(start, end int64) error {
	offset, err := r.log.findTail(r.query.Tail, start, end, r.buffer)
	r.offset = max(r.offset, offset)
	size := r.records.Size()
	if err != nil || size == 0 {
		return err
	}

	window := int64(64 << 10)
	for ; window+joinWindow < size; window *= 4 {
		lines, err := r.countLines(size-window, r.offset)
		if err != nil {
			return err
		}
		if lines > r.query.Tail {
			break
		}
	}

	position := max(size-window-joinWindow, 0)
	lines, err := r.countLines(position, end)
	r.printer.skip = lines - r.query.Tail
	r.records.SeekRecord(position)
	return err
}

// countLines reads the records from a position on, and the bytes up to end, without moving the reader in the bytes.
func (r *reader) countLines(position, end int64) (int, error) {
	trial := *r
	trial.printer = printer{skip: math.MaxInt}
	trial.records.SeekRecord(position)

	err := trial.printUpTo(end)
	trial.joiner.releaseAll(&trial.printer)
	return trial.printer.lines, err
}

// printUpTo prints all records, and the bytes up to end.
func (r *reader) printUpTo(end int64) error {
	if end < r.offset { // the process has truncated the file, as a shell's ">/dev/stderr" does
		r.log.mu.Lock()
		r.offset, r.skipping, r.mark = r.log.base, false, mark{}
		r.log.mu.Unlock()
	}

	for r.offset < end {
		data, at, err := r.log.readFrom(r.offset, r.buffer[:min(int64(len(r.buffer)), end-r.offset)])
		if err != nil {
			return err
		}
		if len(data) == 0 {
			break
		}

		r.skipping, r.offset = r.skipping || at > r.offset, at+int64(len(data))
		if err := r.printBytes(data); err != nil {
			return err
		}
	}

	return r.printRecordsUntil(time.Time{})
}

// printBytes prints the bytes that end at the reader's offset, each line after the records that are older.
func (r *reader) printBytes(data []byte) error {
	if r.skipping {
		_, rest, found := bytes.Cut(data, []byte("\n"))
		if !found {
			return nil
		}
		data, r.skipping = rest, false
		r.printer.endLine()
	}

	needsTimes := r.printer.needsTimes() || r.records.Size() > 0
	at := r.offset - int64(len(data))
	for line := range bytes.Lines(data) {
		if needsTimes && at >= r.mark.end {
			r.mark = r.log.markOf(at)
			if err := r.printRecordsUntil(r.mark.time()); err != nil {
				return err
			}
			r.joiner.releaseAll(&r.printer)
		}

		r.printer.print(line, r.mark.time(), source{})
		at += int64(len(line))
	}

	return r.flushAfter(len(data))
}

// printRecordsUntil prints the records up to a time, or with the zero time all.
func (r *reader) printRecordsUntil(limit time.Time) error {
	for {
		record, err := r.records.Peek()
		if record == nil || !limit.IsZero() && record.Time.After(limit) {
			return err
		}

		if r.records.FollowsGap() {
			r.joiner.releaseAll(&r.printer)
			r.printer.endLine()
		}

		size := record.Size()
		r.joiner.pass(&r.printer, r.records.Run(), size)
		if r.query.Stream == "" || r.query.Stream == record.Stream.String() {
			r.joiner.add(&r.printer, record)
		}

		r.records.Advance()
		if err := r.flushAfter(size); err != nil {
			return err
		}
	}
}
