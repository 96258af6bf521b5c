package mover

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// A frame is its kind, the length of its body, and that body.
const (
	frameData  byte = 1 + iota
	frameAlive      // the other end may work for long without a word, or have lost its power
	frameEnd        // its body is an answer

	frameHeaderBytes = 5
	maxFrameBytes    = 256 << 10

	keepAlive = 5 * time.Second
	patience  = 6 * keepAlive
)

// stream carries bytes in both directions, each of which ends with an answer. One goroutine may read while another
// writes.
type stream struct {
	conn net.Conn
	// ctx ends when the stream is closed or broken, or when the other end has failed. Its cause says which.
	ctx    context.Context
	cancel context.CancelCauseFunc
	wg     sync.WaitGroup

	sending  chan struct{} // full while a frame is written
	incoming *io.PipeReader
	answer   answer // set before incoming ends
}

func newStream(ctx context.Context, conn net.Conn) *stream {
	incoming, delivery := io.Pipe()
	s := &stream{conn: conn, sending: make(chan struct{}, 1), incoming: incoming}
	s.ctx, s.cancel = context.WithCancelCause(ctx)

	s.wg.Go(func() { s.cancel(s.receiveFrames(delivery)) })
	s.wg.Go(func() {
		for retry.Sleep(s.ctx, keepAlive) {
			_ = s.sendFrame(frameAlive, nil) // receiving fails too
		}
	})

	s.wg.Go(func() {
		<-s.ctx.Done()
		delivery.CloseWithError(context.Cause(s.ctx))
		conn.Close()
	})

	return s
}

func (s *stream) close() {
	s.cancel(net.ErrClosed)
	s.wg.Wait()
}

// brokenError takes the reason as a text, so that the error cannot match io.EOF.
func brokenError(reason error) error {
	return errorOf(ErrUnavailable, "the connection has broken: %v", reason)
}

func (s *stream) receiveFrames(delivery *io.PipeWriter) error {
	var body []byte
	for hasEnded := false; ; {
		var header [frameHeaderBytes]byte
		_ = s.conn.SetReadDeadline(time.Now().Add(patience))
		if _, err := io.ReadFull(s.conn, header[:]); err != nil {
			return brokenError(err)
		}

		kind, length := header[0], binary.BigEndian.Uint32(header[1:])
		if length > maxFrameBytes || hasEnded && kind != frameAlive {
			return &failure{Kind: "damaged", Text: "the other end has broken the protocol"}
		}

		body = append(body[:0], make([]byte, length)...)
		if _, err := io.ReadFull(s.conn, body); err != nil {
			return brokenError(err)
		}

		switch kind {
		case frameData:
			_, _ = delivery.Write(body) // it fails if the rest is not wanted
		case frameEnd:
			if err := s.takeAnswer(body); err != nil {
				return err
			}
			hasEnded = true
			delivery.Close()
		}
	}
}

func (s *stream) takeAnswer(body []byte) error {
	if err := json.Unmarshal(body, &s.answer); err != nil {
		return describeFailure(fmt.Errorf("%w: %w", ErrDamaged, err))
	}
	if f := s.answer.Failure; f != nil {
		return describeFailure(f)
	}
	return nil
}

func (s *stream) sendFrame(kind byte, body []byte) error {
	select {
	case s.sending <- struct{}{}:
		defer func() { <-s.sending }()
	case <-s.ctx.Done():
		return context.Cause(s.ctx)
	}

	frame := append(make([]byte, 0, frameHeaderBytes+len(body)), kind)
	frame = binary.BigEndian.AppendUint32(frame, uint32(len(body)))
	if _, err := s.conn.Write(append(frame, body...)); err != nil {
		s.cancel(brokenError(err))
		return context.Cause(s.ctx)
	}

	return nil
}

// Read returns io.EOF once the other end has succeeded, and its error if it has failed.
func (s *stream) Read(data []byte) (int, error) { return s.incoming.Read(data) }

func (s *stream) Write(data []byte) (written int, _ error) {
	for written < len(data) {
		body := data[written:min(written+maxFrameBytes, len(data))]
		if err := s.sendFrame(frameData, body); err != nil {
			return written, err
		}
		written += len(body)
	}
	return written, nil
}

// end tells the other end that nothing follows.
func (s *stream) end(a answer) error {
	body, _ := json.Marshal(a) // plain fields
	return s.sendFrame(frameEnd, body)
}

// awaitAnswer is for a request that is answered without data.
func (s *stream) awaitAnswer() (answer, error) {
	switch _, err := io.ReadFull(s, make([]byte, 1)); err { //nolint:errorlint // a pipe's end is not wrapped
	case io.EOF:
		return s.answer, nil
	case nil:
		return answer{}, describeFailure(errorOf(ErrDamaged, "the answer has data that was not asked for"))
	default:
		return answer{}, err
	}
}
