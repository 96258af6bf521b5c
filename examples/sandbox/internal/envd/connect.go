package envd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"

	"connectrpc.com/connect"
)

const (
	maxMessage = 8 << 20
	// keepAliveInterval is shorter than the time after which proxies and clients give up on a silent stream.
	keepAliveInterval = 20 * time.Second
	// writeTimeout frees the server from a client that has stopped reading.
	writeTimeout = 2 * time.Minute
)

type empty = struct{}

// jsonCodec lets plain structs stand for the protocol's messages, since E2B's clients send only JSON. The codec refuses
// an unknown field, which would be an option that nobody honours.
type jsonCodec struct{ name string }

func (c jsonCodec) Name() string { return c.name }

func (jsonCodec) Marshal(message any) ([]byte, error) { return json.Marshal(message) }

func (c jsonCodec) Unmarshal(data []byte, message any) error {
	if c.name == "proto" {
		return errors.New("binary messages are not served; send JSON")
	}

	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(message); err != nil {
		return errors.New(err.Error()) // connect would take io.EOF for the end of the stream
	}

	if _, err := decoder.Token(); err != io.EOF {
		return errors.New("a message must be one JSON object")
	}

	return nil
}

var handlerOptions = connect.WithHandlerOptions(
	connect.WithCodec(jsonCodec{"json"}),
	connect.WithCodec(jsonCodec{"json; charset=utf-8"}),
	connect.WithCodec(jsonCodec{"proto"}),
	connect.WithReadMaxBytes(maxMessage),
	connect.WithCompression("gzip", nil, nil),
)

// unary returns the pattern and the handler of a procedure with one answer.
func unary[In, Out any](path string, answer func(context.Context, *call, *In) (Out, error)) (string, http.Handler) {
	handle := func(ctx context.Context, request *connect.Request[In]) (*connect.Response[Out], error) {
		c := callOf(ctx)
		defer c.limitWrites()

		out, err := answer(ctx, c, request.Msg)
		if err != nil {
			return nil, c.describeError(ctx, err).forConnect()
		}

		return connect.NewResponse(&out), nil
	}

	return path, connect.NewUnaryHandler(path, handle, handlerOptions)
}

// streaming returns the pattern and the handler of a procedure that answers with events.
func streaming[In any](path string, answer func(context.Context, *stream, *In) error) (string, http.Handler) {
	handle := func(ctx context.Context, request *connect.Request[In], events *connect.ServerStream[any]) error {
		s := &stream{call: callOf(ctx), events: events, done: make(chan struct{})}
		defer s.close()

		err := answer(ctx, s, request.Msg)
		if err == nil {
			return nil
		}

		// A daemon would die with its sandbox. So clients expect a broken connection, and then ask /health.
		described := s.describeError(ctx, err)
		if described.Status == StatusGone && s.hasBegun {
			panic(http.ErrAbortHandler)
		}

		return described.forConnect()
	}

	return path, connect.NewServerStreamHandler(path, handle, handlerOptions)
}

func (c *call) limitWrites() {
	_ = http.NewResponseController(c.out).SetWriteDeadline(time.Now().Add(writeTimeout)) // not all writers have one
}

// stream is a call that is answered with events.
type stream struct {
	*call
	hasBegun  bool
	done      chan struct{}
	keepAlive sync.WaitGroup

	mu     sync.Mutex // held during a write, so that events do not mix
	events *connect.ServerStream[any]
}

// begin sends the first event, and from then on keeps the stream alive.
func (s *stream) begin(first, keepAlive any) error {
	if err := s.send(first); err != nil {
		return err
	}

	s.hasBegun = true
	s.keepAlive.Go(func() {
		for {
			select {
			case <-time.After(keepAliveInterval):
				_ = s.send(keepAlive) // a broken connection ends the request's context
			case <-s.done:
				return
			}
		}
	})

	return nil
}

func (s *stream) send(event any) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.limitWrites()
	return s.events.Send(&event)
}

func (s *stream) close() {
	close(s.done)
	s.keepAlive.Wait()
}
