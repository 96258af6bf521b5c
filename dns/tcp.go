package dns

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"time"
)

func (s *Server) acceptTCPClients(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			if errors.Is(err, net.ErrClosed) || s.ctx.Err() != nil {
				return
			}
			var ne net.Error // temporary, such as running out of file descriptors
			if errors.As(err, &ne) && s.sleepUnlessStopped(50*time.Millisecond) {
				continue
			}
			s.stopOnSocketError(err)
			return
		}

		conn := s.conns.admitConn(c)
		if conn == nil {
			c.Close()
			return
		}

		s.work.Go(func() { s.serveTCPQueries(conn) })
	}
}

// serveTCPQueries answers the requests of one connection, until it times out or fails. A request that must wait does
// not delay those behind it (RFC 7766, section 6.2.1.1).
func (s *Server) serveTCPQueries(c *tcpConn) {
	defer c.Close()
	replies := newTCPReplies(s, c)
	defer replies.awaitOwedBelow(1)

	buf := make([]byte, 0, 1024)
	w := s.newWorker(&s.tcpCounters)
	var q query

	from, _ := netip.ParseAddrPort(c.RemoteAddr().String()) // on an error the client stays unknown
	from = normalizeClient(from)
	c.markIdle()
	for requests := 0; replies.awaitOwedBelow(maxOwedReplies); requests++ {
		if requests >= crowdedMaxAnswers && replies.yieldSlot() {
			return
		}

		var length [2]byte
		if _, err := io.ReadFull(c, length[:]); err != nil {
			return
		}

		n := int(binary.BigEndian.Uint16(length[:]))
		if n > cap(buf) {
			buf = make([]byte, 0, n)
		}

		if _, err := io.ReadFull(c, buf[:n]); err != nil {
			return
		}

		replies.noteRequest()
		w.loadRoutes()
		w.responder.parseRequest(&q, buf[:n])

		switch out := w.answerAndCount(&q, from, nil, true); {
		case w.deferred:
			s.deferReply(w, out, from, true, replies.sendDeferred)
		case out != nil:
			replies.sendNow(out)
		default:
			replies.dropRequest()
			return
		}
	}
}
