package rpc

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"sync"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
)

// A frame is: uint32 length of the body, byte kind, uint64 call ID, body. A reply has kind 0, the ID of its request,
// and a body that begins with a Status.
const (
	kindReply   = 0
	frameHeader = 13
	maxFrame    = 4 << 20
	// MaxOperation bounds an operation that a node forwards, in bytes. Only such a frame may exceed maxFrame.
	MaxOperation = 16 << 20
	maxForward   = MaxOperation + 1<<10
	maxPending   = 1024 // unanswered calls per Client
	// callBuffer gathers small frames. Large ones pass it by, and most connections carry nothing but announcements.
	callBuffer = 16 << 10
)

// frameWriter writes frames to a connection from one goroutine, so that callers never wait for the network.
type frameWriter struct {
	c    *conn
	out  chan []byte
	done chan struct{}
	once sync.Once
}

func newFrameWriter(c *conn) *frameWriter {
	return &frameWriter{c: c, out: make(chan []byte, maxPending), done: make(chan struct{})}
}

func (w *frameWriter) closeConnection() {
	w.once.Do(func() {
		close(w.done)
		w.c.closeAbruptly()
	})
}

// enqueueFrame queues a frame. If the queue is full because the peer does not read, it closes the connection.
func (w *frameWriter) enqueueFrame(frame []byte) {
	select {
	case w.out <- frame:
	case <-w.done:
	default:
		w.closeConnection()
	}
}

func (w *frameWriter) runWriteLoop() {
	defer w.closeConnection()
	b := bufio.NewWriterSize(w.c, callBuffer)
	for {
		select {
		case f := <-w.out:
			if _, err := b.Write(f); err != nil {
				return
			}
		case <-w.done:
			return
		}

		for more := true; more; {
			select {
			case f := <-w.out:
				if _, err := b.Write(f); err != nil {
					return
				}
			default:
				more = false
			}
		}

		if err := b.Flush(); err != nil {
			return
		}
	}
}

func encodeFrame(kind byte, number uint64, body ...[]byte) []byte {
	n := 0
	for _, b := range body {
		n += len(b)
	}

	f := binary.LittleEndian.AppendUint32(make([]byte, 0, frameHeader+n), uint32(n))
	f = codec.AppendUint64(append(f, kind), number)
	for _, b := range body {
		f = append(f, b...)
	}

	return f
}

func readFrame(r *bufio.Reader) (kind byte, number uint64, body []byte, err error) {
	return readFrameUpTo(r, maxFrame)
}

func readFrameUpTo(r *bufio.Reader, limit uint32) (kind byte, number uint64, body []byte, err error) {
	var h [frameHeader]byte
	if _, err := io.ReadFull(r, h[:]); err != nil {
		return 0, 0, nil, err
	}

	n := binary.LittleEndian.Uint32(h[:])
	if n > limit || n > maxFrame && h[4] != KindForward {
		return 0, 0, nil, fmt.Errorf("rpc: frame of %d bytes", n)
	}

	body = make([]byte, n)
	_, err = io.ReadFull(r, body)
	return h[4], binary.LittleEndian.Uint64(h[5:]), body, err
}
