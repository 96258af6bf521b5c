package rpc

import (
	"context"
	"encoding/binary"
	"runtime"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
)

// lane is a class of frames. Each write to the connection has room for each lane, so bulk traffic holds up a renewal
// or a small call by two writes at most, and no lane starves another. The senders of a lane wait in turn.
type lane uint8

const (
	vitalLane lane = iota // renewals and the status
	smallLane
	largeLane
	laneCount
)

const (
	// largeFrame is the size from which a request or a message takes largeLane.
	largeFrame = 4 << 10
	// writeTime is how long a lane's part of a write should take. Its bytes stay between a fragment and a window.
	writeTime = 10 * time.Millisecond
)

// laneOf returns the lane for so many bytes of a call of this kind.
func laneOf(call byte, bytes int) lane {
	switch {
	case isVital(call):
		return vitalLane
	case bytes < largeFrame:
		return smallLane
	}
	return largeLane
}

// batchWriter gathers the frames of many goroutines into few writes. While idle it has no goroutine and no buffer.
type batchWriter struct {
	conn  *conn
	spawn func(func()) bool
	turns [laneCount]chan struct{} // full while a sender has the lane's turn

	mu         sync.Mutex
	pending    *[]byte
	laneBytes  [laneCount]int // in pending
	room       int            // for each lane
	flushed    chan struct{}  // closed when pending is taken; nil unless a sender waits
	isFlushing bool
	isClosed   bool
}

var batchBuffers = sync.Pool{New: func() any { return new([]byte) }}

func newBatchWriter(c *conn, spawn func(func()) bool) *batchWriter {
	w := &batchWriter{conn: c, spawn: spawn, room: maxFragment}
	for l := range w.turns {
		w.turns[l] = make(chan struct{}, 1)
	}
	return w
}

// takeTurn waits until the lane's earlier senders are done. If it returns true, the caller must call endTurn.
func (w *batchWriter) takeTurn(ctx context.Context, l lane) bool {
	select {
	case w.turns[l] <- struct{}{}:
		return true
	default: // this spares a call that need not wait the channel of its context
	}

	select {
	case w.turns[l] <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (w *batchWriter) endTurn(l lane) { <-w.turns[l] }

// awaitRoom waits until the next write has room for the lane, whose turn the caller has. It returns how many bytes the
// lane should add at most, or 0 if ctx or the connection has ended.
func (w *batchWriter) awaitRoom(ctx context.Context, l lane) int {
	for {
		room, flushed := w.checkRoom(l)
		if flushed == nil {
			return room
		}

		select {
		case <-flushed:
		case <-ctx.Done():
			return 0
		}
	}
}

// checkRoom returns the result of awaitRoom, or else what to wait for.
func (w *batchWriter) checkRoom(l lane) (room int, flushed <-chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()

	switch {
	case w.isClosed:
		return 0, nil
	case w.laneBytes[l] < w.room:
		return w.room, nil
	case w.flushed == nil:
		w.flushed = make(chan struct{})
	}
	return 0, w.flushed
}

// queueControl queues a frame that only steers a call or the session. Such a frame never waits.
func (w *batchWriter) queueControl(kind byte, call uint64, body []byte) {
	w.queueFrame(smallLane, kind, call, nil, body)
}

// queueFrame queues a frame whose body is head and tail. It never blocks, and returns false if the connection has
// ended.
func (w *batchWriter) queueFrame(l lane, kind byte, call uint64, head, tail []byte) bool {
	w.mu.Lock()
	if w.isClosed {
		w.mu.Unlock()
		return false
	}

	if w.pending == nil {
		w.pending = batchBuffers.Get().(*[]byte)
	}

	size := len(head) + len(tail)
	b := binary.LittleEndian.AppendUint32(*w.pending, uint32(size))
	b = codec.AppendUint64(append(b, kind), call)
	*w.pending = append(append(b, head...), tail...)
	w.laneBytes[l] += frameHeader + size

	mustStart := !w.isFlushing
	w.isFlushing = true
	w.mu.Unlock()

	if mustStart && !w.spawn(w.flushPending) {
		w.closeConnection()
	}

	return true
}

func (w *batchWriter) flushPending() {
	for {
		runtime.Gosched() // the goroutines that are ready add their frames first
		w.mu.Lock()
		batch := w.pending
		w.isFlushing = batch != nil
		w.dropPending()
		w.mu.Unlock()

		if batch == nil {
			return
		}

		if err := w.writeBatch(*batch); err != nil {
			w.closeConnection()
		}

		*batch = (*batch)[:0]
		if cap(*batch) <= 4*sessionWindow {
			batchBuffers.Put(batch)
		}
	}
}

// writeBatch adapts the room to the link. The room at most doubles, since the kernel's buffer hides a narrow link at
// first.
func (w *batchWriter) writeBatch(batch []byte) error {
	if len(batch) < maxFragment { // its time says nothing about the link
		_, err := w.conn.Write(batch)
		return err
	}

	began := time.Now()
	_, err := w.conn.Write(batch)
	fitting := float64(len(batch)) * float64(writeTime) / float64(max(time.Since(began), 1))

	w.mu.Lock()
	defer w.mu.Unlock()
	w.room = max(int(min(fitting, float64(2*w.room), sessionWindow)), maxFragment)
	return err
}

// dropPending begins the next write, and wakes the senders that wait for it. The caller holds mu.
func (w *batchWriter) dropPending() {
	w.pending, w.laneBytes = nil, [laneCount]int{}
	if w.flushed != nil {
		close(w.flushed)
		w.flushed = nil
	}
}

func (w *batchWriter) closeConnection() {
	w.mu.Lock()
	w.isClosed = true
	w.dropPending()
	w.mu.Unlock()
	w.conn.closeAbruptly()
}
