package streams

import (
	"context"
	"encoding/base64"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/gorilla/websocket"

	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	protocolHeader = "Sec-Websocket-Protocol"
	closeChannel   = 255 // from v5 on, its message names a channel whose input has ended
)

// socket is a WebSocket. Unlike those of k8s.io/streaming, it tells when its client has gone, holds no whole message in
// memory, and writes nothing to the process's log.
type socket struct {
	conn     *websocket.Conn
	isBase64 bool
	cancel   context.CancelFunc
	turn     chan struct{} // a mutex that is held across a write
	running  sync.WaitGroup
}

// acceptSocket also returns a context that ends with the connection. The caller has to read, and to call close.
func acceptSocket(w http.ResponseWriter, r *http.Request, protocols ...string) (context.Context, *socket, error) {
	protocol, err := chooseProtocol(r, protocolHeader, protocols)
	if err != nil {
		return nil, nil, err
	}

	upgrader := websocket.Upgrader{
		Error:       func(http.ResponseWriter, *http.Request, int, error) {},
		CheckOrigin: func(*http.Request) bool { return true }, // Kubernetes' clients send any
	}

	conn, err := upgrader.Upgrade(w, r, http.Header{protocolHeader: {protocol}})
	if err != nil {
		return nil, nil, badRequest("%v", err)
	}

	ctx, cancel := context.WithCancel(r.Context())
	s := &socket{
		conn:     conn,
		isBase64: strings.Contains(protocol, "base64."),
		cancel:   cancel,
		turn:     make(chan struct{}, 1),
	}

	pings := make(chan string, 1)
	conn.SetPingHandler(func(data string) error { // the default one fails the connection of a client that reads slowly
		select {
		case pings <- data:
		default:
		}
		return nil
	})

	s.running.Go(func() { s.sendPongs(ctx, pings) })
	s.running.Go(func() { <-ctx.Done(); conn.Close() })
	return ctx, s, nil
}

func (s *socket) sendPongs(ctx context.Context, pings <-chan string) {
	for {
		var data string
		select {
		case data = <-pings:
		case <-time.After(keepAlive):
		case <-ctx.Done():
			return
		}

		err := s.conn.WriteControl(websocket.PongMessage, []byte(data), time.Time{})
		if err != nil && !errors.Is(err, websocket.ErrCloseSent) {
			s.cancel()
		}
	}
}

// finish tells the client that all has been sent, and waits for it to hang up.
func (s *socket) finish(ctx context.Context) {
	message := websocket.FormatCloseMessage(websocket.CloseNormalClosure, "")
	if s.conn.WriteControl(websocket.CloseMessage, message, time.Time{}) == nil {
		retry.Sleep(ctx, patience)
	}
}

func (s *socket) close() {
	s.cancel()
	s.running.Wait()
}

// Write sends a message without a channel.
func (s *socket) Write(b []byte) (int, error) { return s.send(nil, b) }

func (s *socket) send(message, data []byte) (int, error) {
	kind := websocket.BinaryMessage
	if s.isBase64 {
		kind = websocket.TextMessage
		message = base64.StdEncoding.AppendEncode(message, data)
	} else {
		message = append(message, data...)
	}

	s.turn <- struct{}{}
	defer func() { <-s.turn }()

	if err := s.conn.WriteMessage(kind, message); err != nil {
		return 0, err
	}

	return len(data), nil
}

func (s *socket) output(channel byte) io.Writer {
	if s.isBase64 {
		channel += '0'
	}
	return writerFunc(func(b []byte) (int, error) { return s.send([]byte{channel}, b) })
}

// inputs starts to read, and drops what is for other channels or for a closed reader.
func (s *socket) inputs(ctx context.Context, channels ...byte) (readers []io.ReadCloser) {
	writers := map[byte]*io.PipeWriter{}
	for _, channel := range channels {
		r, w := io.Pipe()
		readers = append(readers, r)
		writers[channel] = w
		context.AfterFunc(ctx, func() { w.CloseWithError(io.ErrUnexpectedEOF) })
	}

	s.running.Go(func() {
		defer s.cancel()
		for buffer := make([]byte, 32<<10); s.passMessage(writers, buffer) == nil; {
		}
	})

	return readers
}

func (s *socket) passMessage(to map[byte]*io.PipeWriter, buffer []byte) error {
	_, message, err := s.conn.NextReader()
	if err != nil {
		return err
	}

	if n, _ := io.ReadFull(message, buffer[:1]); n == 0 { // a broken connection also fails the next message
		return nil
	}

	channel := buffer[0]
	if s.isBase64 {
		channel -= '0'
		message = base64.NewDecoder(base64.StdEncoding, message)
	}

	if channel == closeChannel {
		if _, err = io.ReadFull(message, buffer[:1]); err == nil && to[buffer[0]] != nil {
			to[buffer[0]].Close()
		}
	} else if to[channel] != nil {
		if _, err = io.CopyBuffer(to[channel], message, buffer); errors.Is(err, io.ErrClosedPipe) {
			return nil
		}
	}

	return err
}
