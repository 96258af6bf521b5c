// Package link carries calls and streams in both directions on one connection. Neither end trusts the other: what that
// can make it hold is bounded, and a breach of the protocol ends the link.
package link

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// A frame is its kind, the ID of its call or stream, the length of its body, and that body.
const (
	frameCall byte = 1 + iota
	frameReply
	frameBusy
	frameOpen
	frameData
	frameCredit
	frameClose
	frameNotice

	headerBytes = 9
)

const (
	// MaxCall is the size in bytes of the largest request or reply.
	MaxCall = 128 << 10

	maxServedBytes = 8 << 20  // of the requests that are being served
	maxUnsent      = 16 << 20 // the other end keeps asking, and does not read
	streamsYieldAt = 32 << 10 // unsent bytes, so that a call never queues behind much more
)

var (
	// ErrBroken means that the link has ended. A call may have been served all the same.
	ErrBroken = errors.New("the connection has ended")
	// ErrBusy means that the other end serves too many calls, and has not begun this one.
	ErrBusy = errors.New("too many calls are under way")

	errProtocol = errors.New("the other end has broken the protocol")
)

// Config describes one end. Its functions are called concurrently, with a context that ends with the link. Their panic
// ends it.
type Config struct {
	Dialer bool          // true at exactly one end
	Idle   time.Duration // without a frame, after which the link ends
	// Answer serves at most MaxCalls calls at a time.
	Answer   func(ctx context.Context, request []byte) (reply []byte)
	MaxCalls int
	// Accept serves at most MaxStreams streams at a time. A stream is closed when it returns.
	Accept     func(ctx context.Context, name string, s net.Conn)
	MaxStreams int
	// Notified gets the other end's notices, in order. It must not block. It may be nil.
	Notified func(notice []byte)
	Pings    *Pings // nil: none
}

// Link is safe for concurrent use.
type Link struct {
	cfg    Config
	conn   net.Conn
	ctx    context.Context
	cancel context.CancelCauseFunc
	wg     sync.WaitGroup

	mu                       sync.Mutex
	out                      []byte
	isRunning, isWriting     bool
	lastID                   uint32 // odd at the dialer
	calls                    map[uint32]chan []byte
	streams                  map[uint32]*stream
	senders                  []*stream // that wait for room in out, in the order of their turns
	servedCalls, servedBytes int
	servedStreams            int
	notice                   []byte // that is yet to be sent
	liveness                 liveness
	pingTimer                *time.Timer
}

// New returns a link that sends and receives nothing until Run is called.
func New(conn net.Conn, cfg Config) *Link {
	l := &Link{cfg: cfg, conn: conn, calls: map[uint32]chan []byte{}, streams: map[uint32]*stream{}}
	l.ctx, l.cancel = context.WithCancelCause(context.Background())
	if cfg.Dialer {
		l.lastID = 1
	}
	return l
}

// Run returns why the link has ended, once the connection is closed and all that it has served has returned.
func (l *Link) Run(ctx context.Context) error {
	defer context.AfterFunc(ctx, func() { l.End(context.Cause(ctx)) })()
	l.setRunning(true)
	l.End(l.readFrames())
	l.setRunning(false)
	l.stopPingTimer()
	l.wg.Wait()
	return context.Cause(l.ctx)
}

// End ends the link without waiting. Only the first reason counts.
func (l *Link) End(why error) {
	l.cancel(fmt.Errorf("%w: %s", ErrBroken, why.Error())) // not wrapped: it is not the outcome of any call
	if secure, ok := l.conn.(*tls.Conn); ok {              // whose Close waits to say goodbye
		secure.NetConn().Close()
	} else {
		l.conn.Close()
	}
}

// Done is closed when the link has ended.
func (l *Link) Done() <-chan struct{} { return l.ctx.Done() }

// Call returns the reply to a request. Errors: ErrBroken, ErrBusy, and ctx's cause; the other end does not learn of the
// last.
func (l *Link) Call(ctx context.Context, request []byte) ([]byte, error) {
	if len(request) > MaxCall {
		return nil, fmt.Errorf("the request has %d bytes; it must have at most %d", len(request), MaxCall)
	}

	replied := make(chan []byte, 1)
	l.mu.Lock()
	id := l.nextID()
	l.calls[id] = replied
	l.queueFrame(frameCall, id, request)
	l.mu.Unlock()

	select {
	case reply, served := <-replied:
		if !served {
			return nil, ErrBusy
		}
		return reply, nil
	case <-l.ctx.Done():
		return nil, context.Cause(l.ctx)
	case <-ctx.Done():
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.calls, id)
		return nil, context.Cause(ctx)
	}
}

// Open begins a stream without waiting. If the other end refuses it, it reads as closed.
func (l *Link) Open(name string) net.Conn {
	l.mu.Lock()
	defer l.mu.Unlock()
	id := l.nextID()
	l.queueFrame(frameOpen, id, []byte(name))
	return l.addStream(id)
}

// Notify sends a notice of 1 to MaxCall bytes without waiting, and keeps it unchanged. A notice replaces one that is
// yet to be sent, so an end that does not read makes no queue grow.
func (l *Link) Notify(notice []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.notice = notice
	l.startWriter()
}

// nextID needs mu. The numbers wrap around.
func (l *Link) nextID() uint32 {
	for l.lastID += 2; l.streams[l.lastID] != nil; {
		l.lastID += 2
	}
	return l.lastID
}

// queueFrame needs mu.
func (l *Link) queueFrame(kind byte, id uint32, body []byte) {
	l.out = binary.BigEndian.AppendUint32(append(l.out, kind), id)
	l.out = append(binary.BigEndian.AppendUint32(l.out, uint32(len(body))), body...)
	l.startWriter()
}

func (l *Link) setRunning(is bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.isRunning = is
	l.startWriter()
}

// startWriter needs mu. Most links are idle, and have no goroutine for writing.
func (l *Link) startWriter() {
	if l.isRunning && !l.isWriting && len(l.out)+len(l.notice) > 0 {
		l.isWriting = true
		l.wg.Go(l.writeFrames)
	}
}

func (l *Link) writeFrames() {
	for {
		l.mu.Lock()
		if l.notice != nil {
			l.queueFrame(frameNotice, 0, l.notice)
			l.notice = nil
		}

		frames := l.out
		l.out, l.isWriting = nil, len(frames) > 0
		l.wakeNextSender()
		l.mu.Unlock()

		if len(frames) == 0 {
			return
		} else if _, err := l.conn.Write(frames); err != nil {
			l.End(err)
			return
		}
	}
}

func (l *Link) readFrames() error {
	for header := make([]byte, headerBytes); ; {
		l.restartPingTimer()
		_ = l.conn.SetReadDeadline(time.Now().Add(l.cfg.Idle))
		if _, err := io.ReadFull(l.conn, header); err != nil {
			return err
		}

		size := binary.BigEndian.Uint32(header[5:])
		if size > MaxCall {
			return errProtocol
		}

		body := make([]byte, size)
		if _, err := io.ReadFull(l.conn, body); err != nil {
			return err
		}

		if header[0] == frameNotice && l.cfg.Notified != nil {
			l.cfg.Notified(body)
		} else if err := l.receiveFrame(header[0], binary.BigEndian.Uint32(header[1:]), body); err != nil {
			return err
		}
	}
}

// receiveFrame ignores the frames of calls and streams that have ended here, and those that a later version has added.
func (l *Link) receiveFrame(kind byte, id uint32, body []byte) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	switch replied, s := l.calls[id], l.streams[id]; {
	case len(l.out) > maxUnsent, kind == frameOpen && (s != nil || id%2 == l.lastID%2):
		return errProtocol
	case kind == frameCall && id == pingID && len(body) == 0:
		l.queueFrame(frameReply, pingID, nil)
	case kind == frameCall:
		l.serveCall(id, body)
	case kind == frameOpen:
		l.serveStream(id, string(body))
	case kind == frameReply && replied != nil:
		delete(l.calls, id)
		replied <- body // it has room
	case kind == frameBusy && replied != nil:
		delete(l.calls, id)
		close(replied)
	case s != nil:
		return s.takeFrame(kind, body)
	}

	return nil
}

// serveCall needs mu.
func (l *Link) serveCall(id uint32, request []byte) {
	if l.servedCalls >= l.cfg.MaxCalls || l.servedBytes > maxServedBytes {
		l.queueFrame(frameBusy, id, nil)
		return
	}

	l.servedCalls, l.servedBytes = l.servedCalls+1, l.servedBytes+len(request)
	l.goServe(func() {
		growStack(0)
		reply := l.cfg.Answer(l.ctx, request)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.servedCalls, l.servedBytes = l.servedCalls-1, l.servedBytes-len(request)
		l.queueFrame(frameReply, id, reply)
	})
}

// serveStream needs mu.
func (l *Link) serveStream(id uint32, name string) {
	if l.servedStreams >= l.cfg.MaxStreams {
		l.queueFrame(frameClose, id, nil)
		return
	}

	l.servedStreams++
	s := l.addStream(id)
	l.goServe(func() {
		defer s.Close()
		l.cfg.Accept(l.ctx, name, s)
		l.mu.Lock()
		defer l.mu.Unlock()
		l.servedStreams--
	})
}

func (l *Link) goServe(serve func()) {
	l.wg.Go(func() {
		if err := retry.CatchPanic(func() error { serve(); return nil }); err != nil {
			l.End(err)
		}
	})
}

// growStack does that once, while there is nothing to copy. Otherwise a call doubles its stack several times, deep in
// the decoding of JSON.
//
//go:noinline
func growStack(i int) byte {
	var room [6 << 10]byte
	return room[i]
}
