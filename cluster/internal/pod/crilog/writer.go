package crilog

import (
	"bytes"
	"sync"
	"time"
)

const (
	// PromptDelay is how long the beginning of a line waits for its end, before it gets a record of its own.
	PromptDelay = 500 * time.Millisecond

	// A program that buffers its output writes whole blocks, which end anywhere in a line. That is no prompt, and a
	// shipper might give up on the line before the next block comes. So such a beginning waits for blockDelay.
	blockBytes = 4 << 10
	blockDelay = time.Minute

	batchBytes = 64 << 10 // of records, after which a batch is written
)

// batchBuffer has room for the record that crosses batchBytes.
type batchBuffer [batchBytes + headerBytes + MaxText + 1]byte

var batches = sync.Pool{New: func() any { return new(batchBuffer) }}

// Writer turns the output of one run into records. It drops what the disk does not take, since the container must not
// wait for that. A Writer is safe for concurrent use.
type Writer struct {
	mu     sync.Mutex // held across the writes to the file
	file   currentFile
	lines  [Streams]unfinishedLine
	closed bool

	// These are set between beginBatch and endBatch. An idle writer holds no buffer.
	now   time.Time
	stamp []byte
	batch []byte
}

// unfinishedLine is what a stream has written since its last newline.
type unfinishedLine struct {
	waiting []byte // has no record yet
	begun   bool   // the stream's last record is partial
	due     time.Time
	timer   *time.Timer
}

// NewWriter makes the run's file if it is missing. If that fails, later writes try again.
func NewWriter(t Target) *Writer {
	w := &Writer{file: currentFile{Target: t}}
	w.file.check(time.Now())
	return w
}

// Write logs what a stream has written, with the present time.
func (w *Writer) Write(stream Stream, p []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.closed {
		return
	}

	w.beginBatch()
	defer w.endBatch()

	delay := PromptDelay
	if len(p)%blockBytes == 0 {
		delay = blockDelay
	}

	for len(p) > 0 {
		room := MaxText - len(w.lines[stream].waiting)
		switch end := bytes.IndexByte(p[:min(len(p), room+1)], '\n'); {
		case end >= 0:
			w.addRecord(stream, p[:end], false)
			p = p[end+1:]
		case len(p) > room:
			w.addRecord(stream, p[:room], true)
			p = p[room:]
		default:
			w.hold(stream, p, delay)
			return
		}
	}
}

// hold keeps the beginning of a line for at most delay.
func (w *Writer) hold(stream Stream, text []byte, delay time.Duration) {
	line := &w.lines[stream]
	due := w.now.Add(delay)
	isDueSooner := len(line.waiting) > 0 && line.due.Before(due)
	line.waiting = append(line.waiting, text...)
	if isDueSooner {
		return
	}

	line.due = due
	if line.timer == nil {
		line.timer = time.AfterFunc(delay, func() { w.writeIfDue(stream) })
	} else {
		line.timer.Reset(delay)
	}
}

func (w *Writer) writeIfDue(stream Stream) {
	w.mu.Lock()
	defer w.mu.Unlock()

	line := &w.lines[stream]
	if len(line.waiting) > 0 && !time.Now().Before(line.due) {
		w.beginBatch()
		w.addRecord(stream, nil, true)
		w.endBatch()
	}

	if len(line.waiting) == 0 {
		line.waiting = nil // a stream that has come to rest holds no memory
	}
}

// Close writes the unfinished lines. It may be called any number of times, and on nil.
func (w *Writer) Close() {
	if w == nil {
		return
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	for stream := range Streams {
		line := &w.lines[stream]
		if line.timer != nil {
			line.timer.Stop()
		}
		if len(line.waiting) > 0 {
			w.beginBatch()
			w.addRecord(stream, nil, true)
			w.endBatch()
		}
	}

	w.closed = true
	w.file.close()
}

func (w *Writer) beginBatch() {
	w.now = time.Now()
	w.stamp = w.now.UTC().AppendFormat(w.stamp[:0], TimeFormat)
	w.batch = batches.Get().(*batchBuffer)[:0]
	w.file.check(w.now)
}

func (w *Writer) endBatch() {
	w.flush()
	batches.Put((*batchBuffer)(w.batch[:cap(w.batch)]))
	w.batch = nil
}

func (w *Writer) flush() {
	if len(w.batch) > 0 {
		w.file.append(w.batch, w.stamp)
		w.batch = w.batch[:0]
	}
}

// addRecord adds what waits in a stream, followed by text.
func (w *Writer) addRecord(stream Stream, text []byte, partial bool) {
	line := &w.lines[stream]
	size := headerBytes + len(line.waiting) + len(text) + 1
	if len(w.batch) >= batchBytes || w.needsRotation(size) {
		w.flush()
		if w.needsRotation(size) { // not if the disk has refused the batch
			w.file.rotate(w.now)
		}
	}

	w.batch = appendHeader(w.batch, w.stamp, stream, partial)
	w.batch = append(w.batch, line.waiting...)
	w.batch = append(w.batch, text...)
	w.batch = append(w.batch, '\n')
	line.waiting, line.begun = line.waiting[:0], partial
}

// needsRotation lets a file outgrow its size by an eighth for the rest of a line, since shippers join parts only within
// a file.
func (w *Writer) needsRotation(recordBytes int) bool {
	limit := w.file.FileSize
	if w.lines[Stdout].begun || w.lines[Stderr].begun {
		limit += limit / 8
	}

	size := w.file.size + int64(len(w.batch))
	return size > 0 && size+int64(recordBytes) > limit && w.file.mayRotate
}
