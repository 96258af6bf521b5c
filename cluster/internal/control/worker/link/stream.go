package link

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"os"
	"slices"
	"time"
)

const (
	window  = 256 << 10 // bytes that a stream may send before the other end has read them
	maxData = 16 << 10  // in one frame
)

// stream is a net.Conn. A reader that stalls holds up no other stream, and no call.
type stream struct {
	link *Link
	id   uint32

	// The link's mu guards the rest.
	in                  []byte
	uncredited          int // bytes that were read, and that the other end may not send again yet
	credit              int // bytes that may be sent
	closed, closedThere bool
	readBy, writeBy     time.Time
	changed             chan struct{} // closed at the next change; nil while nobody waits
}

// addStream needs mu.
func (l *Link) addStream(id uint32) *stream {
	s := &stream{link: l, id: id, credit: window}
	l.streams[id] = s
	return s
}

// takeFrame needs mu.
func (s *stream) takeFrame(kind byte, body []byte) error {
	switch kind {
	case frameData:
		if len(s.in)+s.uncredited+len(body) > window {
			return errProtocol
		}
		s.in = append(s.in, body...)
	case frameCredit:
		n, _ := binary.Uvarint(body)
		s.credit = min(s.credit+int(min(n, window)), window)
	case frameClose:
		s.closedThere = true
	}

	s.wakeWaiters()
	return nil
}

// wakeWaiters needs mu.
func (s *stream) wakeWaiters() {
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
	}
}

// awaitReadiness needs mu, and lets go of it while it waits.
func (s *stream) awaitReadiness(deadline *time.Time, isReady func() bool) error {
	for l := s.link; ; {
		var expired <-chan time.Time
		switch {
		case s.closed:
			return net.ErrClosed
		case !deadline.IsZero() && !time.Now().Before(*deadline):
			return os.ErrDeadlineExceeded
		case s.closedThere || isReady():
			return nil
		case l.ctx.Err() != nil:
			return context.Cause(l.ctx)
		case !deadline.IsZero():
			expired = time.After(time.Until(*deadline))
		}

		if s.changed == nil {
			s.changed = make(chan struct{})
		}

		changed := s.changed
		l.mu.Unlock()
		select {
		case <-changed:
		case <-expired:
		case <-l.ctx.Done():
		}

		l.mu.Lock()
	}
}

func (s *stream) Read(b []byte) (int, error) {
	s.link.mu.Lock()
	defer s.link.mu.Unlock()

	if err := s.awaitReadiness(&s.readBy, func() bool { return len(s.in) > 0 }); err != nil {
		return 0, err
	} else if len(s.in) == 0 {
		return 0, io.EOF
	}

	n := copy(b, s.in)
	s.in = s.in[n:]
	if len(s.in) == 0 {
		s.in = nil // an idle stream holds no buffer
	}

	s.uncredited += n
	if s.uncredited >= window/4 {
		s.link.queueFrame(frameCredit, s.id, binary.AppendUvarint(nil, uint64(s.uncredited)))
		s.uncredited = 0
	}

	return n, nil
}

func (s *stream) Write(b []byte) (written int, err error) {
	l := s.link
	l.mu.Lock()
	defer l.mu.Unlock()

	for written < len(b) {
		if err := s.awaitTurn(); err != nil {
			return written, err
		} else if s.closedThere {
			return written, io.ErrClosedPipe
		}

		n := min(len(b)-written, s.credit, maxData)
		l.queueFrame(frameData, s.id, b[written:written+n])
		written, s.credit = written+n, s.credit-n
	}

	return written, nil
}

// awaitTurn needs mu, and lets go of it while it waits. The streams send a frame each in turn, so that many transfers
// cannot keep a worker's feed from its share of the connection.
func (s *stream) awaitTurn() error {
	l := s.link
	if err := s.awaitReadiness(&s.writeBy, func() bool { return s.credit > 0 }); err != nil {
		return err
	}

	l.senders = append(l.senders, s)
	err := s.awaitReadiness(&s.writeBy, func() bool {
		return l.senders[0] == s && len(l.out) < streamsYieldAt && l.ctx.Err() == nil
	})

	at := slices.Index(l.senders, s)
	l.senders = slices.Delete(l.senders, at, at+1)
	l.wakeNextSender()
	return err
}

// wakeNextSender needs mu.
func (l *Link) wakeNextSender() {
	if len(l.senders) > 0 {
		l.senders[0].wakeWaiters()
	}
}

// Close lets the other end read what has been written.
func (s *stream) Close() error {
	return s.changeState(func() {
		if !s.closed {
			s.closed, s.in = true, nil
			delete(s.link.streams, s.id)
			s.link.queueFrame(frameClose, s.id, nil)
		}
	})
}

func (s *stream) changeState(change func()) error {
	s.link.mu.Lock()
	defer s.link.mu.Unlock()
	change()
	s.wakeWaiters()
	return nil
}

func (s *stream) SetDeadline(t time.Time) error {
	return s.changeState(func() { s.readBy, s.writeBy = t, t })
}
func (s *stream) SetReadDeadline(t time.Time) error  { return s.changeState(func() { s.readBy = t }) }
func (s *stream) SetWriteDeadline(t time.Time) error { return s.changeState(func() { s.writeBy = t }) }
func (s *stream) LocalAddr() net.Addr                { return s.link.conn.LocalAddr() }
func (s *stream) RemoteAddr() net.Addr               { return s.link.conn.RemoteAddr() }
