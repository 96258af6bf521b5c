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

// serveTCPQueries answers the requests of one connection in order (RFC 7766), until it times out or fails.
func (s *Server) serveTCPQueries(c *tcpConn) {
	defer c.Close()
	buf := make([]byte, 0, 1024)
	w := s.newWorker(&s.tcpCounters)
	var q query

	from, _ := netip.ParseAddrPort(c.RemoteAddr().String()) // on an error the client stays unknown
	from = normalizeClient(from)
	for answers := 0; answers < crowdedMaxAnswers || !c.yieldSlot(); answers++ {
		c.markIdle()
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

		c.markBusy()
		w.loadRoutes()
		w.responder.parseRequest(&q, buf[:n])

		out := w.answerAndCount(&q, from, nil, true)
		if w.deferred {
			out = s.awaitReply(s.ctx, w, out, from)
		}
		if out == nil {
			return
		}

		c.markIdle()
		_, err := c.Write(append(binary.BigEndian.AppendUint16(make([]byte, 0, len(out)+2), uint16(len(out))), out...))
		if err != nil {
			return
		}
	}
}
