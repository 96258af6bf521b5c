package streams

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"

	"github.com/gorilla/websocket"
	"k8s.io/streaming/pkg/httpstream"
	"k8s.io/streaming/pkg/httpstream/spdy"
)

// session is a connection with SPDY, on which the client opens streams.
type session struct {
	conn     httpstream.Connection
	protocol string
	opened   chan openedStream
	cancel   context.CancelFunc
	running  sync.WaitGroup
}

type openedStream struct {
	httpstream.Stream
	replied <-chan struct{}
}

// carrier is the connection below a session.
type carrier struct {
	net.Conn
	in   io.Reader
	out  io.Writer
	fail context.CancelFunc
}

func (c carrier) Read(b []byte) (int, error) { return c.in.Read(b) }

func (c carrier) Write(b []byte) (int, error) {
	n, err := c.out.Write(b)
	if err != nil {
		c.fail()
	}
	return n, err
}

// Close hides the error, for which the library would keep a goroutine.
func (c carrier) Close() error { c.Conn.Close(); return nil }

// acceptSession also returns a context that ends with the connection. It takes the connection over by itself, since the
// library has no way to end one whose client does not read.
func acceptSession(w http.ResponseWriter, r *http.Request, protocols ...string) (context.Context, *session, error) {
	if !httpstream.IsUpgradeRequest(r) || !strings.EqualFold(r.Header.Get("Upgrade"), spdy.HeaderSpdy31) {
		return nil, nil, badRequest("the request must upgrade to WebSocket or to %s", spdy.HeaderSpdy31)
	}

	protocol, err := chooseProtocol(r, httpstream.HeaderProtocolVersion, protocols)
	if err != nil {
		return nil, nil, err
	}

	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return nil, nil, badRequest("the connection cannot be upgraded: %v", err)
	}

	const answer = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %s\r\n%s: %s\r\n\r\n"
	// The first read fails too.
	_, _ = fmt.Fprintf(conn, answer, spdy.HeaderSpdy31, httpstream.HeaderProtocolVersion, protocol)
	return startSession(r.Context(), carrier{Conn: conn, in: buffered, out: conn}, protocol)
}

// tunnelSession has its bytes in the messages of a WebSocket.
func tunnelSession(ctx context.Context, s *socket) (context.Context, *session, error) {
	return startSession(ctx, carrier{Conn: s.conn.NetConn(), in: websocket.JoinMessages(s.conn, ""), out: s},
		s.conn.Subprotocol())
}

func startSession(ctx context.Context, below carrier, protocol string) (_ context.Context, _ *session, err error) {
	ctx, cancel := context.WithCancel(ctx)
	s := &session{protocol: protocol, opened: make(chan openedStream), cancel: cancel}
	below.fail = cancel
	s.conn, err = spdy.NewServerConnection(below, func(stream httpstream.Stream, replied <-chan struct{}) error {
		select {
		case s.opened <- openedStream{stream, replied}:
		case <-ctx.Done():
			_ = stream.Reset()
		}
		return nil // an error would go to the process's log
	})
	if err != nil {
		cancel()
		return nil, nil, fmt.Errorf("starting the SPDY session: %w", err)
	}

	s.running.Go(func() {
		select {
		case <-s.conn.CloseChan():
			cancel()
		case <-ctx.Done():
		}
		below.Close()
		s.conn.Close()
	})

	return ctx, s, nil
}

// acceptStream returns nil once the session has ended.
func (s *session) acceptStream(ctx context.Context) httpstream.Stream {
	select {
	case stream := <-s.opened:
		<-stream.replied
		if !s.hasEnded(ctx) { // otherwise the reply may have failed, and a write would wait for it for ever
			return stream.Stream
		}
		_ = stream.Reset()
	case <-ctx.Done():
	}

	return nil
}

func (s *session) hasEnded(ctx context.Context) bool {
	select {
	case <-s.conn.CloseChan():
		return true
	default:
		return ctx.Err() != nil
	}
}

// endStream also drops further input, which would hold up other streams.
func (s *session) endStream(stream httpstream.Stream) {
	stream.Close()
	_ = stream.Reset()
	s.conn.RemoveStreams(stream)
}

func (s *session) close() {
	s.cancel()
	s.running.Wait()
}

// wholeInput tells the end of a stream from that of its connection, so that a command does not take a part of its input
// for all.
type wholeInput struct {
	io.Reader
	isBroken func() bool
}

func (i wholeInput) Read(b []byte) (int, error) {
	n, err := i.Reader.Read(b)
	if err != nil && i.isBroken() {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}
